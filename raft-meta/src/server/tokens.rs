//! Auth tokens. They are signed with a key from the replicated state, so every member accepts them, even after
//! a restart.
//!
//! A token is its claim and the claim's HMAC-SHA-256, both in base64 and with a dot between them.
//!
//! A member measures how long a token has gone unused on its monotonic clock. But if it has not seen the token lately, it must
//! compare the time of issue with its own wall clock. So the members' clocks must agree to well within the tokens' lifetime.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use openraft_node::Env;
use openraft_node::adapters::system::unix_micros;
use openraft_node::engine::Timestamp;
use prost::Message;
use ring::hmac;

use super::Shared;

/// In seconds since 1970.
pub(super) fn now() -> u64 {
    unix_micros() / 1_000_000
}

/// The wall clock as it would be if nobody had set it since the process started.
pub(super) struct TokenClock {
    started: Timestamp,
    started_unix_micros: u64,
}

/// One instant on both clocks, in seconds since 1970.
#[derive(Clone, Copy)]
struct Moment {
    wall: u64,
    /// On the [`TokenClock`].
    steady: u64,
}

impl TokenClock {
    pub(super) fn start(env: &Env) -> Self {
        Self { started: env.now(), started_unix_micros: unix_micros() }
    }

    fn now(&self, env: &Env) -> Moment {
        let steady = Duration::from_micros(self.started_unix_micros) + env.now().since(self.started);
        Moment { wall: now(), steady: steady.as_secs() }
    }
}

/// The signed content of a token.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Claim {
    #[prost(string, tag = "1")]
    pub(super) user: String,
    /// The auth revision at which the password was checked.
    #[prost(uint64, tag = "2")]
    pub(super) login: u64,
    /// In seconds since 1970.
    #[prost(uint64, tag = "3")]
    pub(super) issued: u64,
    /// A restored cluster has the old key, but must not accept tokens that were issued in the lost history.
    #[prost(fixed64, tag = "4")]
    pub(super) cluster: u64,
}

/// A token whose signature is not checked yet.
pub(crate) struct Token {
    pub(super) claim: Claim,
    signature: Vec<u8>,
}

/// Identifies a token. It holds only half of the signature, so the token cannot be reconstructed from it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TokenName {
    issued: u64,
    signature: [u8; 16],
}

impl Token {
    pub(super) fn name(&self) -> TokenName {
        TokenName {
            issued: self.claim.issued,
            signature: self.signature.first_chunk().copied().unwrap_or_default(),
        }
    }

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

/// When this member last saw each token, on its [`TokenClock`]. As in etcd, a token stays valid as long as it is used.
#[derive(Default)]
pub(super) struct Uses {
    last: BTreeMap<TokenName, u64>,
    pruned: u64,
}

fn is_fresh(then: u64, now: u64, ttl: u64) -> bool {
    now.abs_diff(then) <= ttl
}

impl Uses {
    /// Returns whether a correctly signed token was issued or used within `ttl`, and if so records this use.
    /// `ttl` is in seconds.
    fn admit(&mut self, token: TokenName, now: Moment, ttl: u64) -> bool {
        if !is_fresh(self.pruned, now.steady, ttl) {
            self.last.retain(|_, then| is_fresh(*then, now.steady, ttl));
            self.pruned = now.steady;
        }
        let admits = match self.last.get(&token) {
            Some(used) => is_fresh(*used, now.steady, ttl),
            None => is_fresh(token.issued, now.wall, ttl),
        };
        if admits {
            self.last.insert(token, now.steady);
        }
        admits
    }

    /// Encodes the tokens that were last used at least `after` seconds from when they were issued. Each takes 32
    /// bytes: its name and the time of its last use, on the wall clock.
    fn encode(&self, now: Moment, after: u64) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (token, steady) in &self.last {
            let used = (steady + now.wall).saturating_sub(now.steady);
            if used.abs_diff(token.issued) >= after {
                bytes.extend(token.issued.to_le_bytes());
                bytes.extend(token.signature);
                bytes.extend(used.to_le_bytes());
            }
        }
        bytes
    }

    fn decode(bytes: &[u8]) -> Self {
        let mut last = BTreeMap::new();
        let (words, _) = bytes.as_chunks::<8>();
        for &[issued, first, second, used] in words.as_chunks::<4>().0 {
            let signature = [first, second].concat().try_into().expect("it has 16 bytes");
            last.insert(
                TokenName { issued: u64::from_le_bytes(issued), signature },
                u64::from_le_bytes(used),
            );
        }
        Self { last, pruned: 0 }
    }
}

impl Shared {
    pub(super) fn admit(&self, token: TokenName) -> bool {
        self.token_uses.lock().admit(
            token,
            self.token_clock.now(&self.env),
            self.settings.token_ttl.as_secs(),
        )
    }

    /// The lifetime of tokens, if authentication is enabled.
    pub(crate) fn token_ttl(&self) -> Option<Duration> {
        self.state().head.auth_enabled_at.map(|_| self.settings.token_ttl)
    }

    /// A crash shortens the life of a token by at most this.
    pub(crate) fn token_uses_saved_every(&self) -> Duration {
        (self.settings.token_ttl / 8).max(Duration::from_secs(1))
    }

    /// The token uses to save for the next start. Most tokens need no entry, because they are only used shortly
    /// after the issue time that they carry.
    pub(crate) fn lasting_token_uses(&self) -> Vec<u8> {
        self.token_uses
            .lock()
            .encode(self.token_clock.now(&self.env), self.token_uses_saved_every().as_secs())
    }

    pub(crate) fn restore_token_uses(&self, saved: &[u8]) {
        *self.token_uses.lock() = Uses::decode(saved);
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

    fn at(seconds: u64) -> Moment {
        Moment { wall: seconds, steady: seconds }
    }

    #[test]
    fn a_token_lasts_while_it_is_used() {
        let mut uses = Uses::default();
        let admitted =
            [1_300, 1_600, 1_900, 2_201, 2_202].map(|now| uses.admit(token().name(), at(now), 300));
        assert_eq!(admitted, [true, true, true, false, false]);
        assert!(!Uses::default().admit(token().name(), at(1_301), 300));
    }

    #[test]
    fn a_token_in_use_survives_a_restart_and_an_expired_one_does_not() {
        let (mut uses, token) = (Uses::default(), token().name());
        assert!(uses.admit(token, at(1_010), 300) && uses.encode(at(1_010), 37).is_empty());
        assert!(uses.admit(token, at(1_300), 300));
        let saved = uses.encode(at(1_300), 37);
        assert_eq!([1_600, 1_601].map(|now| Uses::decode(&saved).admit(token, at(now), 300)), [true, false]);
        assert!((0..saved.len()).all(|length| !Uses::decode(&saved[..length]).admit(token, at(1_600), 300)));
    }

    #[test]
    fn a_token_in_use_survives_a_step_of_the_wall_clock_and_a_restart_after_it() {
        let token = token().name();
        for wall in [100, 5_000] {
            let mut uses = Uses::default();
            assert!(uses.admit(token, at(1_010), 300));
            let stepped = Moment { wall, steady: 1_020 };
            assert!(uses.admit(token, stepped, 300));
            assert!(Uses::decode(&uses.encode(stepped, 37)).admit(token, at(wall + 10), 300));
        }
    }
}
