//! The tests of the tools that test the library.

mod explore;
mod history;
mod planted;
mod simulation;
mod testkit;
mod walk;
