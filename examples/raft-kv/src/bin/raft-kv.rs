//! The program. Its code is in the library, so that its decoders can be fuzzed.

/// With many clients, a put costs a tenth less processor time than with the system's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    raft_kv::main()
}
