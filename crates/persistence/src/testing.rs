//! A persistence layer on an in-memory file system, for tests in this crate and in crates that depend on it.

use std::ffi::OsString;
use std::sync::{Arc, Weak};
use std::time::Duration;

use holdfast_config::{Invocation, parse_command_line};
use holdfast_engine::Engine;
use holdfast_engine::registry::Registry;
use holdfast_engine::session::{CommandRunner, ServerCommands};
use holdfast_persistence_files::fs::Fs;

use crate::{DiskOptions, Persistence};

/// Returns disk options for `fs`, with directory locking off and minimal timeouts.
pub fn disk(fs: Arc<dyn Fs>) -> DiskOptions {
    DiskOptions {
        fs,
        lock_directory: false,
        retry_interval: Duration::from_millis(5),
        first_base_timeout: Duration::ZERO,
    }
}

/// Creates an engine and a persistence layer that stores its files on `fs`. The engine supports only data commands.
///
/// # Panics
/// Panics if `args` is not a valid command line.
pub fn persistence(fs: Arc<dyn Fs>, args: &[&str]) -> Arc<Persistence> {
    Registry::install([]);
    let args: Vec<OsString> = ["--save", ""].iter().chain(args).map(Into::into).collect();
    let Ok(Invocation::Run { config }) = parse_command_line(&args, &mut std::io::empty(), |_| Ok(())) else {
        panic!("{args:?} starts no server");
    };
    let (engine, _garbage) = Engine::new(*config, 1);
    Persistence::new(&engine, Weak::<NoCommands>::new(), disk(fs))
}

enum NoCommands {}

impl ServerCommands for NoCommands {
    fn runner(self: Arc<Self>) -> Arc<dyn CommandRunner> {
        match *self {}
    }
}
