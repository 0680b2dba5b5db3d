//! The tests of the tools that test the library. They are one program, so that they run side by side.

mod explore;
mod history;
mod planted;
mod simulation;
mod testkit;
mod walk;
