//! Parses edge lists. Each line has a source, a target and optionally a label, separated by tabs, spaces,
//! commas or semicolons. Lines that begin with `#` or `% ` are comments. Ambiguous input is rejected.

use std::sync::Arc;

use openraft_ctl::input::records::records;
use openraft_ctl::input::{LineError, text};

use crate::graph::{Change, Direction, Link};

/// The longest name of a vertex, in bytes.
const NAME_BYTES_MAX: usize = 1024;
/// The names that a header may give to the source and target columns.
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
/// The names that a header may give to the label column.
const LABELS: [&str; 4] = ["label", "relation", "type", "weight"];

/// A line of the input, with its number.
type Line<'a> = (usize, &'a str);

/// The field separator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Separator {
    /// Tabs, or spaces in a line that has no tab.
    Space,
    Comma,
    Semicolon,
}

/// A parsed edge list.
#[derive(Debug, Default)]
pub(crate) struct EdgeList {
    /// The source, target and label of each edge.
    pub(crate) edges: Vec<[Arc<str>; 3]>,
    /// Warnings about lines that may not have been read as their author meant them.
    pub(crate) warnings: Vec<String>,
}

impl EdgeList {
    /// Two changes per edge, one for each of its vertices.
    pub(crate) fn changes(&self) -> Vec<Change> {
        let mut changes = Vec::new();
        for [from, to, label] in &self.edges {
            for (vertex, direction, other) in [(from, Direction::Out, to), (to, Direction::In, from)] {
                let link = Link { vertex: other.clone(), label: label.clone() };
                changes.push(Change::Edge { vertex: vertex.clone(), direction, link });
            }
        }
        changes
    }
}

/// Reads the edges in `text`. Each becomes two changes, one for each end.
///
/// # Errors
/// The first line that is not an edge, with the reason.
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

/// Reads a file from a user, detecting whatever `form` does not specify.
pub(crate) fn read(input: Vec<u8>, form: Form) -> Result<EdgeList, LineError> {
    let input = text::decode(input)?;
    // Concatenated files can have a byte-order mark in the middle.
    let all = (1..).zip(
        text::utf_8(&input)?.lines().map(|line| line.trim_start_matches('\u{feff}').trim_end_matches('\r')),
    );
    if let Some((number, _)) = all.clone().find(|(_, line)| line.starts_with("%%MatrixMarket")) {
        return Err(LineError::new(number, "this is a matrix file: remove its banner and its size line"));
    }
    let (comments, lines): (Vec<_>, Vec<_>) =
        all.filter(|(_, line)| !line.trim().is_empty()).partition(|(_, line)| is_comment(line));
    let separator = match form.separator {
        Some(separator) => separator,
        None => detect_separator(&lines, form.header)?,
    };
    let mut list = read_lines(&lines, separator, form.header).map_err(|mut error| {
        if form.separator.is_none() && separator != Separator::Space {
            error.reason += "; or pass --separator";
        }
        error
    })?;
    if let Some(number) = edge_among_comments(&comments, &lines, separator) {
        if separator != Separator::Space {
            return Err(LineError::new(number, BEGINS_AS_A_COMMENT));
        }
        list.warnings.push(format!("line {number} begins with #, and was skipped as a comment"));
    }
    Ok(list)
}

fn is_comment(line: &str) -> bool {
    line == "%" || ["#", "% ", "%%"].iter().any(|marker| line.starts_with(marker))
}

/// The number of the first comment that may have been meant as an edge. Comments above all `lines` are not
/// considered.
fn edge_among_comments(comments: &[Line<'_>], lines: &[Line<'_>], separator: Separator) -> Option<usize> {
    let &(first_number, _) = lines.first()?;
    for &(number, comment) in comments {
        let has_two_vertices =
            fields(comment, separator).is_ok_and(|fields| fields.len() > 1 && !fields[0].contains(' '));
        if number > first_number && comment[1..].starts_with(char::is_alphanumeric) && has_two_vertices {
            return Some(number);
        }
    }
    None
}

/// Reads lines that [`plain`] wrote, without any format detection.
pub(crate) fn read_plain(input: &[u8]) -> Result<EdgeList, LineError> {
    let mut list = EdgeList::default();
    for (number, line) in (1..).zip(text::utf_8(input)?.lines()) {
        let fields: Vec<String> = line.split('\t').map(str::to_owned).collect();
        list.edges.push(edge(&fields, None).map_err(|reason| LineError::new(number, reason))?);
    }
    Ok(list)
}

