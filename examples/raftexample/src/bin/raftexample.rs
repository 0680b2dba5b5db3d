//! The program. Its code is in the library, so that its decoders can be fuzzed.

fn main() -> std::process::ExitCode {
    raftexample::main()
}
