//! `# Memory`. Unlike in Redis, `used_memory` includes the Lua states.

use std::sync::atomic::Ordering;

use holdfast_config::Param;
use holdfast_engine::scripting::local::lua_memory;
use holdfast_storage::numeric::bytes_human;

use super::row::InfoUnit::{Bytes, Number, Percent, Ratio};
use super::row::{InfoLines, InfoValue, counter, fixed2, gauge, text};
use super::snapshot::{Snapshot, ratio};

pub(super) fn lines(s: &Snapshot<'_>, out: &mut InfoLines) {
    let lua = lua_memory() as u64;
    let (cached_scripts, script_bytes) = s.server.engine.scripts.cache.size();
    let library_bytes = s.server.engine.scripts.libraries.get().source_bytes();
    let source_bytes = (script_bytes + library_bytes) as u64;
    out.extend([
        gauge("used_memory", Bytes, s.used).help("Allocated memory."),
        text("used_memory_human", bytes_human(s.used)).help("used_memory in human-readable form."),
        gauge("used_memory_rss", Bytes, s.rss).help("Resident set size of the process."),
        text("used_memory_rss_human", bytes_human(s.rss)).help("used_memory_rss in human-readable form."),
        gauge("used_memory_peak", Bytes, s.peak).help("Highest value of used_memory."),
        text("used_memory_peak_human", bytes_human(s.peak)).help("used_memory_peak in human-readable form."),
        gauge(
            "used_memory_peak_perc",
            Percent,
            InfoValue::Percentage(ratio(s.used * 100, s.peak)),
        )
        .help("used_memory relative to its peak."),
        gauge("used_memory_overhead", Bytes, s.overhead()).help("Memory used for anything but data."),
        gauge("used_memory_startup", Bytes, s.server.startup_memory).help("Memory in use at startup."),
        gauge("used_memory_dataset", Bytes, s.dataset())
            .help("Memory used for keys, values, indexes and function libraries. maxmemory limits it."),
        gauge(
            "used_memory_dataset_perc",
            Percent,
            InfoValue::Percentage(s.dataset_percent()),
        )
        .help("Share of data in the memory allocated since startup."),
        gauge("allocator_allocated", Bytes, s.figures.allocated)
            .help("Memory that the allocator has handed out."),
        gauge("allocator_active", Bytes, s.figures.active).help("Memory in the allocator's active pages."),
        gauge("allocator_resident", Bytes, s.figures.resident).help("Resident memory of the allocator."),
        gauge(
            "total_system_memory",
            Bytes,
            holdfast_engine::memory::system_total(),
        )
        .help("Physical memory of the machine."),
        text(
            "total_system_memory_human",
            bytes_human(holdfast_engine::memory::system_total()),
        )
        .help("total_system_memory in human-readable form."),
        gauge("used_memory_lua", Bytes, lua).help("Memory of the Lua states of all threads."),
        gauge("used_memory_vm_eval", Bytes, lua).help("Memory of the Lua states of all threads."),
        text("used_memory_lua_human", bytes_human(lua)).help("used_memory_lua in human-readable form."),
        gauge("used_memory_scripts_eval", Bytes, script_bytes).help("Size of the cached EVAL scripts."),
        gauge("number_of_cached_scripts", Number, cached_scripts).help("Cached EVAL scripts."),
        gauge(
            "number_of_functions",
            Number,
            s.server.engine.scripts.libraries.get().counts().1,
        )
        .help("Loaded functions."),
        gauge(
            "number_of_libraries",
            Number,
            s.server.engine.scripts.libraries.get().counts().0,
        )
        .help("Loaded function libraries."),
        gauge("used_memory_vm_functions", Bytes, 0)
            .help("Always 0: functions have no Lua states of their own."),
        gauge("used_memory_vm_total", Bytes, lua).help("Memory of the Lua states of all threads."),
        text("used_memory_vm_total_human", bytes_human(lua))
            .help("used_memory_vm_total in human-readable form."),
        gauge("used_memory_functions", Bytes, library_bytes).help("Size of the function libraries."),
        gauge("used_memory_scripts", Bytes, source_bytes)
            .help("Size of the cached scripts and the function libraries."),
        text("used_memory_scripts_human", bytes_human(source_bytes))
            .help("used_memory_scripts in human-readable form."),
        gauge("maxmemory", Bytes, maxmemory(s)).help("Memory limit, or 0 for none."),
        text("maxmemory_human", bytes_human(maxmemory(s))).help("maxmemory in human-readable form."),
        text(
            "maxmemory_policy",
            String::from_utf8_lossy(&s.server.engine.config.print(Param::MaxmemoryPolicy)).into_owned(),
        )
        .help("Eviction policy."),
        gauge(
            "allocator_frag_ratio",
            Ratio,
            fixed2(ratio(s.figures.active, s.figures.allocated)),
        )
        .help("allocator_active divided by allocator_allocated."),
        gauge(
            "allocator_frag_bytes",
            Bytes,
            minus(s.figures.active, s.figures.allocated),
        )
        .help("allocator_active minus allocator_allocated."),
        gauge(
            "allocator_rss_ratio",
            Ratio,
            fixed2(ratio(s.figures.resident, s.figures.active)),
        )
        .help("allocator_resident divided by allocator_active."),
        gauge(
            "allocator_rss_bytes",
            Bytes,
            minus(s.figures.resident, s.figures.active),
        )
        .help("allocator_resident minus allocator_active."),
        gauge(
            "rss_overhead_ratio",
            Ratio,
            fixed2(ratio(s.rss, s.figures.resident)),
        )
        .help("used_memory_rss divided by allocator_resident."),
        gauge("rss_overhead_bytes", Bytes, minus(s.rss, s.figures.resident))
            .help("used_memory_rss minus allocator_resident."),
        gauge("mem_fragmentation_ratio", Ratio, fixed2(ratio(s.rss, s.used)))
            .help("used_memory_rss divided by used_memory."),
        gauge("mem_fragmentation_bytes", Bytes, minus(s.rss, s.used))
            .help("used_memory_rss minus used_memory."),
        gauge("mem_not_counted_for_evict", Bytes, s.used.saturating_sub(s.data))
            .help("Memory that does not count toward maxmemory."),
        gauge("mem_reserve", Bytes, s.server.engine.reserve().bytes())
            .help("Memory beside maxmemory for everything that is not data."),
        gauge("mem_queries", Bytes, s.server.search.query_budget().pool.bytes())
            .help("Memory of large search queries and of cursors."),
        gauge("mem_replication_backlog", Bytes, {
            let extent = s.server.engine.log.extent();
            extent.stored() - extent.held
        })
        .help("Replication log kept for partial resynchronization."),
        gauge(
            "mem_total_replication_buffers",
            Bytes,
            s.server.engine.log.extent().stored(),
        )
        .help("Total size of the replication log in memory."),
        gauge("mem_clients_slaves", Bytes, s.server.engine.log.extent().held)
            .help("Replication log kept beyond the backlog for slow replicas."),
        gauge("mem_clients_normal", Bytes, s.connections.memory)
            .help("Buffers and queues of client connections."),
        gauge("mem_cluster_links", Bytes, s.cluster_link_bytes())
            .help("Messages that wait to be sent on the cluster bus."),
        gauge("mem_aof_buffer", Bytes, 0).help("Always 0: the AOF is written from the replication log."),
        text("mem_allocator", holdfast_engine::memory::ALLOCATOR).help("Memory allocator."),
        gauge(
            "active_defrag_running",
            Number,
            s.server.engine.stats.defrag.cpu_percent.load(Ordering::Relaxed),
        )
        .help("Target CPU percentage of the running defragmentation pass, or 0."),
        gauge(
            "lazyfree_pending_objects",
            Number,
            s.server.engine.reclaim.pending(),
        )
        .help("Objects waiting to be freed in the background."),
        counter("lazyfreed_objects", Number, s.totals.lazyfreed).help("Objects freed in the background."),
    ]);
}

fn minus(a: u64, b: u64) -> i64 {
    a as i64 - b as i64
}

fn maxmemory(s: &Snapshot<'_>) -> u64 {
    s.server.engine.config.maxmemory()
}
