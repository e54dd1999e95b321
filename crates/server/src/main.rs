//! The binary `holdfast`: the server, or one of the tools that need none.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    holdfast_server::run(&std::env::args_os().collect::<Vec<_>>())
}
