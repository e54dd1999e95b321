use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_config::Invocation;
use holdfast_engine::worker::Worker;

use super::row::{InfoUnit, InfoValue, counter, fixed2, gauge};
use super::*;
use crate::server::Server;

/// The fields of Redis 7.0.15 and 7.2, by section, without those that Holdfast does not measure.
const REDIS: &[(&str, &str)] = &[
    (
        "Server",
        "redis_version redis_git_sha1 redis_git_dirty redis_build_id redis_mode os arch_bits monotonic_clock multiplexing_api atomicvar_api gcc_version process_id process_supervised run_id tcp_port server_time_usec uptime_in_seconds uptime_in_days hz configured_hz lru_clock executable config_file io_threads_active",
    ),
    (
        "Clients",
        "connected_clients cluster_connections maxclients client_recent_max_input_buffer client_recent_max_output_buffer blocked_clients tracking_clients pubsub_clients watching_clients clients_in_timeout_table total_watched_keys total_blocking_keys total_blocking_keys_on_nokey",
    ),
    (
        "Memory",
        "used_memory used_memory_human used_memory_rss used_memory_rss_human used_memory_peak used_memory_peak_human used_memory_peak_perc used_memory_overhead used_memory_startup used_memory_dataset used_memory_dataset_perc allocator_allocated allocator_active allocator_resident total_system_memory total_system_memory_human used_memory_lua used_memory_vm_eval used_memory_lua_human used_memory_scripts_eval number_of_cached_scripts number_of_functions number_of_libraries used_memory_vm_functions used_memory_vm_total used_memory_vm_total_human used_memory_functions used_memory_scripts used_memory_scripts_human maxmemory maxmemory_human maxmemory_policy allocator_frag_ratio allocator_frag_bytes allocator_rss_ratio allocator_rss_bytes rss_overhead_ratio rss_overhead_bytes mem_fragmentation_ratio mem_fragmentation_bytes mem_not_counted_for_evict mem_replication_backlog mem_total_replication_buffers mem_clients_slaves mem_clients_normal mem_cluster_links mem_aof_buffer mem_allocator active_defrag_running lazyfree_pending_objects lazyfreed_objects",
    ),
    (
        "Persistence",
        "loading async_loading current_cow_peak current_cow_size current_cow_size_age current_fork_perc current_save_keys_processed current_save_keys_total rdb_changes_since_last_save rdb_bgsave_in_progress rdb_last_save_time rdb_last_bgsave_status rdb_last_bgsave_time_sec rdb_current_bgsave_time_sec rdb_saves rdb_last_cow_size rdb_last_load_keys_expired rdb_last_load_keys_loaded aof_enabled aof_rewrite_in_progress aof_rewrite_scheduled aof_last_rewrite_time_sec aof_current_rewrite_time_sec aof_last_bgrewrite_status aof_rewrites aof_rewrites_consecutive_failures aof_last_write_status aof_last_cow_size module_fork_in_progress module_fork_last_cow_size",
    ),
    (
        "Stats",
        "total_connections_received total_commands_processed instantaneous_ops_per_sec total_net_input_bytes total_net_output_bytes total_net_repl_input_bytes total_net_repl_output_bytes instantaneous_input_kbps instantaneous_output_kbps instantaneous_input_repl_kbps instantaneous_output_repl_kbps rejected_connections sync_full sync_partial_ok sync_partial_err expired_keys expired_time_cap_reached_count expire_cycle_cpu_milliseconds evicted_keys evicted_clients total_eviction_exceeded_time current_eviction_exceeded_time keyspace_hits keyspace_misses pubsub_channels pubsub_patterns pubsubshard_channels latest_fork_usec total_forks migrate_cached_sockets slave_expires_tracked_keys active_defrag_hits active_defrag_misses active_defrag_key_hits active_defrag_key_misses total_active_defrag_time current_active_defrag_time tracking_total_keys tracking_total_items tracking_total_prefixes unexpected_error_replies total_error_replies total_reads_processed total_writes_processed io_threaded_reads_processed io_threaded_writes_processed reply_buffer_shrinks reply_buffer_expands eventloop_cycles eventloop_duration_sum eventloop_duration_cmd_sum instantaneous_eventloop_cycles_per_sec instantaneous_eventloop_duration_usec acl_access_denied_auth acl_access_denied_cmd acl_access_denied_key acl_access_denied_channel",
    ),
    (
        "Replication",
        "role connected_slaves master_failover_state master_replid master_replid2 master_repl_offset second_repl_offset repl_backlog_active repl_backlog_size repl_backlog_first_byte_offset repl_backlog_histlen",
    ),
    (
        "CPU",
        "used_cpu_sys used_cpu_user used_cpu_sys_children used_cpu_user_children used_cpu_sys_main_thread used_cpu_user_main_thread",
    ),
    ("Cluster", "cluster_enabled"),
];

