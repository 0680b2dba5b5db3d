//! The program of the first release.

use std::process::ExitCode;

#[tokio::main]
async fn main() -> ExitCode {
    inventory::program::main(inventory::first::configure).await
}
