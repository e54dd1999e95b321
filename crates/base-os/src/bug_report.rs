//! Writes the report of a panic or crash to the log.
//!
//! The caller decides whether the server continues.

use std::backtrace::Backtrace;
use std::io::{self, Write};
use std::panic::PanicHookInfo;
use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_storage::user_data;

use crate::logging::one_line;

/// Time allowed for the report of a SIGABRT, in seconds.
const REPORT_TIMEOUT_SECS: u32 = 30;

/// True if the process is aborting deliberately. The cause is already logged, so the SIGABRT needs no further report.
static IS_ABORTING: AtomicBool = AtomicBool::new(false);

/// The `tracing` target of reports. Only they may have several lines.
pub(crate) const LOG_TARGET: &str = module_path!();

/// Logs a panic with a backtrace. `command` describes the work that the thread was doing. `job` is the name of a
/// background job, which is reported in place of the thread's name.
pub fn log_panic(panic: &PanicHookInfo<'_>, command: &str, job: Option<&str>) {
    let payload = panic.payload();
    let message = match (payload.downcast_ref::<&str>(), payload.downcast_ref::<String>()) {
        (Some(text), _) => (*text).to_owned(),
        // Redact a panic message that was formatted at run time, because it may contain keys or values.
        (_, Some(text)) => user_data::redact(text.as_str()),
        (None, None) => "no message".to_owned(),
    };
    let place = panic.location().map(ToString::to_string).unwrap_or_default();
    let (message, command) = (one_line(&message), one_line(command));
    log_with_backtrace(
        &format!("Panic: {message}\nPlace: {place}\nIt ran: {command}"),
        job,
    );
}

/// Logs `cause` with a backtrace, and aborts the process.
pub fn crash(cause: &str) -> ! {
    log_with_backtrace(cause, None);
    abort()
}

/// Logs a received SIGABRT, and aborts the process. `running` lists the commands and jobs that are in progress.
pub fn on_abort_signal(running: impl FnOnce() -> Vec<String>) -> ! {
    // Building the report could block forever on a lock that a stuck thread holds. Set an alarm, so that SIGALRM
    // terminates the process in that case.
    nix::unistd::alarm::set(REPORT_TIMEOUT_SECS);
    if !IS_ABORTING.load(Ordering::SeqCst) {
        let running = one_line(&running().join("; "));
        let running = if running.is_empty() { "nothing" } else { &running };
        log(&format!("Crashed by signal: SIGABRT\nRunning: {running}"));
    }
    abort()
}

/// Aborts the process without a further report.
pub fn abort() -> ! {
    IS_ABORTING.store(true, Ordering::SeqCst);
    std::process::abort()
}

fn log_with_backtrace(cause: &str, job: Option<&str>) {
    let thread = std::thread::current();
    let name = job.or(thread.name()).unwrap_or("without a name");
    log(&format!(
        "Backtrace:\n{}\n{cause}\nThread: {name}",
        Backtrace::force_capture()
    ));
}

fn log(details: &str) {
    let (version, system, cpu) = (
        env!("CARGO_PKG_VERSION"),
        std::env::consts::OS,
        std::env::consts::ARCH,
    );
    let report = format!(
        "=== HOLDFAST BUG REPORT START ===\n{details}\nVersion: {version} ({system}, {cpu})\n=== HOLDFAST BUG REPORT END ==="
    );
    if tracing::enabled!(tracing::Level::ERROR) {
        tracing::error!("{report}");
    } else {
        // Logging is off (`loglevel nothing`), so report the crash on stderr.
        let _best_effort = writeln!(io::stderr(), "{report}");
    }
}
