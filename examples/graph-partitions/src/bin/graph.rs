//! The entry point. The code is in the library, so that the tests can use it too.

fn main() -> std::process::ExitCode {
    graph_partitions::main()
}
