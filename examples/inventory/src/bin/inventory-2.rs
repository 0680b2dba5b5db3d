//! The program of the second release.

use std::process::ExitCode;

#[tokio::main]
async fn main() -> ExitCode {
    inventory::program::main(inventory::second::configure).await
}
