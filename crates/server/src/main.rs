//! The `holdfast` binary: runs the server or one of the offline tools.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: holdfast_storage::Allocator = holdfast_storage::Allocator;

fn main() -> ExitCode {
    holdfast_server::run(&std::env::args_os().collect::<Vec<_>>())
}
