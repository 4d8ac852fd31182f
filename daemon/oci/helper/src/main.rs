//! `nomadd-image`, the helper program that handles container images, as a separate binary for agents that run from a
//! build directory.

fn main() -> std::process::ExitCode {
    nomadd_image::main()
}
