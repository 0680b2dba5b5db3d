//! The program `raft-meta`.

/// The system's allocator takes a sixth of the processor time of a write.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    raft_meta::program::main()
}
