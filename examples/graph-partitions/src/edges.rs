//! Edge lists: a line for each edge, with its beginning, its end and, if there is one, its label. Tabs, spaces, commas or
//! semicolons separate them. Lines that begin with `#` or `% ` are comments. What could be read in two ways is refused.

use std::sync::Arc;

use openraft_ctl::input::records::records;
use openraft_ctl::input::{LineError, text};

use crate::graph::{Change, Direction, Link};

/// The longest name of a vertex, in bytes.
const NAME_BYTES_MAX: usize = 1024;
/// What a header calls the beginning of an edge, its end, and its label.
const ENDS: [[&str; 2]; 7] = [
    ["source", "target"],
    ["source", "destination"],
    ["from", "to"],
    ["src", "dst"],
    ["start", "end"],
    ["node1", "node2"],
    ["fromnodeid", "tonodeid"],
];
const BEGINS_AS_A_COMMENT: &str =
    "an edge cannot begin with #, which marks a comment; if this is a comment, put a space after the #";
const LABELS: [&str; 4] = ["label", "relation", "type", "weight"];

/// The field separator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Separator {
    /// Tabs, or spaces in a line that has no tab.
    Space,
    Comma,
    Semicolon,
}

/// An edge list that was understood.
#[derive(Debug, Default)]
pub(crate) struct EdgeList {
    /// Beginning, end and label.
    pub(crate) edges: Vec<[Arc<str>; 3]>,
    /// Warnings about lines that may not have been read as their author meant them.
    pub(crate) warnings: Vec<String>,
}

impl EdgeList {
    /// Two for each edge, one for each end.
    pub(crate) fn changes(&self) -> Vec<Change> {
        let ends = self.edges.iter().flat_map(|[from, to, label]| {
            [(from, Direction::Out, to), (to, Direction::In, from)].map(|(vertex, direction, other)| {
                let link = Link { vertex: other.clone(), label: label.clone() };
                Change::Edge { vertex: vertex.clone(), direction, link }
            })
        });
        ends.collect()
    }
}

/// Reads the edges in `text`. Each becomes two changes, one for each end.
///
/// # Errors
/// The first line that is no edge, and why.
pub fn parse(text: &str) -> Result<Vec<Change>, String> {
    let list = read(text.into(), Form::default());
    list.map(|list| list.changes()).map_err(|error| format!("line {}, {}", error.line, error.reason))
}

/// Overrides for the format, which is otherwise detected.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct Form {
    /// The field separator. Detected from the file by default
    #[arg(long)]
    separator: Option<Separator>,
    /// Whether the first line is a header. By default, it is if it has names like `source` and `target`
    #[arg(long, value_name = "BOOL")]
    header: Option<bool>,
}

/// Reads a file as people save it.
pub(crate) fn read(input: Vec<u8>, form: Form) -> Result<EdgeList, LineError> {
    let input = text::decode(input)?;
    // Files that were put together have a byte-order mark in the middle.
    let all = (1..).zip(
        text::utf_8(&input)?.lines().map(|line| line.trim_start_matches('\u{feff}').trim_end_matches('\r')),
    );
    if let Some((number, _)) = all.clone().find(|(_, line)| line.starts_with("%%MatrixMarket")) {
        return Err(LineError::new(number, "this is a matrix file: remove its banner and its size line"));
    }
    let is_comment = |line: &str| line == "%" || ["#", "% ", "%%"].iter().any(|mark| line.starts_with(mark));
    let (comments, lines): (Vec<_>, Vec<_>) =
        all.filter(|(_, line)| !line.trim().is_empty()).partition(|(_, line)| is_comment(line));
    let separator = form.separator.map_or_else(|| recognise(&lines, form.header), Ok)?;
    let mut list = read_lines(&lines, separator, form.header).map_err(|mut error| {
        error.reason += if form.separator.is_none() && separator != Separator::Space {
            "; or pass --separator"
        } else {
            ""
        };
        error
    })?;
    let looks_like_an_edge = |(number, line): &&(usize, &str)| {
        let has_ends =
            fields(line, separator).is_ok_and(|fields| fields.len() > 1 && !fields[0].contains(' '));
        lines.first().is_some_and(|(first, _)| number > first)
            && line[1..].starts_with(char::is_alphanumeric)
            && has_ends
    };
    match comments.iter().find(looks_like_an_edge) {
        Some((number, _)) if separator != Separator::Space => {
            return Err(LineError::new(*number, BEGINS_AS_A_COMMENT));
        }
        Some((number, _)) => {
            list.warnings.push(format!("line {number} begins with #, and was skipped as a comment"))
        }
        None => {}
    }
    Ok(list)
}

