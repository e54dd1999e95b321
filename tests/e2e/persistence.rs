//! Tests snapshots, the append-only file and backups, also with crashes and failing disks.

mod aof;
mod aof_backup;
mod aof_disk_faults;
mod aof_on_replica;
mod aof_round_trips;
pub(crate) mod backup;
mod check_tools;
mod compression;
mod crashes;
mod current_servers;
mod damaged_files;
mod durability;
mod extreme_values;
mod log_readers;
mod lost_writes;
mod module_data;
mod newer_types;
mod rdb_round_trips;
mod rdb_versions;
mod released;
mod save_commands;
mod snapshot_disk_faults;
mod snapshot_files;
mod snapshots_under_load;
