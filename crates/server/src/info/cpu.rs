//! The `# CPU` section of INFO. Commands run on several workers and not on the main thread, so the "main thread" fields
//! describe the worker that runs INFO.

use nix::sys::resource::{Usage, UsageWho};
use nix::sys::time::{TimeVal, TimeValLike};

use super::row::InfoUnit::Seconds;
#[cfg(target_os = "linux")]
use super::row::gauge;
use super::row::{InfoLines, InfoValue, counter};
use super::snapshot::Snapshot;

pub(super) fn lines(s: &Snapshot<'_>, out: &mut InfoLines) {
    out.extend([
        counter(
            "used_cpu_sys",
            Seconds,
            seconds(s, UsageWho::RUSAGE_SELF, Usage::system_time),
        )
        .help("System CPU time of the process."),
        counter(
            "used_cpu_user",
            Seconds,
            seconds(s, UsageWho::RUSAGE_SELF, Usage::user_time),
        )
        .help("User CPU time of the process."),
        counter(
            "used_cpu_sys_children",
            Seconds,
            seconds(s, UsageWho::RUSAGE_CHILDREN, Usage::system_time),
        )
        .help("System CPU time of child processes."),
        counter(
            "used_cpu_user_children",
            Seconds,
            seconds(s, UsageWho::RUSAGE_CHILDREN, Usage::user_time),
        )
        .help("User CPU time of child processes."),
    ]);
    #[cfg(target_os = "linux")] // macOS has no `RUSAGE_THREAD`
    out.extend([
        gauge(
            "used_cpu_sys_main_thread",
            Seconds,
            seconds(s, UsageWho::RUSAGE_THREAD, Usage::system_time),
        )
        .help("System CPU time of the thread that serves this request."),
        gauge(
            "used_cpu_user_main_thread",
            Seconds,
            seconds(s, UsageWho::RUSAGE_THREAD, Usage::user_time),
        )
        .help("User CPU time of the thread that serves this request."),
    ]);
}

fn seconds(s: &Snapshot<'_>, who: UsageWho, which: impl Fn(&Usage) -> TimeVal) -> InfoValue {
    let micros = s.usage(who).map_or(0, |usage| which(&usage).num_microseconds());
    InfoValue::Decimal(micros as f64 / 1e6, 6)
}