/// Reads what [`plain`] has written, without any guess.
pub(crate) fn read_plain(input: &[u8]) -> Result<EdgeList, LineError> {
    let edge_in = |(number, line): (usize, &str)| {
        edge(&line.split('\t').map(str::to_owned).collect::<Vec<_>>(), None)
            .map_err(|reason| LineError::new(number, reason))
    };
    Ok(EdgeList {
        edges: (1..).zip(text::utf_8(input)?.lines()).map(edge_in).collect::<Result<_, _>>()?,
        warnings: Vec::new(),
    })
}

/// The line for an edge that was read. Nodes of release 0.2.0 understand it too.
pub(crate) fn plain(edge: &[Arc<str>; 3]) -> String {
    edge.join("\t") + "\n"
}

/// Editors leave tabs at the end of a line.
fn has_tab(line: &str) -> bool {
    line.trim_end().contains('\t')
}

fn recognise(lines: &[(usize, &str)], header: Option<bool>) -> Result<Separator, LineError> {
    let Some((number, first)) = lines.first().filter(|(_, first)| !has_tab(first)) else {
        return Ok(Separator::Space);
    };
    let marks = [(Separator::Comma, ','), (Separator::Semicolon, ';')];
    let is_header = |separator| fields(first, separator).is_ok_and(|names| columns(&names).is_some());
    let is_usual = |mark| 2 * lines.iter().filter(|(_, line)| line.contains(mark)).count() > lines.len();
    let mut possible: Vec<_> =
        marks.iter().filter(|(_, mark)| is_usual(*mark)).map(|(separator, _)| *separator).collect();
    if let Some(named) = possible.iter().copied().chain([Separator::Space]).find(|it| is_header(*it)) {
        return Ok(named);
    }
    let usual = possible.first().copied().unwrap_or(Separator::Space);
    // In `a, b` the space does not separate anything.
    let has_bare_space = |line: &str| line.replace(", ", ",").replace("; ", ";").trim().contains(' ');
    possible.extend(
        lines.iter().any(|(_, line)| has_bare_space(line) || has_tab(line)).then_some(Separator::Space),
    );
    possible.retain(|separator| read_lines(lines, *separator, header).is_ok());
    match possible[..] {
        [] | [Separator::Space] => Ok(usual),
        [only] => Ok(only),
        _ => Err(LineError::new(
            *number,
            "the fields can be split in two ways: add a header like `source,target`, or pass --separator",
        )),
    }
}

fn fields(line: &str, separator: Separator) -> Result<Vec<String>, String> {
    let mark = match separator {
        Separator::Comma => ',',
        Separator::Semicolon => ';',
        Separator::Space if has_tab(line) => '\t',
        Separator::Space => ' ',
    };
    let quoted = line.contains('"').then(|| records(line, mark).next().transpose());
    let mut fields: Vec<String> = match quoted {
        Some(Ok(record)) => {
            record.iter().flat_map(|(_, record)| record).map(|field| field.trim().to_owned()).collect()
        }
        // Outside CSV, quotes that enclose no whole field belong to the name.
        Some(Err(error)) if separator != Separator::Space => return Err(error.reason),
        _ if mark == ' ' => line.split_whitespace().map(str::to_owned).collect(),
        _ => line.split(mark).map(|field| field.trim().to_owned()).collect(),
    };
    fields.retain(|field| mark != ' ' || !field.is_empty());
    // Spreadsheets fill short rows with separators.
    while fields.pop_if(|field| field.is_empty()).is_some() {}
    Ok(fields)
}

/// Where the beginning, the end and the label of an edge are, and how many columns there are.
type Columns = ([Option<usize>; 3], usize);

/// `None` unless `names` are a header.
fn columns(names: &[String]) -> Option<Columns> {
    let place = |wanted: &str| names.iter().position(|name| name.eq_ignore_ascii_case(wanted));
    let (from, to) = ENDS.iter().find_map(|[from, to]| place(from).zip(place(to)))?;
    let third = (names.len() == 3 && from.max(to) < 2).then_some(2);
    Some(([Some(from), Some(to), LABELS.into_iter().find_map(place).or(third)], names.len()))
}

