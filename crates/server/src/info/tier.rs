//! `# Tier`: packed values and values on disk.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::row::InfoUnit::{Bytes, Flag, Microseconds, Number};
use super::row::{InfoLines, counter, gauge, text};
use super::snapshot::Snapshot;

pub(super) fn lines(s: &Snapshot<'_>, out: &mut InfoLines) {
    let cold = &s.server.engine.cold;
    let (usage, status, counters) = (cold.tier.usage(), cold.tier.status(), &cold.tier.counters);
    let of = |counter: &AtomicU64| counter.load(Relaxed);
    out.extend([
        gauge("packed_values", Number, usage.packed_values).help("Values that are compressed in memory."),
        gauge("packed_bytes", Bytes, usage.packed_bytes)
            .help("Memory of the packed values, without their keys."),
        counter("unpacked_values", Number, of(&counters.unpacked))
            .help("Times that a packed value was decompressed."),
        counter(
            "value_compression_input_bytes",
            Bytes,
            of(&counters.compress_in_bytes),
        )
        .help("Bytes of values that were given to the compressor."),
        counter(
            "value_compression_output_bytes",
            Bytes,
            of(&counters.compress_out_bytes),
        )
        .help("Bytes that the compressor made of them."),
        counter(
            "value_compression_dictionaries",
            Number,
            of(&counters.dictionaries),
        )
        .help("Dictionaries that were trained and used."),
        text("tier_status", status.name()).help("off, ok, full or failing."),
        gauge("tier_can_make_room", Flag, cold.can_make_room())
            .help("0 while maxmemory-policy applies, because no more values can move to disk."),
        gauge("tier_values", Number, usage.disk_values).help("Values on disk."),
        gauge(
            "tier_values_in_memory",
            Number,
            s.databases.iter().map(|db| db.cold_copies).sum::<usize>(),
        )
        .help("Values on disk that are in memory too."),
        gauge("tier_live_bytes", Bytes, usage.live_bytes).help("Disk space of the values."),
        gauge("tier_file_bytes", Bytes, usage.file_bytes).help("Disk space of the values and the garbage."),
        gauge("tier_retained_bytes", Bytes, usage.retained_bytes)
            .help("Disk space that the next AOF rewrite frees."),
        gauge("tier_max_bytes", Bytes, usage.max_bytes).help("Effective value of tier-max-size."),
        gauge("tier_segments", Number, usage.segments).help("Files in tier-dir."),
        gauge("tier_pinned_bytes", Bytes, of(&cold.pinned_bytes))
            .help("Memory that could not move to disk when memory was last short."),
        counter("tier_reads", Number, of(&counters.reads)).help("Values read from disk one by one."),
        counter("tier_read_bytes", Bytes, of(&counters.read_bytes)).help("Bytes of those values."),
        counter("tier_read_usec", Microseconds, of(&counters.read_us))
            .help("Time of those reads, including the wait in the queue."),
        counter("tier_blocking_reads", Number, of(&counters.blocking_reads))
            .help("Reads for which a thread waited with keys locked."),
        counter("tier_read_errors", Number, of(&counters.read_errors))
            .help("Reads that failed or found damage."),
        counter("tier_read_timeouts", Number, of(&counters.read_timeouts))
            .help("Reads that exceeded tier-read-timeout."),
        counter("tier_swept_bytes", Bytes, of(&counters.swept_bytes))
            .help("Bytes that snapshots and cleaning have read in file order."),
        counter("tier_written_bytes", Bytes, of(&counters.written_bytes)).help("Bytes written to tier-dir."),
        counter("tier_cleaned_bytes", Bytes, of(&counters.cleaned_bytes))
            .help("Part of the written bytes that cleaning has moved."),
        counter("tier_write_errors", Number, of(&counters.write_errors))
            .help("Writes to tier-dir that failed."),
        counter("tier_throttled_usec", Microseconds, of(&cold.throttled_us))
            .help("Time for which writers had to wait until values had moved to disk."),
    ]);
}
