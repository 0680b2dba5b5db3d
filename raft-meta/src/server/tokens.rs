//! Tokens. Each is signed with a key of the replicated state, so every member accepts it, also after a restart.
//!
//! A token is its claim and the claim's HMAC-SHA-256, both in base64 and with a dot between them.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use prost::Message;
use ring::hmac;

/// What a token says.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Claim {
    #[prost(string, tag = "1")]
    pub(super) user: String,
    /// The revision of the accounts at which the password was checked.
    #[prost(uint64, tag = "2")]
    pub(super) login: u64,
    /// In seconds since 1970.
    #[prost(uint64, tag = "3")]
    pub(super) issued: u64,
    /// A restored cluster has the old key, and must not accept the tokens of a future that is gone.
    #[prost(fixed64, tag = "4")]
    pub(super) cluster: u64,
}

/// A token whose signature is not checked yet.
pub(crate) struct Token {
    pub(super) claim: Claim,
    signature: Vec<u8>,
}

impl Token {
    pub(crate) fn sign(claim: Claim, key: &[u8]) -> Self {
        let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), &claim.encode_to_vec());
        Self { claim, signature: signature.as_ref().to_vec() }
    }

    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let (claim, signature) = str::from_utf8(text).ok()?.split_once('.')?;
        let claim = Claim::decode(&URL_SAFE_NO_PAD.decode(claim).ok()?[..]).ok()?;
        Some(Self { claim, signature: URL_SAFE_NO_PAD.decode(signature).ok()? })
    }

    pub(crate) fn text(&self) -> String {
        [&self.claim.encode_to_vec(), &self.signature].map(|part| URL_SAFE_NO_PAD.encode(part)).join(".")
    }

    pub(super) fn is_signed_with(&self, key: &[u8]) -> bool {
        let signer = hmac::Key::new(hmac::HMAC_SHA256, key);
        !key.is_empty() && hmac::verify(&signer, &self.claim.encode_to_vec(), &self.signature).is_ok()
    }
}

/// When this member has last seen each token. As in etcd, a token lasts as long as it is used.
#[derive(Default)]
pub(super) struct Uses {
    last: BTreeMap<Vec<u8>, u64>,
    pruned: u64,
}

impl Uses {
    /// Notes a use of a signed token, unless it has had none for `ttl`. Times are in seconds.
    pub(super) fn admit(&mut self, token: &Token, now: u64, ttl: u64) -> bool {
        let is_fresh = |then: u64| now.abs_diff(then) <= ttl;
        if !is_fresh(self.pruned) {
            self.last.retain(|_, then| is_fresh(*then));
            self.pruned = now;
        }
        let admits = is_fresh(token.claim.issued)
            || self.last.get(&token.signature).is_some_and(|then| is_fresh(*then));
        if admits {
            self.last.insert(token.signature.clone(), now);
        }
        admits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> Token {
        Token::sign(Claim { user: "ada".to_owned(), login: 7, issued: 1_000, cluster: 3 }, b"key")
    }

    #[test]
    fn no_changed_token_passes() {
        let text = token().text().into_bytes();
        let passes =
            |text: &[u8], key: &[u8]| Token::parse(text).is_some_and(|token| token.is_signed_with(key));
        assert!(passes(&text, b"key") && !passes(&text, b"other"));
        assert!(!passes(Token::sign(token().claim, b"").text().as_bytes(), b""));
        for bit in 0..8 * text.len() {
            let mut changed = text.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(!passes(&changed, b"key") && !passes(&text[..bit / 8], b"key"), "{bit}");
        }
    }

    #[test]
    fn a_token_lasts_while_it_is_used() {
        let mut uses = Uses::default();
        let admitted = [1_300, 1_600, 1_900, 2_201, 2_202].map(|now| uses.admit(&token(), now, 300));
        assert_eq!(admitted, [true, true, true, false, false]);
        assert!(!Uses::default().admit(&token(), 1_301, 300));
    }
}
