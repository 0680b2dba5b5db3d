//! Edge lists: a line for each edge, with its beginning, its end and, if there is one, its label, separated
//! by tabs or, where there is no tab, by spaces. Lines that begin with `#` are comments.

use std::sync::Arc;

use crate::graph::{Change, Direction, Link};

/// The longest name of a vertex, in bytes.
const NAME_BYTES_MAX: usize = 1024;

/// Reads the edges in `text`. Each becomes two changes, one for each end.
///
/// # Errors
/// The first line that is no edge, and why.
pub fn parse(text: &str) -> Result<Vec<Change>, String> {
    let mut changes = Vec::new();
    for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
        let line = line.trim_end_matches('\r');
        if line.trim().is_empty() || line.starts_with('#') {
            continue;
        }
        let fields: Vec<&str> = match line.contains('\t') {
            true => line.split('\t').map(str::trim).collect(),
            false => line.split_whitespace().collect(),
        };
        let wrong = |what: &str| Err(format!("line {number}, {line:?}: {what}"));
        let (from, to, label) = match fields[..] {
            [from, to] => (from, to, ""),
            [from, to, label] => (from, to, label),
            _ => return wrong("an edge has a beginning, an end and perhaps a label"),
        };
        if from.is_empty() || to.is_empty() {
            return wrong("an end of the edge has no name");
        }
        if fields.iter().any(|field| field.len() > NAME_BYTES_MAX) {
            return wrong("a name is longer than 1,024 bytes");
        }
        let [from, to, label]: [Arc<str>; 3] = [from.into(), to.into(), label.into()];
        let link = |vertex: &Arc<str>| Link { vertex: vertex.clone(), label: label.clone() };
        changes.push(Change::Edge { vertex: from.clone(), direction: Direction::Out, link: link(&to) });
        changes.push(Change::Edge { vertex: to, direction: Direction::In, link: link(&from) });
    }
    Ok(changes)
}

/// The dependencies of Debian packages as an edge list, from what `apt-cache dumpavail` prints. Alternatives
/// are edges of their own; versions are left out.
pub fn of_packages(control: &str) -> String {
    let (mut edges, mut package) = (String::new(), "");
    for line in control.lines() {
        match line.split_once(": ") {
            Some(("Package", name)) => package = name.trim(),
            Some((label @ ("Depends" | "Pre-Depends" | "Recommends" | "Suggests"), names)) => {
                for name in names.split([',', '|']) {
                    let name = name.split(['(', ':', '[']).next().unwrap_or_default().trim();
                    if !name.is_empty() && !package.is_empty() {
                        edges.extend([package, "\t", name, "\t", label, "\n"]);
                    }
                }
            }
            _ => {}
        }
    }
    edges
}
