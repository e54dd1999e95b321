//! The panic hook: writes a report to the log, and aborts the process if it cannot continue safely.

use std::backtrace::Backtrace;
use std::panic::PanicHookInfo;
use std::sync::{Arc, OnceLock, Weak};

use holdfast_engine::crash;
use holdfast_storage::user_data;

use crate::server::Server;
use crate::watchdog;

static SERVER: OnceLock<Weak<Server>> = OnceLock::new();

/// Installs the hook that logs every panic. Call it after logging is initialized.
pub fn install() {
    std::panic::set_hook(Box::new(report));
}

/// Registers the server with the panic hook.
pub fn watch(server: &Arc<Server>) {
    let _first = SERVER.set(Arc::downgrade(server));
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
    let payload = panic.payload();
    let message = match (payload.downcast_ref::<&str>(), payload.downcast_ref::<String>()) {
        (Some(text), _) => (*text).to_owned(),
        // Redact a panic message that was formatted at run time, because it may contain keys or values.
        (_, Some(text)) => user_data::redact(text.as_str()),
        (None, None) => "no message".to_owned(),
    };
    let thread = std::thread::current();
    let name = thread.name().unwrap_or("without a name");
    let place = panic.location().map(ToString::to_string).unwrap_or_default();
    let server = SERVER.get().and_then(Weak::upgrade);
    let command = match (&server, crash::row()) {
        (Some(server), Some(row)) => server.engine.activity.describe(&server.engine.clients, row),
        _ => "no command".to_owned(),
    };
    let backtrace = Backtrace::force_capture();
    tracing::error!(
        "=== HOLDFAST BUG REPORT START ===\nBacktrace:\n{backtrace}\nPanic: {message}\nPlace: {place}\nThread: {name}\nIt ran: {command}\n=== HOLDFAST BUG REPORT END ==="
    );
    // A worker's runtime catches panics in its tasks and drops the connection.
    let is_task = holdfast_threads::event_loop::in_task();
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
    std::process::abort()
}
