//! The clock used for leases, and the shortest failover time. The clock is monotonic and keeps counting while the
//! machine is suspended.
//!
//! Must not know: the time of day.

/// Minimum configurable failover time, in milliseconds. A lower value would make the tick interval so short that ticks
/// would arrive late.
pub const MIN_FAILOVER_MS: u64 = 200;

/// Returns the milliseconds since boot, including time spent suspended.
#[inline]
pub fn monotonic_ms() -> u64 {
    #[cfg(target_os = "linux")]
    let clock = nix::time::ClockId::CLOCK_BOOTTIME;
    #[cfg(not(target_os = "linux"))]
    let clock = nix::time::ClockId::CLOCK_MONOTONIC;
    let now = nix::time::clock_gettime(clock).expect("the system has this clock");
    let seconds = u64::try_from(now.tv_sec()).unwrap_or(0);
    seconds * 1000 + u64::try_from(now.tv_nsec()).unwrap_or(0) / 1_000_000
}
