//! Mistakes that a new user is likely to make. Each must give an error message with cause and remedy. `table`
//! checks that `docs/troubleshooting.md` lists the same messages.

mod clients;
mod dialling;
mod directories;
mod encrypted;
mod forming;
mod joining;
mod monitoring;
mod nodes;
mod running;
mod starting;
mod table;
mod tokens;
mod upgrading;
