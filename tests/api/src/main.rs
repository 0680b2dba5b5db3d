//! Lists the public API of a package, and compares it with what a release has promised. `.ci/api.sh` runs it.
//!
//! - `openraft-api list JSON` prints the list for a file of rustdoc's JSON.
//! - `openraft-api compare JSON LIST` prints what that package no longer keeps of the list, and then exits
//!   with 1.

mod compare;
mod list;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::Path;
use std::process::ExitCode;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let result = match &arguments[..] {
        [command, json] if command == "list" => print_list(json),
        [command, json, list] if command == "compare" => print_breaks(json, list),
        _ => Err("write `list JSON` or `compare JSON LIST`".to_owned()),
    };
    result.unwrap_or_else(|error| {
        eprintln!("openraft-api: {error}");
        ExitCode::from(2)
    })
}

fn print_list(json: &str) -> Result<ExitCode, String> {
    list::list(Path::new(json))?.iter().for_each(|line| println!("{line}"));
    Ok(ExitCode::SUCCESS)
}

fn print_breaks(json: &str, list: &str) -> Result<ExitCode, String> {
    let text = std::fs::read_to_string(list).map_err(|error| format!("{list}: {error}"))?;
    let promised: BTreeSet<String> = text.lines().map(str::to_owned).collect();
    if promised.is_empty() {
        return Err(format!("{list} is empty"));
    }
    let breaks = compare::breaks(&promised, &list::list(Path::new(json))?);
    breaks.iter().for_each(|found| println!("{found}"));
    Ok(if breaks.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
