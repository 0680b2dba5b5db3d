//! `doctor --entries`: lists the log of a stopped node.

use std::ops::Range;

use openraft_node::{Examination, ListedEntry};

use super::text::corruption;
use crate::exit::Failure;
use crate::options::DoctorOptions;
use crate::output::say;

/// Parses the value of `--entries`. Both ends are inclusive and optional.
pub(crate) fn indexes(text: &str) -> Result<Range<u64>, String> {
    let (first, last) = text.split_once("..").unwrap_or((text, text));
    match (parse_index(first, 0), parse_index(last, u64::MAX)) {
        (Some(first), Some(last)) if first <= last => Ok(first..last.saturating_add(1)),
        _ => Err("expected an index or a range, such as 7, 7..20 or 7..".to_owned()),
    }
}

fn parse_index(text: &str, default: u64) -> Option<u64> {
    if text.is_empty() { Some(default) } else { text.parse().ok() }
}

fn digits(number: Option<u64>) -> usize {
    number.unwrap_or(0).to_string().len()
}

pub(crate) async fn list(options: DoctorOptions, group: u64, indexes: Range<u64>) -> Result<(), Failure> {
    let [dir] = &options.dirs[..] else {
        return Err(Failure::Usage("--entries lists one directory at a time".to_owned()));
    };
    let entries =
        Examination::entries(dir, group, indexes).await.map_err(|error| Failure::error(error.to_string()))?;
    if entries.is_empty() {
        return Err(Failure::error(format!(
            "the log of group {group} has no such entries; run doctor without --entries to see what it \
             contains"
        )));
    }
    // After a restore or recovery, indexes and terms have sixteen digits.
    let index_width = digits(entries.iter().map(|entry| entry.index).max()).max(10);
    let term_width = digits(entries.iter().filter_map(|entry| entry.term).max()).max(6);
    if !options.output.json {
        say(format!("{:>index_width$} {:>term_width$} {:>9}  kind\n", "index", "term", "bytes"))?;
    }
    for entry @ ListedEntry { index, term, kind, bytes, detail, .. } in &entries {
        let term = term.map_or("-".to_owned(), |term| term.to_string());
        options.output.show(
            entry,
            format!("{index:>index_width$} {term:>term_width$} {bytes:>9}  {kind} {detail}")
                .trim_end()
                .to_owned()
                + "\n",
        )?;
    }
    // A truncated log looks intact in the listing, so check the directory too.
    let found = Examination::read(dir).await.map_err(|error| Failure::error(error.to_string()))?;
    if found.is_damaged() {
        return Err(Failure::error(format!(
            "the directory is corrupt, so entries may be missing:\n{}",
            corruption(&found).trim_end()
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn both_ends_are_included_and_may_be_left_out() {
        let read = ["7", "7..9", "7..", "..", "9..7", "x"].map(|text| super::indexes(text).ok());
        assert_eq!(read, [Some(7..8), Some(7..10), Some(7..u64::MAX), Some(0..u64::MAX), None, None]);
    }
}
