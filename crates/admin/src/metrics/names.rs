//! The metric name of each INFO field. Names that start with `redis_` are those of redis_exporter, so that existing
//! dashboards and alerts keep working.

use crate::row::{InfoKind, InfoRow, InfoUnit};

/// Returns the metric name of a field, or `None` if the field is not exported.
pub fn of_field(row: &InfoRow) -> Option<String> {
    let field = &*row.name;
    if let Some((_, name)) = RENAMED.iter().find(|(known, _)| *known == field) {
        return Some((*name).to_owned());
    }
    if field.starts_with("cluster_") || UNCHANGED.contains(&field) {
        return Some(format!("redis_{field}"));
    }
    // Skip rates and times in days, because Prometheus can derive them from other metrics. Skip the `_main_thread`
    // fields, because here they would measure the thread that collects the metrics.
    let is_useless = row.is_constant()
        || row.unit == Some(InfoUnit::Days)
        || field.starts_with("instantaneous_")
        || field.ends_with("_main_thread");
    (!is_useless).then(|| conventional_name(row))
}

/// Returns the metric name of a field in a line such as `db0:keys=1`, or `None` if the field is not exported.
pub fn of_group_field(prefix: &str, field: &str) -> Option<&'static str> {
    Some(match (prefix, field) {
        ("db", "keys") => "redis_db_keys",
        ("db", "expires") => "redis_db_keys_expiring",
        ("db", "avg_ttl") => "redis_db_avg_ttl_seconds",
        ("cmdstat_", "calls") => "redis_commands_total",
        ("cmdstat_", "usec") => "redis_commands_duration_seconds_total",
        ("cmdstat_", "rejected_calls") => "redis_commands_rejected_calls_total",
        ("cmdstat_", "failed_calls") => "redis_commands_failed_calls_total",
        ("errorstat_", "count") => "redis_errors_total",
        ("slave", "offset") => "redis_connected_slave_offset_bytes",
        ("slave", "lag") => "redis_connected_slave_lag_seconds",
        _ => return None,
    })
}

/// Returns the divisor that converts the field to seconds, or `None` if the field is not a time.
pub fn units_per_second(row: &InfoRow) -> Option<f64> {
    let units = [
        (InfoUnit::Seconds, 1.0),
        (InfoUnit::Milliseconds, 1e3),
        (InfoUnit::Microseconds, 1e6),
    ];
    units
        .into_iter()
        .find_map(|(unit, divisor)| (row.unit == Some(unit)).then_some(divisor))
}

/// Builds a name by Prometheus's conventions: it ends with the base unit, followed by `_total` for a counter.
fn conventional_name(row: &InfoRow) -> String {
    const REPLACED_WORDS: [&str; 9] = [
        "total",
        "sum",
        "bytes",
        "seconds",
        "sec",
        "milliseconds",
        "ms",
        "usec",
        "perc",
    ];
    let mut words = vec!["holdfast"];
    words.extend(row.name.split('_').filter(|word| !REPLACED_WORDS.contains(word)));
    words.extend(units_per_second(row).map(|_| "seconds"));
    words.extend((row.unit == Some(InfoUnit::Bytes)).then_some("bytes"));
    words.extend((row.unit == Some(InfoUnit::Percent)).then_some("percent"));
    words.extend((row.kind == InfoKind::Counter).then_some("total"));
    words.join("_")
}

/// INFO fields whose metric name in redis_exporter is `redis_` followed by the unchanged field name.
const UNCHANGED: &[&str] = &[
    "active_defrag_running",
    "allocator_frag_bytes",
    "allocator_frag_ratio",
    "allocator_rss_bytes",
    "allocator_rss_ratio",
    "aof_buffer_length",
    "aof_delayed_fsync",
    "aof_enabled",
    "aof_last_bgrewrite_status",
    "aof_last_write_status",
    "aof_pending_bio_fsync",
    "aof_pending_rewrite",
    "aof_rewrite_in_progress",
    "aof_rewrite_scheduled",
    "async_loading",
    "blocked_clients",
    "clients_in_timeout_table",
    "connected_clients",
    "connected_slaves",
    "io_threaded_reads_processed",
    "io_threaded_writes_processed",
    "io_threads_active",
    "lazyfree_pending_objects",
    "lazyfreed_objects",
    "master_last_io_seconds_ago",
    "master_repl_offset",
    "master_sync_in_progress",
    "mem_clients_normal",
    "mem_clients_slaves",
    "mem_fragmentation_bytes",
    "mem_fragmentation_ratio",
    "module_fork_in_progress",
    "module_fork_last_cow_size",
    "number_of_cached_scripts",
    "number_of_functions",
    "number_of_libraries",
    "process_id",
    "pubsub_channels",
    "pubsub_clients",
    "pubsub_patterns",
    "pubsubshard_channels",
    "rdb_bgsave_in_progress",
    "rdb_changes_since_last_save",
    "rdb_last_bgsave_status",
    "repl_backlog_first_byte_offset",
    "second_repl_offset",
    "slave_expires_tracked_keys",
    "slave_priority",
    "slave_repl_offset",
    "total_blocking_keys",
    "total_blocking_keys_on_nokey",
    "total_error_replies",
    "total_reads_processed",
    "total_watched_keys",
    "total_writes_processed",
    "tracking_clients",
    "tracking_total_items",
    "tracking_total_keys",
    "tracking_total_prefixes",
    "unexpected_error_replies",
    "uptime_in_seconds",
    "watching_clients",
];

