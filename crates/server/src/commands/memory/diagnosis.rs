//! The MEMORY DOCTOR report: a set of rules evaluated on memory statistics.

use std::fmt::Write;

/// Memory statistics, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct MemoryState {
    pub used: u64,
    pub peak: u64,
    /// Resident set size, as reported by the kernel.
    pub rss: u64,
    /// Allocator statistics, in bytes. `allocated` counts the allocations, `active` the pages that contain them, and
    /// `resident` the pages in physical memory.
    pub allocated: u64,
    pub active: u64,
    pub resident: u64,
    pub clients: u64,
    pub client_memory: u64,
}

/// Minimum memory usage needed for a diagnosis, in bytes.
const MIN_USED_BYTES: u64 = 5 << 20;
/// Threshold for reporting memory overhead, in bytes. Smaller amounts are ignored, even if the ratio is high.
const MIN_DIFFERENCE_BYTES: u64 = 10 << 20;
/// Threshold for high memory usage per client, in bytes.
const BIG_CLIENT_BYTES: u64 = 200 << 10;

/// A diagnostic rule: its condition and its message.
type Rule = (fn(&MemoryState) -> bool, &'static str);

const RULES: &[Rule] = &[
    (
        |s| s.peak * 2 > s.used * 3,
        "Peak: memory use was once over 1.5 times its current level. Freed memory may stay with the \
         process for a while and raise the fragmentation ratio; MEMORY PURGE releases it.",
    ),
    (
        |s| exceeds(s.rss, s.used, 14),
        "Fragmentation: the process holds over 1.4 times the memory that is in use. If the peak is not the reason, the sizes of \
         values have changed much; MEMORY MALLOC-STATS shows where the allocator has gaps, a restart closes them.",
    ),
    (
        |s| exceeds(s.active, s.allocated, 11),
        "Allocator: pages are over 10 % larger than what is allocated in them, because allocations of one size were freed and \
         those of other sizes cannot use the gaps.",
    ),
    (
        |s| exceeds(s.resident, s.active, 11),
        "Allocator: it keeps over 10 % more pages than it uses, for later. MEMORY PURGE gives them back.",
    ),
    (
        |s| exceeds(s.rss, s.resident, 11),
        "Process: it is over 10 % larger than what the allocator holds: stacks, the program itself, or memory that the kernel \
         has not taken back yet.",
    ),
    (
        |s| s.clients > 0 && s.client_memory / s.clients > BIG_CLIENT_BYTES,
        "Clients: they hold over 200 KB each on average. CLIENT LIST shows which of them do not read their replies, or send \
         long pipelines; client-output-buffer-limit and maxmemory-clients bound them.",
    ),
];

/// Returns `true` if the ratio `whole / part` is above a threshold, and the difference is above `MIN_DIFFERENCE_BYTES`.
/// The threshold is given in tenths, so 15 means 1.5.
fn exceeds(whole: u64, part: u64, tenths: u64) -> bool {
    u128::from(whole) * 10 > u128::from(part) * u128::from(tenths)
        && whole.saturating_sub(part) > MIN_DIFFERENCE_BYTES
}

/// Returns the MEMORY DOCTOR report.
pub(super) fn report(state: &MemoryState) -> String {
    if state.used < MIN_USED_BYTES {
        return "There is very little memory in use: no diagnosis is possible yet.\n".to_owned();
    }
    let mut text = String::new();
    for (_, finding) in RULES.iter().filter(|(holds, _)| holds(state)) {
        let _always = write!(text, " * {finding}\n\n");
    }
    if text.is_empty() {
        return "No problem with the use of memory was found.\n".to_owned();
    }
    format!("Memory issues found:\n\n{text}")
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    fn healthy() -> MemoryState {
        MemoryState {
            used: 100 * MB,
            peak: 110 * MB,
            rss: 120 * MB,
            allocated: 100 * MB,
            active: 105 * MB,
            resident: 112 * MB,
            clients: 10,
            client_memory: MB,
        }
    }

    #[test]
    fn each_rule_triggers_independently() {
        let none = "No problem";
        assert!(report(&healthy()).starts_with(none));
        type Case = (fn(&mut MemoryState), &'static str);
        let cases: [Case; 7] = [
            (|s| s.used = 4 * MB, "very little"),
            (|s| s.peak = 151 * MB, "* Peak"),
            (|s| (s.rss, s.resident) = (141 * MB, 140 * MB), "* Fragmentation"),
            (|s| s.active = 111 * MB, "* Allocator: pages"),
            (|s| s.resident = 116 * MB, "* Allocator: it keeps"),
            (|s| s.rss = 124 * MB, "* Process"),
            (|s| s.client_memory = 3 * MB, "* Clients"),
        ];
        for (change, expected_text) in cases {
            let mut state = healthy();
            change(&mut state);
            assert!(
                report(&state).contains(expected_text),
                "{expected_text}: {}",
                report(&state)
            );
        }
    }

    #[test]
    fn small_differences_are_ignored() {
        let state = MemoryState {
            used: 6 * MB,
            peak: 6 * MB,
            rss: 15 * MB,
            allocated: 6 * MB,
            active: 8 * MB,
            resident: 12 * MB,
            ..MemoryState::default()
        };
        assert!(report(&state).starts_with("No problem"));
    }
}