fn read_lines(
    lines: &[(usize, &str)],
    separator: Separator,
    header: Option<bool>,
) -> Result<EdgeList, LineError> {
    let wrong =
        |(number, line): (usize, &str), reason: &str| LineError::new(number, format!("{line:?}: {reason}"));
    let split = lines
        .iter()
        .map(|line| Ok((*line, fields(line.1, separator).map_err(|reason| wrong(*line, &reason))?)));
    let mut rows = split.filter(|row| !row.as_ref().is_ok_and(|(_, fields)| fields.is_empty())).peekable();
    let (mut list, Some(Ok((first, names)))) = (EdgeList::default(), rows.peek().cloned()) else {
        return rows.next().transpose().map(|_| EdgeList::default());
    };
    let unnamed = ([0, 1, 2].map(Some), names.len().max(3));
    let named = columns(&names).or(header.map(|_| unnamed)).filter(|_| header != Some(false));
    for row in rows.filter(|row| named.is_none() || !row.as_ref().is_ok_and(|(_, fields)| *fields == names)) {
        let (line, fields) = row?;
        // Two vertices may have such names, but hardly in the second line.
        if (named, header, list.edges.len()) == (None, None, 1) && columns(&fields).is_some() {
            return Err(wrong(
                line,
                "a header must be the first line: comment out the lines above it with #, or pass --header \
                 false",
            ));
        }
        list.edges.push(edge(&fields, named).map_err(|reason| wrong(line, reason))?);
    }
    let others = list.edges.iter().skip(usize::from(named.is_none()));
    let recurs =
        others.flat_map(|[from, to, _]| [from, to]).any(|vertex| names.iter().any(|name| **name == **vertex));
    let without_tab = lines.iter().find(|(_, line)| !has_tab(line));
    let without_tab =
        without_tab.filter(|_| separator == Separator::Space && lines.iter().any(|(_, line)| has_tab(line)));
    match named {
        Some(_) if recurs && header.is_none() => {
            return Err(wrong(
                first,
                "this may be a header or an edge: pass --header true or --header false",
            ));
        }
        Some((places, _)) => {
            let left = names.iter().enumerate().filter(|(at, _)| !places.contains(&Some(*at)));
            list.warnings.push(
                left.fold(format!("line {} was read as a header", first.0), |note, (at, name)| {
                    format!("{note}; column {} ({name:?}) was ignored", at + 1)
                }),
            );
        }
        None if recurs || header.is_some() => {}
        None if without_tab == Some(&first) => {
            return Err(wrong(
                first,
                "other lines have tabs, but this one does not: if it is a title, comment it out with #",
            ));
        }
        None if list.edges.len() > 1 => {
            list.warnings
                .push(format!("line {} was read as an edge; pass --header true if it is a header", first.0));
        }
        None => {}
    }
    list.warnings.extend(
        without_tab.map(|(number, _)| format!("line {number} has no tab, so it was split at spaces")),
    );
    let quoted = lines.iter().find(|(_, line)| separator == Separator::Space && line.starts_with('"'));
    list.warnings.extend(quoted.map(|(number, _)| {
        format!("quotes around a whole name, as in line {number}, are not part of the name")
    }));
    Ok(list)
}

fn edge(fields: &[String], columns: Option<Columns>) -> Result<[Arc<str>; 3], &'static str> {
    let (places, all) = columns.unwrap_or(([0, 1, 2].map(Some), 3));
    if !(2..=all).contains(&fields.len()) {
        return Err("an edge must have a source, a target and optionally a label");
    }
    let edge = places.map(|at| at.and_then(|at| fields.get(at)).map_or("", String::as_str));
    match edge {
        ["", _, _] | [_, "", _] => Err("the edge's source or target is empty"),
        _ if edge.iter().any(|name| name.len() > NAME_BYTES_MAX) => Err("a name is longer than 1,024 bytes"),
        _ if edge.iter().any(|name| name.contains(char::is_control)) => {
            Err("a name contains a control character")
        }
        [from, ..] if from.starts_with('#') => Err(BEGINS_AS_A_COMMENT),
        [_, "->" | "--" | "=>", _] => Err("remove the arrow: the second field must be the edge's target"),
        _ => Ok(edge.map(Arc::from)),
    }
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