/// Formats an edge as a tab-separated line. Nodes of release 0.2.0 understand it too.
pub(crate) fn plain(edge: &[Arc<str>; 3]) -> String {
    edge.join("\t") + "\n"
}

/// Ignores trailing tabs, which editors often leave behind.
fn has_tab(line: &str) -> bool {
    line.trim_end().contains('\t')
}

fn detect_separator(lines: &[Line<'_>], header: Option<bool>) -> Result<Separator, LineError> {
    let (first_number, first) = match lines.first() {
        Some(&(number, line)) if !has_tab(line) => (number, line),
        _ => return Ok(Separator::Space),
    };

    // A comma or semicolon is a candidate if most lines contain it.
    let mut candidates = Vec::new();
    for (separator, delimiter) in [(Separator::Comma, ','), (Separator::Semicolon, ';')] {
        let count = lines.iter().filter(|(_, line)| line.contains(delimiter)).count();
        if 2 * count > lines.len() {
            candidates.push(separator);
        }
    }

    // A header settles the question.
    for separator in candidates.iter().copied().chain([Separator::Space]) {
        if fields(first, separator).is_ok_and(|names| columns(&names).is_some()) {
            return Ok(separator);
        }
    }

    let most_likely = candidates.first().copied().unwrap_or(Separator::Space);
    if lines.iter().any(|(_, line)| has_separating_space(line) || has_tab(line)) {
        candidates.push(Separator::Space);
    }
    candidates.retain(|separator| read_lines(lines, *separator, header).is_ok());
    match candidates[..] {
        [] | [Separator::Space] => Ok(most_likely),
        [only] => Ok(only),
        _ => Err(LineError::new(
            first_number,
            "the fields can be split in two ways: add a header like `source,target`, or pass --separator",
        )),
    }
}

/// Whether a space could separate fields. In `a, b` it does not.
fn has_separating_space(line: &str) -> bool {
    line.replace(", ", ",").replace("; ", ";").trim().contains(' ')
}

fn fields(line: &str, separator: Separator) -> Result<Vec<String>, String> {
    let delimiter = match separator {
        Separator::Comma => ',',
        Separator::Semicolon => ';',
        Separator::Space if has_tab(line) => '\t',
        Separator::Space => ' ',
    };
    let quoted = line.contains('"').then(|| records(line, delimiter).next().transpose());
    let mut fields: Vec<String> = match quoted {
        Some(Ok(record)) => {
            record.iter().flat_map(|(_, record)| record).map(|field| field.trim().to_owned()).collect()
        }
        // Outside CSV, quotes that do not enclose a whole field are part of the name.
        Some(Err(error)) if separator != Separator::Space => return Err(error.reason),
        _ if delimiter == ' ' => line.split_whitespace().map(str::to_owned).collect(),
        _ => line.split(delimiter).map(|field| field.trim().to_owned()).collect(),
    };
    if delimiter == ' ' {
        fields.retain(|field| !field.is_empty());
    }
    // Spreadsheets pad short rows with separators.
    while fields.pop_if(|field| field.is_empty()).is_some() {}
    Ok(fields)
}

/// The layout of the rows.
#[derive(Clone, Copy)]
struct Columns {
    /// The columns of the source, the target and the label.
    positions: [Option<usize>; 3],
    count: usize,
}

impl Columns {
    /// The layout of a file without a header.
    const DEFAULT: Self = Self { positions: [Some(0), Some(1), Some(2)], count: 3 };
}

/// The layout that `names` describe, or `None` if they are not a header.
fn columns(names: &[String]) -> Option<Columns> {
    let (from, to) = ENDS.iter().find_map(|[from, to]| position(names, from).zip(position(names, to)))?;
    let label = LABELS.into_iter().find_map(|label| position(names, label));
    let third = (names.len() == 3 && from.max(to) < 2).then_some(2);
    Some(Columns { positions: [Some(from), Some(to), label.or(third)], count: names.len() })
}

fn position(names: &[String], wanted: &str) -> Option<usize> {
    names.iter().position(|name| name.eq_ignore_ascii_case(wanted))
}

fn line_error((number, line): Line<'_>, reason: &str) -> LineError {
    LineError::new(number, format!("{line:?}: {reason}"))
}

/// The first line that has any fields. It may be a header.
struct FirstRow<'a> {
    line: Line<'a>,
    fields: Vec<String>,
    /// The layout, if the row is read as a header.
    columns: Option<Columns>,
}

