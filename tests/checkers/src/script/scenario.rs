//! Reads and runs a scenario file.

use std::path::Path;

use super::compare::difference;
use super::interpreter::Interpreter;

/// The content of a scenario file.
#[derive(Clone, Debug)]
pub struct Scenario {
    name: String,
    text: String,
}

/// A part of a scenario file.
enum Part<'a> {
    Prose(&'a str),
    Command(&'a str),
}

impl Scenario {
    /// Parses a scenario. `name` is its name in error messages.
    pub fn new(name: impl Into<String>, text: impl Into<String>) -> Self {
        Self { name: name.into(), text: text.into() }
    }

    /// The first line of the file.
    pub fn title(&self) -> &str {
        self.text.lines().next().unwrap_or_default()
    }

    /// The text without the output of the commands.
    fn parts(&self) -> Vec<(usize, Part<'_>)> {
        let mut parts = Vec::new();
        let mut printed = false;
        for (number, line) in (1..).zip(self.text.lines()) {
            if let Some(command) = line.strip_prefix("> ") {
                parts.push((number, Part::Command(command)));
                printed = true;
            } else if !(printed && line.starts_with("  ")) {
                parts.push((number, Part::Prose(line)));
                printed = false;
            }
        }
        parts
    }

    /// Carries out the commands. Returns the text of the scenario with their output.
    ///
    /// # Errors
    /// The line of a command that is not valid or breaks an invariant, and what is wrong.
    pub fn run(&self) -> Result<String, String> {
        if self.title().is_empty() || self.title().starts_with("> ") {
            return Err(format!("{}: a scenario begins with its title", self.name));
        }
        let mut interpreter = Interpreter::default();
        let mut text = String::new();
        for (number, part) in self.parts() {
            match part {
                Part::Prose(line) => text.push_str(line),
                Part::Command(command) => {
                    let shown = NamedOnPanic { name: &self.name, number, command };
                    text.push_str("> ");
                    text.push_str(command);
                    let printed = interpreter
                        .carry_out(command)
                        .map_err(|error| format!("{}:{number}: {command}: {error}", self.name))?;
                    for line in printed {
                        text.push_str("\n  ");
                        text.push_str(&line);
                    }
                    drop(shown);
                }
            }
            text.push('\n');
        }
        Ok(text)
    }
}

/// If a command panics, prints which one it was.
struct NamedOnPanic<'a> {
    name: &'a str,
    number: usize,
    command: &'a str,
}

impl Drop for NamedOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}:{}: > {}", self.name, self.number, self.command);
        }
    }
}

/// Runs the scenario in a file. Compares its output with the file, or writes it into the file if `write`.
///
/// # Errors
/// The differences, or why the scenario could not be run.
pub fn run_file(path: &Path, write: bool) -> Result<(), String> {
    let name = path.file_name().map_or_else(String::new, |name| name.to_string_lossy().into_owned());
    let said = std::fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
    let happened = Scenario::new(&name, &said).run()?;
    if write {
        if said != happened {
            std::fs::write(path, &happened).map_err(|error| format!("{}: {error}", path.display()))?;
        }
        return Ok(());
    }
    match difference(&said, &happened) {
        None => Ok(()),
        Some(difference) => Err(format!(
            "{name} does not say what happens (- the file, + the run; SCENARIOS_WRITE=1 writes it):\n{difference}"
        )),
    }
}