fn field_names(section: &str) -> Vec<String> {
    fields(section)
        .into_iter()
        .map(|row| row.name.into_owned())
        .collect()
}

/// Returns the fields that a new server reports in an INFO section. Skips grouped lines such as `db0:keys=1,expires=0`.
fn fields(section: &str) -> Vec<row::InfoRow> {
    let Ok(Invocation::Run { config }) = crate::parse_command_line(&[], &mut std::io::empty()) else {
        panic!("the command line starts no server");
    };
    let (server, _garbage) = Server::new(*config, 1, holdfast_persistence::DiskOptions::default());
    let snapshot = Snapshot::take(&server, &mut Worker::new(Arc::clone(&server.engine), 0), None);
    sections(&snapshot, &[section.as_bytes()])
        .flat_map(|(_, lines)| lines)
        .filter_map(|line| match line {
            InfoLine::Single(row) => Some(row),
            InfoLine::Group { .. } => None,
        })
        .collect()
}

#[test]
fn lines_print_in_the_format_of_redis() {
    let mut lines = InfoLines::default();
    lines.extend([
        counter("a", InfoUnit::Number, u64::MAX).help(""),
        gauge("b", InfoUnit::Percent, InfoValue::Percentage(12.5)).help(""),
    ]);
    let rows = vec![
        gauge("c", InfoUnit::Flag, true).help(""),
        gauge("d", InfoUnit::Ratio, fixed2(-1.0)).help(""),
        row::text("e", "up").help(""),
    ];
    lines.group("db", "3", rows);
    lines.group(
        "errorstat_",
        b"\xff:#",
        vec![counter("count", InfoUnit::Number, 1).help("")],
    );
    let mut printed = Vec::new();
    lines.0.iter().for_each(|line| line.write(&mut printed));
    assert_eq!(
        printed,
        b"a:18446744073709551615\r\nb:12.50%\r\ndb3:c=1,d=-1.00,e=up\r\nerrorstat_\xff__:count=1\r\n"
    );
}

#[test]
fn names_are_unique() {
    let mut seen = BTreeSet::new();
    for name in field_names("everything") {
        // The field name `module` may repeat, because there is one such line per module, as in Redis.
        assert!(
            seen.insert(name.clone()) || name == "module",
            "{name} stands twice"
        );
    }
}

#[test]
fn every_field_of_redis_is_in_its_section() {
    for (title, names) in REDIS {
        let ours = BTreeSet::from_iter(field_names(title));
        for name in names.split_whitespace() {
            assert!(ours.contains(name), "{title}: {name} is missing");
        }
    }
}

#[test]
fn sections_are_chosen_by_name() {
    let chosen = |wanted: &[&[u8]]| -> Vec<&str> {
        SECTIONS
            .iter()
            .filter(|s| is_wanted(s, wanted))
            .map(|s| s.title)
            .collect()
    };
    assert_eq!(chosen(&[b"cpu", b"SERVER", b"nothing"]), ["Server", "CPU"]);
    assert_eq!(chosen(&[b"everything"]).len(), SECTIONS.len());
    assert_eq!(chosen(&[]), chosen(&[b"default"]));
    assert!(!chosen(&[]).contains(&"Commandstats"));
    assert!(chosen(&[b"default", b"commandstats"]).contains(&"Commandstats"));
}

#[test]
fn the_documentation_lists_exactly_the_constant_fields() {
    let page = include_str!("../../../../docs/reference/compatibility.md");
    let (_, section) = page.split_once("### Constant fields").unwrap();
    let rows = section.lines().take_while(|line| !line.starts_with('#'));
    let names = rows.filter_map(|line| line.strip_prefix("| `")?.split(" | ").next());
    let listed: BTreeSet<_> = names
        .flat_map(|names| names.split(['`', ',', ' ']))
        .filter(|name| !name.is_empty())
        .collect();
    let fields = fields("everything");
    let constant = fields
        .iter()
        .filter(|row| row.is_constant())
        .map(|row| &*row.name);
    assert_eq!(listed, constant.collect());
}
