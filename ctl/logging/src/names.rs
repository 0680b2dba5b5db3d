//! Adds members' names after their ids in human-readable text.

use std::collections::BTreeMap;

use crate::escape::printable;

/// A smaller number could just as well be a term, an index or a count.
const UNMISTAKABLE_FROM: u64 = 1 << 32;
/// After these words, a small number is an id too.
const BEFORE_AN_ID: [&str; 4] = ["node ", "id=", "leader=", "target="];
const ESCAPE: char = '\x1b';

/// The names of members by their ids, safe to print.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Names(BTreeMap<u64, String>);

impl Names {
    pub(crate) const NONE: Self = Self(BTreeMap::new());

    /// Ignores empty names. Terminal control characters and line breaks are escaped as in Rust.
    pub fn new(names: impl IntoIterator<Item = (u64, String)>) -> Self {
        let names = names.into_iter().filter(|(_, name)| !name.is_empty());
        Self(names.map(|(id, name)| (id, printable(&name))).collect())
    }

    /// Whether no member has a name.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The name of the member `id`.
    pub fn get(&self, id: u64) -> Option<&str> {
        self.0.get(&id).map(String::as_str)
    }

    /// All ids with their names, in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = (u64, &str)> {
        self.0.iter().map(|(id, name)| (*id, name.as_str()))
    }

    /// Returns `text` with the name after each id, as in `node 7 (infra2)`. An id below 2³² only counts after
    /// `node `, `id=`, `leader=` or `target=`. Colours are preserved, and so is anything between backticks,
    /// which is a command to copy.
    pub fn annotate(&self, text: &str) -> String {
        let mut out = String::new();
        // The text so far as a reader sees it, without colour codes.
        let mut seen = String::new();
        let mut rest = text;
        let mut is_command = false;
        while let Some(first) = rest.chars().next() {
            let length = match first {
                ESCAPE => rest.find('m').map_or(1, |last| last + 1),
                '0'..='9' => rest.find(|next: char| !next.is_ascii_digit()).unwrap_or(rest.len()),
                _ => first.len_utf8(),
            };
            let (piece, after) = rest.split_at(length);
            out += piece;
            match first {
                '`' => is_command = !is_command,
                '\n' => is_command = false,
                '1'..='9' if !is_command => {
                    if let Some(name) = self.name_between(&seen, piece, after) {
                        out.extend([" (", name, ")"]);
                    }
                }
                _ => {}
            }
            if first != ESCAPE {
                seen += piece;
            }
            rest = after;
        }
        out
    }

    /// Returns the name for `digits`, if the surrounding text shows that they are a member's id.
    fn name_between(&self, before: &str, digits: &str, after: &str) -> Option<&str> {
        let id = digits.parse().ok()?;
        let name = self.get(id)?;
        // The digits may be part of something longer, such as an address, a path or a log id.
        let is_part = before.ends_with(is_in_a_word)
            || before.ends_with(JOINERS)
            || after.strip_prefix(JOINERS).unwrap_or(after).starts_with(is_in_a_word);
        (!is_part && (id >= UNMISTAKABLE_FROM || announces_id(before))).then_some(name)
    }
}

/// Whether `text` ends with one of [`BEFORE_AN_ID`] as a whole word.
fn announces_id(text: &str) -> bool {
    BEFORE_AN_ID
        .into_iter()
        .any(|prefix| text.strip_suffix(prefix).is_some_and(|rest| !rest.ends_with(is_in_a_word)))
}

const JOINERS: [char; 4] = ['.', ':', '-', '/'];

fn is_in_a_word(letter: char) -> bool {
    letter.is_alphanumeric() || letter == '_'
}

#[cfg(test)]
mod tests {
    use super::Names;

    fn names() -> Names {
        Names::new([(2, "b".to_owned()), (3, String::new()), (1_534_562_197_741_393, "infra2".to_owned())])
    }

    #[test]
    fn an_id_gets_its_name_and_other_numbers_get_none() {
        for expected in [
            "node 1534562197741393 (infra2) waits: for the nodes 7, 1534562197741393 (infra2).",
            "node 2 (b): term 2, 2 of 3, node 3, node 22, node 02, anode 2, node 2nd",
            "id=2 (b) leader=2 (b) target=2 (b) pid=2 log_id=2 term=2 target=2.0.0.1:2",
            "T1-N1534562197741393 /members/1534562197741393/promote 15345621977413930 91534562197741393000000",
            "node 2 (b): run `member replace 1534562197741393` or `drain --node 2` for node 2 (b)",
            "a lone ` node 2\nnode 2 (b)",
            "\x1b[3mid\x1b[0m\x1b[2m=\x1b[0m2 (b) \x1b[2mä",
        ] {
            let text = expected.replace(" (b)", "").replace(" (infra2)", "");
            assert_eq!(names().annotate(&text), expected);
        }
    }

    #[test]
    fn a_name_cannot_steer_a_terminal_or_forge_a_line() {
        let names = Names::new([(1, "ä\x1b[2J\n\u{9b}\u{202e}`".to_owned())]);
        let shown = r"ä\u{1b}[2J\n\u{9b}\u{202e}`";
        assert_eq!(names.annotate("node 1, node 1"), format!("node 1 ({shown}), node 1 ({shown})"));
    }

    #[test]
    fn any_text_only_gains_names() {
        let pieces =
            ["node ", "id=", "2", "1534562197741393", "0", "`", "\n", "\x1b", "[2m", "ä", " ", ".", "-"];
        let mut state = 1_u64;
        let mut piece = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            pieces[(state >> 33) as usize % pieces.len()]
        };
        for length in 0..5_000 {
            let text: String = (0..length % 20).map(|_| piece()).collect();
            assert_eq!(names().annotate(&text).replace(" (b)", "").replace(" (infra2)", ""), text);
            assert_eq!(Names::default().annotate(&text), text);
        }
    }
}
