//! The panic hook: writes a report to the log, and aborts the process if it cannot continue safely.

use std::panic::PanicHookInfo;
use std::sync::{Arc, OnceLock, Weak};

use holdfast_base_os::bug_report;
use holdfast_engine::crash;
use tokio::signal::unix::{SignalKind, signal};

use crate::server::Server;
use crate::watchdog;

static SERVER: OnceLock<Weak<Server>> = OnceLock::new();

/// Installs the hook that logs every panic. Call it after logging is initialized.
pub fn install() {
    std::panic::set_hook(Box::new(report));
}

/// Registers the server with the panic hook, and starts a thread that logs a report on SIGABRT. A dedicated thread is
/// needed because systemd's watchdog sends SIGABRT when the server's other threads are stuck.
pub fn watch(server: &Arc<Server>) -> std::io::Result<()> {
    let _first = SERVER.set(Arc::downgrade(server));
    let runtime = holdfast_base_threads::runtime().enable_io().build()?;
    let mut aborts = runtime.block_on(async { signal(SignalKind::from_raw(nix::libc::SIGABRT)) })?;
    let server = Arc::clone(server);
    let thread = holdfast_base_threads::spawn("abort-report", move || {
        if runtime.block_on(aborts.recv()).is_some() {
            bug_report::on_abort_signal(|| server.engine.activity.describe_busy(&server.engine.clients));
        }
    });
    thread.map(drop)
}

/// A guard that aborts the server if an essential task panics. The task must hold the guard for as long as it runs.
#[derive(Debug)]
pub struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            tracing::error!("An essential task failed. The server is exiting.");
            end();
        }
    }
}

fn report(panic: &PanicHookInfo<'_>) {
    let server = SERVER.get().and_then(Weak::upgrade);
    let command = match (&server, crash::row()) {
        (Some(server), Some(row)) => server.engine.activity.describe(&server.engine.clients, row),
        _ => "no command".to_owned(),
    };
    bug_report::log_panic(panic, &command, holdfast_base_threads::jobs::current_name());
    // The runtime catches a panic in a worker's task and drops that task's connection. Such a panic is fatal only if a
    // change to the data has not been logged.
    let is_task = holdfast_base_threads::event_loop::in_task();
    if crash::has_unlogged_change() {
        tracing::error!(
            "The data may differ from the log. The server is exiting; a restart loads what has been logged."
        );
        end();
    } else if crash::is_contained() || is_task {
        tracing::warn!("The server keeps running; the connection or job that panicked has ended.");
    } else {
        tracing::error!("An essential thread failed. The server is exiting.");
        end();
    }
}

/// Writes acknowledged data to the AOF, then aborts the process. Aborting raises a signal, so the process supervisor
/// sees a crash.
fn end() -> ! {
    if let Some(server) = SERVER.get().and_then(Weak::upgrade) {
        watchdog::sync_log(&server);
    }
    bug_report::abort()
}