impl<'a> FirstRow<'a> {
    fn find(
        lines: &[Line<'a>],
        separator: Separator,
        header: Option<bool>,
    ) -> Result<Option<Self>, LineError> {
        for &line in lines {
            let fields = fields(line.1, separator).map_err(|reason| line_error(line, &reason))?;
            if fields.is_empty() {
                continue;
            }
            let columns = match (header, columns(&fields)) {
                (Some(false), _) => None,
                (Some(true), None) => Some(Columns { count: fields.len().max(3), ..Columns::DEFAULT }),
                (_, recognised) => recognised,
            };
            return Ok(Some(Self { line, fields, columns }));
        }
        Ok(None)
    }

    /// Whether one of the fields is also a vertex in another row, which suggests that this row is an edge.
    fn shares_a_vertex(&self, edges: &[[Arc<str>; 3]]) -> bool {
        let own_edges = if self.columns.is_some() { 0 } else { 1 };
        let mut vertices = edges.iter().skip(own_edges).flat_map(|[from, to, _]| [from, to]);
        vertices.any(|vertex| self.fields.iter().any(|field| **field == **vertex))
    }

    fn header_warning(&self, columns: Columns) -> String {
        let mut warning = format!("line {} was read as a header", self.line.0);
        for (index, name) in self.fields.iter().enumerate() {
            if !columns.positions.contains(&Some(index)) {
                warning += &format!("; column {} ({name:?}) was ignored", index + 1);
            }
        }
        warning
    }
}

fn read_lines(lines: &[Line<'_>], separator: Separator, header: Option<bool>) -> Result<EdgeList, LineError> {
    let mut list = EdgeList::default();
    let Some(first) = FirstRow::find(lines, separator, header)? else { return Ok(list) };
    for &line in lines {
        let fields = fields(line.1, separator).map_err(|reason| line_error(line, &reason))?;
        let is_header = first.columns.is_some() && fields == first.fields;
        if fields.is_empty() || is_header {
            continue;
        }
        // Two vertices could be named like a header's columns, but hardly in the second row.
        if first.columns.is_none() && header.is_none() && list.edges.len() == 1 && columns(&fields).is_some()
        {
            return Err(line_error(
                line,
                "a header must be the first line: comment out the lines above it with #, or pass --header \
                 false",
            ));
        }
        list.edges.push(edge(&fields, first.columns).map_err(|reason| line_error(line, reason))?);
    }

    // Reject the file, or warn, wherever the format was a guess.
    let shares_a_vertex = first.shares_a_vertex(&list.edges);
    let without_tab = if separator == Separator::Space { first_line_without_tab(lines) } else { None };
    match first.columns {
        Some(_) if shares_a_vertex && header.is_none() => {
            return Err(line_error(
                first.line,
                "this may be a header or an edge: pass --header true or --header false",
            ));
        }
        Some(columns) => list.warnings.push(first.header_warning(columns)),
        None if shares_a_vertex || header.is_some() => {}
        None if without_tab == Some(first.line) => {
            return Err(line_error(
                first.line,
                "other lines have tabs, but this one does not: if it is a title, comment it out with #",
            ));
        }
        None if list.edges.len() > 1 => {
            list.warnings.push(format!(
                "line {} was read as an edge; pass --header true if it is a header",
                first.line.0
            ));
        }
        None => {}
    }
    if let Some((number, _)) = without_tab {
        list.warnings.push(format!("line {number} has no tab, so it was split at spaces"));
    }
    if separator == Separator::Space
        && let Some((number, _)) = lines.iter().find(|(_, line)| line.starts_with('"'))
    {
        list.warnings
            .push(format!("quotes around a whole name, as in line {number}, are not part of the name"));
    }
    Ok(list)
}

/// The first line without a tab, if other lines have one.
fn first_line_without_tab<'a>(lines: &[Line<'a>]) -> Option<Line<'a>> {
    if !lines.iter().any(|(_, line)| has_tab(line)) {
        return None;
    }
    lines.iter().copied().find(|(_, line)| !has_tab(line))
}

fn edge(fields: &[String], columns: Option<Columns>) -> Result<[Arc<str>; 3], &'static str> {
    let Columns { positions, count } = columns.unwrap_or(Columns::DEFAULT);
    if !(2..=count).contains(&fields.len()) {
        return Err("an edge must have a source, a target and optionally a label");
    }
    let edge =
        positions.map(|position| position.and_then(|index| fields.get(index)).map_or("", String::as_str));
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

/// Converts the output of `apt-cache dumpavail` to an edge list of package dependencies. Each alternative
/// becomes a separate edge, and versions are omitted.
pub fn of_packages(control: &str) -> String {
    let mut edges = String::new();
    let mut package = "";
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
