//! The clock that times commands: the CPU's counter if its rate is constant, otherwise the kernel's clock.
//!
//! Reading the counter takes 18 ns on the machine in docs/reference/benchmarks.md, versus 34 ns for the kernel's clock.
//! The end time of one command is the start time of the next, so each command needs only one reading. That is cheap
//! enough to time every command.

/// A fast clock for timing commands. It is cheap to clone, and each worker has its own.
#[derive(Clone, Debug)]
pub struct TickClock {
    source: quanta::Clock,
    /// Nanoseconds per 2^32 ticks.
    scale: u64,
}

impl TickClock {
    /// Creates the clock. The first call calibrates the counter, which takes a few milliseconds at most.
    pub fn new() -> Self {
        let source = quanta::Clock::new();
        let scale = source.delta_as_nanos(0, 1 << 32);
        Self { source, scale }
    }

    /// Returns the ticks since an arbitrary point in the past.
    #[inline]
    pub fn ticks(&self) -> u64 {
        self.source.raw()
    }

    /// Returns the nanoseconds between two readings. Returns 0 if `to` is less than `from`, which can happen if they
    /// were read on different CPUs.
    #[inline]
    pub fn nanos(&self, from: u64, to: u64) -> u64 {
        ((u128::from(to.saturating_sub(from)) * u128::from(self.scale)) >> 32) as u64
    }
}

impl Default for TickClock {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn matches_the_kernel_clock() {
        let clock = TickClock::new();
        let (outer, from) = (Instant::now(), clock.ticks());
        let inner = Instant::now();
        while inner.elapsed().as_millis() < 20 {}
        let (least, to) = (inner.elapsed(), clock.ticks());
        let nanos = u128::from(clock.nanos(from, to));
        assert!(nanos >= least.as_nanos() * 9 / 10, "{nanos} ns are too few");
        assert!(
            nanos <= outer.elapsed().as_nanos() * 11 / 10,
            "{nanos} ns are too many"
        );
        assert_eq!(clock.nanos(to, from), 0);
    }
}
