//! Compares settings with the tables of `docs/limits.md`.

use std::collections::BTreeMap;
use std::fmt::Debug;

/// The page.
pub const PAGE: &str = include_str!("../../../docs/limits.md");

/// All fields of a struct as the page writes them. Those of an inner struct are `outer.inner`.
pub fn fields(settings: &impl Debug) -> BTreeMap<String, String> {
    let (mut fields, mut outer) = (BTreeMap::new(), String::new());
    let text = format!("{settings:?}").replace("Some(", "").replace(')', "").replace("None", "none");
    for field in text.split_once(" { ").unwrap().1.split(", ") {
        let field = match field.split_once(" { ") {
            Some((head, first)) => {
                outer = format!("{}.", head.split_once(':').unwrap().0);
                first
            }
            None => field,
        };
        let (name, value) = field.split_once(": ").unwrap();
        fields.insert(format!("{outer}{name}"), value.trim_end_matches([' ', '}']).to_owned());
        outer.truncate(if value.ends_with('}') { 0 } else { outer.len() });
    }
    fields
}

/// The cells of `column` that are not empty, by the name at the start of their row.
pub fn column(tables: &str, column: usize) -> BTreeMap<String, String> {
    let rows = tables
        .lines()
        .filter(|line| line.starts_with("| `"))
        .map(|row| row.split('|').map(str::trim).collect::<Vec<_>>());
    let cells = rows.map(|cells| (cells[1].trim_matches('`').to_owned(), cells[1 + column].to_owned()));
    cells.filter(|(_, cell)| !cell.is_empty()).collect()
}

/// Checks that the page names exactly the settings in which `program` differs from `usual`.
#[track_caller]
pub fn check_program<T: Debug>(program: &str, its_own: &T, usual: &T) {
    let table = PAGE.split("\n## ").find(|part| part.starts_with("The programs")).unwrap();
    let head = table.lines().find(|line| line.starts_with('|')).unwrap();
    let place = head.split('|').position(|cell| cell.trim() == program).unwrap();
    let (mut differing, usual) = (fields(its_own), fields(usual));
    differing.retain(|name, value| usual[name] != *value);
    assert_eq!(column(table, place - 1), differing);
}
