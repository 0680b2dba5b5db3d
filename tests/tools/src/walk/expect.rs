//! Compares the output that a page shows with the real output. Within a line, `…` matches any text, such as a
//! time or a port. On a line of its own, it matches any number of lines.

/// The wildcard for output that varies.
const VARIES: char = '…';

/// Whether this line of a page stands for any number of lines.
pub fn any_lines(shown: &str) -> bool {
    shown.trim() == "…"
}

/// Whether the real line `came` matches the line `shown`. Trailing spaces do not count.
pub fn line_matches(shown: &str, came: &str) -> bool {
    let (shown, came) = (shown.trim_end(), came.trim_end());
    let mut pieces = shown.split(VARIES);
    let first = pieces.next().unwrap_or_default();
    let Some(mut rest) = came.strip_prefix(first) else { return false };
    let mut pieces: Vec<&str> = pieces.collect();
    let Some(last) = pieces.pop() else { return rest.is_empty() };
    for piece in pieces {
        match rest.find(piece) {
            Some(at) => rest = &rest[at + piece.len()..],
            None => return false,
        }
    }
    rest.ends_with(last)
}

/// Whether all real lines match the lines that the page shows.
pub fn lines_match(shown: &[&str], came: &[&str]) -> bool {
    match shown {
        [] => came.is_empty(),
        [first, rest @ ..] if any_lines(first) => (0..=came.len()).any(|n| lines_match(rest, &came[n..])),
        [first, rest @ ..] => match came {
            [one, others @ ..] => line_matches(first, one) && lines_match(rest, others),
            [] => false,
        },
    }
}
