//! The standalone nomadctl binary, for machines without an agent.

fn main() -> std::process::ExitCode {
    nomadctl::main()
}
