//! The program `memberlist-agent` as an example, for the tests and for scripts that start it this
//! way.

fn main() -> std::process::ExitCode {
    agent::main()
}
