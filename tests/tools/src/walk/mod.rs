//! The walk: runs every command of the pages for new users in a fresh clone, so that the pages stay correct.
//!
//! - [`pages`]: which pages those are; a page with blocks that is not listed is an error.
//! - [`page`]: turns a page's blocks into steps: commands, files, programs and expected output. Directives in
//!   HTML comments repeat for the walk what the text tells the reader, such as "in another terminal".
//! - [`expect`]: compares expected and real output.
//! - `shell`: the reader's terminal, in which commands run one after another; `terminal`: further ones, in
//!   which programs go on running.
//! - [`walker`]: carries out the steps, and measures their time.
//!
//! `bin/walk` puts them together.

// Real processes need the real clock.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod expect;
pub mod page;
pub mod pages;
mod shell;
mod terminal;
pub mod walker;

use std::fmt;

/// A failed step: its page and line, and what was expected.
#[derive(Debug)]
pub struct Failure {
    /// The page, from the root of the repository.
    pub page: String,
    /// The line on it, from 1.
    pub line: usize,
    /// The command, or what else was done.
    pub doing: String,
    /// What should have happened.
    pub expected: String,
    /// What happened.
    pub came: String,
}

impl Failure {
    fn at(page: &str, line: usize, doing: &str, expected: &str, came: &str) -> Self {
        Self {
            page: page.to_owned(),
            line,
            doing: doing.to_owned(),
            expected: expected.to_owned(),
            came: came.to_owned(),
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { page, line, doing, expected, came } = self;
        writeln!(f, "{page}:{line}: {doing}")?;
        writeln!(f, "expected:\n{}", indented(expected))?;
        write!(f, "came:\n{}", indented(came))
    }
}

impl std::error::Error for Failure {}

fn indented(text: &str) -> String {
    let lines: Vec<String> = text.lines().map(|line| format!("    {line}")).collect();
    lines.join("\n")
}
