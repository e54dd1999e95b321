//! The `# Server` section of INFO.

use std::sync::atomic::Ordering;
use std::time::{SystemTime, UNIX_EPOCH};

use holdfast_config::{BUILD_ID, GIT_SHA};
use holdfast_engine::VERSION;

use super::row::InfoUnit::{Days, Flag, Microseconds, Milliseconds, Number, PerSecond, Seconds};
use super::row::{InfoLines, counter, gauge, text};
use super::snapshot::Snapshot;

pub(super) fn lines(s: &Snapshot<'_>, out: &mut InfoLines) {
    out.extend([
        text("redis_version", s.server.engine.config.reported_redis_version())
            .help("Redis version that this server is compatible with."),
        text("holdfast_version", VERSION).help("Holdfast version."),
        text("redis_git_sha1", GIT_SHA).help("Commit of this build, or zeros if it is unknown."),
        text("redis_git_dirty", "0").help("Always 0, as in a Redis built outside a repository."),
        text("redis_build_id", BUILD_ID).help("Hash of the commit and the compiler version, or zeros."),
        text(
            "redis_mode",
            if s.is_clustered { "cluster" } else { "standalone" },
        )
        .help("Server mode: standalone or cluster."),
        text("os", os()).help("Operating system, release and architecture."),
        gauge("arch_bits", Number, usize::BITS).help("Bits in a pointer."),
        text("monotonic_clock", "POSIX clock_gettime").help("Source of monotonic time."),
        text(
            "multiplexing_api",
            if cfg!(target_os = "linux") {
                "epoll"
            } else {
                "kqueue"
            },
        )
        .help("Event notification mechanism."),
        text("atomicvar_api", "rust-core").help("Implementation of atomic variables."),
        text("gcc_version", "0.0.0").help("Always 0.0.0, as in a Redis built by another compiler."),
        gauge("process_id", Number, std::process::id()).help("Process ID."),
        text("process_supervised", s.server.supervisor.name())
            .help("Service manager that the server notifies."),
        text("run_id", s.server.run_id.clone()).help("Random ID of this run of the server."),
        gauge("tcp_port", Number, s.server.tcp_port.load(Ordering::Relaxed)).help("TCP port for clients."),
        gauge(
            "server_time_usec",
            Microseconds,
            SystemTime::now()
                .duration_since(UNIX_EPOCH)
                .map_or(0, |d| d.as_micros()),
        )
        .help("Current Unix time."),
        gauge("uptime_in_seconds", Seconds, uptime(s)).help("Time since startup."),
        gauge("uptime_in_days", Days, uptime(s) / 86_400).help("Time since startup."),
        gauge("hz", PerSecond, hz(s)).help("Frequency of periodic tasks."),
        gauge("configured_hz", PerSecond, hz(s)).help("Value of the hz directive."),
        gauge(
            "lru_clock",
            Number,
            holdfast_storage::access::lru_clock(s.steady_ms),
        )
        .help("Clock used for LRU eviction."),
        text(
            "executable",
            std::env::current_exe().map_or_else(|_| String::new(), |path| path.display().to_string()),
        )
        .help("Path of the executable."),
        text(
            "config_file",
            s.server
                .engine
                .config
                .file()
                .map_or_else(String::new, |path| path.display().to_string()),
        )
        .help("Path of the configuration file."),
        gauge("io_threads_active", Flag, s.server.engine.rows.io_threads > 1)
            .help("Whether there is more than one worker thread."),
        text(
            "availability_zone",
            String::from_utf8_lossy(&s.server.engine.config.availability_zone()).into_owned(),
        )
        .help("Value of the availability-zone directive."),
        gauge("threads", Number, s.server.engine.rows.io_threads).help("Worker threads."),
        gauge(
            "threads_active",
            Number,
            s.server
                .workers
                .get()
                .map_or(1, |workers| workers.lanes.active_loops()),
        )
        .help("Worker threads that serve connections at the present load."),
        counter(
            "thread_takeovers",
            Number,
            s.server
                .workers
                .get()
                .map_or(0, |workers| workers.pool.takeovers()),
        )
        .help("Times that another thread took over the connections of a busy worker."),
    ]);
    pending_shutdown(s, out);
}

/// Adds the `shutdown_in_milliseconds` field while a shutdown is waiting for replicas.
fn pending_shutdown(s: &Snapshot<'_>, out: &mut InfoLines) {
    if let Some(left) = s.server.shutdown.time_left() {
        out.extend([gauge("shutdown_in_milliseconds", Milliseconds, left.as_millis())
            .help("Time left for replicas to catch up before shutdown.")]);
    }
}

fn uptime(s: &Snapshot<'_>) -> u64 {
    s.server.engine.clock.uptime().as_secs()
}

fn hz(s: &Snapshot<'_>) -> u32 {
    s.server.engine.config.hz()
}

/// Returns the OS name, release and machine type, as `uname` prints them.
fn os() -> String {
    let read = |file: &str| {
        std::fs::read_to_string(format!("/proc/sys/kernel/{file}"))
            .unwrap_or_default()
            .trim()
            .to_owned()
    };
    format!(
        "{} {} {}",
        read("ostype"),
        read("osrelease"),
        std::env::consts::ARCH
    )
}
