use futures::FutureExt;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tempfile::NamedTempFile;

use super::*;

const OLD: &str = "an-old-token-of-this-cluster";
const NEW: &str = "a-new-token-of-this-cluster";

fn opened(text: &str) -> (TokenSet, NamedTempFile) {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    (TokenSet::open(file.path()).unwrap(), file)
}

fn sent(authorization: &str) -> HeaderMap {
    HeaderMap::from_iter([(AUTHORIZATION, authorization.parse().unwrap())])
}

fn bearer(token: &str) -> HeaderMap {
    sent(&format!("Bearer {token}"))
}

#[test]
fn every_token_of_the_file_is_accepted_and_the_first_is_sent() {
    let (token, _) = opened(&format!("{OLD}\r\n\n {NEW}\n"));
    assert!(token.holder(&bearer(OLD)).is_some() && token.matches_own_token(&bearer(OLD)));
    assert!(token.holder(&bearer(NEW)).is_some() && !token.matches_own_token(&bearer(NEW)));
    assert!(token.holder(&sent(&format!("bearer {NEW}"))).is_some());
    assert!(token.holder(&sent(&format!("Digest {NEW}"))).is_none());
    assert_eq!(token.authorization(), format!("Bearer {OLD}"));
}

#[test]
fn whatever_is_no_token_of_the_file_is_refused() {
    let (token, _) = opened(OLD);
    assert!(token.holder(&HeaderMap::new()).is_none());
    for wrong in
        ["", "Bearer ", OLD, &format!("Bearer {NEW}"), &format!("Bearer {OLD}x"), "Bearer an-old-token"]
    {
        assert!(token.holder(&sent(wrong)).is_none(), "{wrong:?}");
    }
}

#[test]
fn a_token_has_the_role_and_the_name_of_its_line_and_without_a_role_that_of_a_node() {
    let (token, _) = opened(&format!("\n{OLD}\n{NEW}\toperator alice\n"));
    let holder = |secret| token.holder(&bearer(secret)).map(|holder| (holder.role(), holder.to_string()));
    assert_eq!(holder(OLD), Some((Role::Node, "the token on line 2".to_owned())));
    assert_eq!(holder(NEW), Some((Role::Operator, "the token of alice".to_owned())));
    assert_eq!(token.own_role(), Role::Node);
}

#[test]
fn a_file_without_a_usable_token_is_refused_with_the_reason() {
    for (text, words) in [
        ("\n \n".to_owned(), "no token"),
        ("short".to_owned(), "shorter than 20 characters"),
        ("twenty,characters,and,commas".to_owned(), "characters other than"),
        (format!("{OLD} {NEW}"), "an unknown role after the token on line 1"),
        (format!("{OLD} client two names"), "more than a token, a role and a name"),
        (format!("{OLD} monitor\n{OLD}"), "second role to the token on line 2"),
    ] {
        let error = file::parse(&text).unwrap_err();
        assert!(error.contains(words), "{error}");
    }
}

#[test]
fn any_text_gives_a_token_for_each_line_or_an_error_without_a_secret() {
    let words = [OLD, NEW, "node", "client", "Monitor", "é", "\0", " ", " ", "\t", "\n", "\r\n"];
    let (mut rng, mut accepted) = (SmallRng::seed_from_u64(1), 0);
    for _ in 0..5_000 {
        let length = rng.random_range(0..7);
        let text: String = (0..length).map(|_| words[rng.random_range(0..words.len())]).collect();
        match file::parse(&text) {
            Ok(lines) => {
                let first_words = text.lines().filter_map(|line| line.split_whitespace().next());
                assert!(lines.iter().map(Line::secret).eq(first_words.map(str::as_bytes)), "{text:?}");
                accepted += 1;
            }
            Err(error) => assert!(!error.contains(OLD) && !error.contains(NEW), "{error}"),
        }
    }
    assert!(accepted > 100, "{accepted}");
}

#[test]
fn a_file_without_an_end_is_refused() {
    let error = TokenSet::open(Path::new("/dev/zero")).unwrap_err().to_string();
    assert!(error.contains("larger than the limit of 64 KiB"), "{error}");
}

#[test]
fn a_changed_file_is_used_by_all_clones_unless_it_is_unusable() {
    let (token, file) = opened(OLD);
    let clone = token.clone();
    let reloads = |text: &str| {
        std::fs::write(&file, text).unwrap();
        let changed = clone.changed();
        token.reload();
        changed.now_or_never().is_some()
    };
    for same_or_unusable in [OLD, "", "half", &format!("{NEW} client\n{OLD}")] {
        assert!(!reloads(same_or_unusable), "{same_or_unusable:?}");
        assert!(clone.matches_own_token(&bearer(OLD)) && clone.holder(&bearer(NEW)).is_none());
    }
    assert!(reloads(NEW));
    assert!(clone.matches_own_token(&bearer(NEW)) && clone.holder(&bearer(OLD)).is_none());
}

#[test]
fn a_token_does_not_get_into_logs() {
    let (token, _) = opened(OLD);
    assert!(!format!("{token:?} {:?} {:?}", token.authorization(), token.holder(&bearer(OLD))).contains(OLD));
}