/// Pairs of a field and its metric name.
const RENAMED: &[(&str, &str)] = &[
    ("active_defrag_hits", "redis_defrag_hits"),
    ("active_defrag_key_hits", "redis_defrag_key_hits"),
    ("active_defrag_key_misses", "redis_defrag_key_misses"),
    ("active_defrag_misses", "redis_defrag_misses"),
    ("allocator_active", "redis_allocator_active_bytes"),
    ("allocator_allocated", "redis_allocator_allocated_bytes"),
    ("allocator_resident", "redis_allocator_resident_bytes"),
    ("aof_base_size", "redis_aof_base_size_bytes"),
    (
        "aof_current_rewrite_time_sec",
        "redis_aof_current_rewrite_duration_sec",
    ),
    ("aof_current_size", "redis_aof_current_size_bytes"),
    ("aof_last_cow_size", "redis_aof_last_cow_size_bytes"),
    ("aof_last_rewrite_time_sec", "redis_aof_last_rewrite_duration_sec"),
    (
        "client_recent_max_input_buffer",
        "redis_client_recent_max_input_buffer_bytes",
    ),
    (
        "client_recent_max_output_buffer",
        "redis_client_recent_max_output_buffer_bytes",
    ),
    (
        "cluster_stats_messages_received",
        "redis_cluster_messages_received_total",
    ),
    ("cluster_stats_messages_sent", "redis_cluster_messages_sent_total"),
    ("current_cow_peak", "holdfast_snapshot_buffer_peak_bytes"),
    ("current_cow_size", "holdfast_snapshot_buffer_bytes"),
    ("current_fork_perc", "holdfast_snapshot_progress_percent"),
    ("current_save_keys_processed", "holdfast_snapshot_keys_written"),
    ("current_save_keys_total", "holdfast_snapshot_keys"),
    ("evicted_clients", "redis_evicted_clients_total"),
    ("evicted_keys", "redis_evicted_keys_total"),
    ("expired_keys", "redis_expired_keys_total"),
    ("expired_subkeys", "redis_expired_subkeys_total"),
    (
        "expired_time_cap_reached_count",
        "redis_expired_time_cap_reached_total",
    ),
    ("keyspace_hits", "redis_keyspace_hits_total"),
    ("keyspace_misses", "redis_keyspace_misses_total"),
    ("latest_fork_usec", "redis_latest_fork_seconds"),
    ("loading", "redis_loading_dump_file"),
    ("master_link_status", "redis_master_link_up"),
    ("maxclients", "redis_max_clients"),
    ("maxmemory", "redis_memory_max_bytes"),
    (
        "mem_not_counted_for_evict",
        "redis_mem_not_counted_for_eviction_bytes",
    ),
    ("mem_replication_backlog", "redis_mem_replication_backlog_bytes"),
    (
        "mem_total_replication_buffers",
        "redis_mem_total_replication_buffers_bytes",
    ),
    ("migrate_cached_sockets", "redis_migrate_cached_sockets_total"),
    (
        "rdb_current_bgsave_time_sec",
        "redis_rdb_current_bgsave_duration_sec",
    ),
    ("rdb_last_bgsave_time_sec", "redis_rdb_last_bgsave_duration_sec"),
    ("rdb_last_cow_size", "redis_rdb_last_cow_size_bytes"),
    ("rdb_last_save_time", "redis_rdb_last_save_timestamp_seconds"),
    ("rdb_saves", "redis_rdb_saves_total"),
    ("rejected_connections", "redis_rejected_connections_total"),
    ("repl_backlog_active", "redis_repl_backlog_is_active"),
    ("repl_backlog_histlen", "redis_repl_backlog_history_bytes"),
    ("repl_backlog_size", "redis_replication_backlog_bytes"),
    ("sync_full", "redis_replica_resyncs_full"),
    ("sync_partial_err", "redis_replica_partial_resync_denied"),
    ("sync_partial_ok", "redis_replica_partial_resync_accepted"),
    ("total_commands_processed", "redis_commands_processed_total"),
    ("total_connections_received", "redis_connections_received_total"),
    ("total_net_input_bytes", "redis_net_input_bytes_total"),
    ("total_net_output_bytes", "redis_net_output_bytes_total"),
    ("total_net_repl_input_bytes", "redis_net_repl_input_bytes_total"),
    ("total_net_repl_output_bytes", "redis_net_repl_output_bytes_total"),
    ("total_system_memory", "redis_total_system_memory_bytes"),
    ("used_cpu_sys", "redis_cpu_sys_seconds_total"),
    ("used_cpu_sys_children", "redis_cpu_sys_children_seconds_total"),
    ("used_cpu_user", "redis_cpu_user_seconds_total"),
    ("used_cpu_user_children", "redis_cpu_user_children_seconds_total"),
    ("used_memory", "redis_memory_used_bytes"),
    ("used_memory_dataset", "redis_memory_used_dataset_bytes"),
    ("used_memory_lua", "redis_memory_used_lua_bytes"),
    ("used_memory_overhead", "redis_memory_used_overhead_bytes"),
    ("used_memory_peak", "redis_memory_used_peak_bytes"),
    ("used_memory_rss", "redis_memory_used_rss_bytes"),
    ("used_memory_scripts", "redis_memory_used_scripts_bytes"),
    ("used_memory_startup", "redis_memory_used_startup_bytes"),
];
