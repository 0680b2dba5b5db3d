//! The program `raft-meta`.

/// With the system's allocator, `malloc` and `free` lead the profile of writes.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    raft_meta::program::main()
}
