//! Mistakes that a new user is likely to make. Each must give an error message with cause and remedy. `table`
//! checks that `docs/troubleshooting.md` quotes only messages that these tests see.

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
