//! The program `raft-meta`.

fn main() -> std::process::ExitCode {
    raft_meta::program::main()
}
