//! Formats text for people: wraps it to fit a terminal, and prints times.

use std::io::IsTerminal;

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::output::printable_lines;
use crate::program::advice::complete_commands;

/// The default width of a terminal.
pub const COLUMNS: usize = 80;

/// Prepares a message for standard output, and completes the commands that it advises. On a terminal, control
/// characters are escaped and long lines are wrapped. A program that reads the output gets whole lines.
pub(crate) fn fit_to_terminal(text: String) -> String {
    let text = complete_commands(&text);
    if std::io::stdout().is_terminal() { wrapped(&printable_lines(&text)) } else { text }
}

/// Returns "7,8,9", as a query string or an option takes it.
pub(crate) fn comma_separated(numbers: &[u64]) -> String {
    let numbers: Vec<String> = numbers.iter().map(u64::to_string).collect();
    numbers.join(",")
}

/// Wraps long lines at spaces, and indents the continuation lines. A command in backticks stays on one line, so
/// that it can be copied.
pub fn wrapped(text: &str) -> String {
    let mut out = String::new();
    for line in text.lines() {
        let mut rest = line.to_owned();
        while let Some((end, _)) = rest.char_indices().nth(COLUMNS) {
            // A word or command that is longer than a line stays whole.
            let Some(space) = last_break(&rest, end) else { break };
            out += rest[..space].trim_end();
            out.push('\n');
            rest = format!("  {}", rest[space..].trim_start());
        }
        out += &rest;
        out.push('\n');
    }
    out
}

/// Returns the position of the last space up to `end` at which `line` may be broken.
fn last_break(line: &str, end: usize) -> Option<usize> {
    let mut found = None;
    let mut is_in_command = false;
    for (position, letter) in line.char_indices().take_while(|(position, _)| *position <= end) {
        match letter {
            '`' => is_in_command = !is_in_command && line[position + 1..].contains('`'),
            ' ' if !is_in_command && !line[..position].trim().is_empty() => found = Some(position),
            _ => {}
        }
    }
    found
}

/// Formats seconds since the Unix epoch as an RFC 3339 time in UTC. That format ends with the year 9999, so
/// later times are shown as seconds.
pub(crate) fn utc(seconds: u64) -> String {
    rfc_3339(seconds).unwrap_or_else(|| format!("{seconds} seconds after 1970"))
}

fn rfc_3339(seconds: u64) -> Option<String> {
    let time = OffsetDateTime::from_unix_timestamp(seconds.try_into().ok()?).ok()?;
    time.format(&Rfc3339).ok()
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
            (format!("{word} `{word} a` b"), format!("{word}\n  `{word} a` b\n")),
            (format!("{word} `{word} a"), format!("{word} `{word}\n  a\n")),
            (format!("a {long} b"), format!("a\n  {long} b\n")),
        ] {
            assert_eq!(wrapped(&text), expected);
        }
    }
}
