//! How messages fit a terminal.

use std::io::IsTerminal;

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// The width of a terminal that nobody has made wider.
pub const COLUMNS: usize = 80;

/// Breaks long lines on a terminal. A program that reads the output gets whole lines.
pub(crate) fn fit_to_terminal(text: String) -> String {
    if std::io::stdout().is_terminal() { wrapped(&text) } else { text }
}

/// The text with its long lines broken at spaces. What follows a break is indented.
pub fn wrapped(text: &str) -> String {
    let mut out = String::new();
    for line in text.lines() {
        let mut rest = line.to_owned();
        while let Some((end, next)) = rest.char_indices().nth(COLUMNS) {
            let space = if next == ' ' { Some(end) } else { rest[..end].rfind(' ') };
            // A word that is longer than a line stays whole.
            let Some(space) = space.filter(|space| !rest[..*space].trim().is_empty()) else { break };
            out += rest[..space].trim_end();
            out.push('\n');
            rest = format!("  {}", rest[space..].trim_start());
        }
        out += &rest;
        out.push('\n');
    }
    out
}

/// Seconds since 1970 as a date and a time in UTC, in the form of RFC 3339. That ends with the year 9999.
pub(crate) fn utc(seconds: u64) -> String {
    let date = || OffsetDateTime::from_unix_timestamp(seconds.try_into().ok()?).ok()?.format(&Rfc3339).ok();
    date().unwrap_or_else(|| format!("{seconds} seconds after 1970"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_those_of_the_command_date() {
        let dates =
            ["1970-01-01T00:00:00Z", "2000-02-29T23:59:59Z", "2027-01-15T08:00:00Z", "2100-03-01T00:00:00Z"];
        assert_eq!([0, 951_868_799, 1_800_000_000, 4_107_542_400].map(utc), dates);
    }

    #[test]
    fn a_time_after_the_year_9999_stays_a_number() {
        assert_eq!(utc(253_402_300_799), "9999-12-31T23:59:59Z");
        for seconds in [253_402_300_800, u64::MAX] {
            assert_eq!(utc(seconds), format!("{seconds} seconds after 1970"));
        }
    }

    #[test]
    fn long_lines_are_broken_at_spaces_and_words_stay_whole() {
        let (word, long) = ("x".repeat(39), "y".repeat(100));
        for (text, expected) in [
            (format!("{word} {word}z\nshort\n"), format!("{word} {word}z\nshort\n")),
            (format!("{word} {word} {word}\n"), format!("{word} {word}\n  {word}\n")),
            (format!("{word}   {word}z a"), format!("{word}\n  {word}z a\n")),
            (format!("{word}ä {word}ä {word}"), format!("{word}ä\n  {word}ä\n  {word}\n")),
            (format!("a {long} b"), format!("a\n  {long} b\n")),
        ] {
            assert_eq!(wrapped(&text), expected);
        }
    }
}
