# Alert rules for Holdfast. See docs/operations/monitoring.md.
groups:
  - name: holdfast
    rules:
      - alert: HoldfastDown
        expr: up{job=~".*holdfast.*"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Prometheus cannot scrape the server. Check the process and the scrape error.

      - alert: HoldfastAofWriteFailed
        expr: redis_aof_last_write_status == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The append-only file cannot be written, so writes are refused. Check the disk.

      - alert: HoldfastSaveFailed
        expr: redis_rdb_last_bgsave_status == 0 or redis_aof_last_bgrewrite_status == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: The last snapshot or AOF rewrite failed. Check the disk and the log.

      - alert: HoldfastBackupFailed
        expr: holdfast_backup_last_status == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The last backup that this node started has failed. See HF.BACKUP STATUS and the log.

      # Only the node that started a backup reports its time, and a restart resets that time to 0.
      - alert: HoldfastBackupStale
        expr: time() - max by (job) (max_over_time(holdfast_backup_last_success_time_seconds[7d]) > 0) > 26 * 3600
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: The newest backup is more than 26 hours old. Check backup-interval and HF.BACKUP STATUS.

      - alert: HoldfastLogArchiveFailing
        expr: holdfast_backup_log_status == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Recent writes cannot be restored from the log archive. Check the backup store and the log.

      - alert: HoldfastRestoreIncomplete
        expr: holdfast_restore_incomplete == 1
        for: 15m
        labels:
          severity: critical
        annotations:
          summary: The data is incomplete. If 'holdfast restore' is no longer running, run it again.

      - alert: HoldfastMemoryAlmostFull
        expr: redis_memory_used_dataset_bytes / (redis_memory_max_bytes > 0) > 0.9
          and on (job, instance) redis_instance_info{maxmemory_policy="noeviction"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Memory use is above 90% of maxmemory. Writes will be refused at the limit.

      - alert: HoldfastTooManyClients
        expr: redis_connected_clients / redis_config_maxclients > 0.9
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Over 90% of maxclients is in use. Look for leaked connections in CLIENT LIST.

      - alert: HoldfastSlowCommands
        expr: histogram_quantile(0.99,
          sum by (job, instance, le) (rate(holdfast_command_duration_seconds_bucket[5m]))) > 0.01
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Over 1% of commands take longer than 10 ms. See SLOWLOG GET.

      - alert: HoldfastScriptBusy
        expr: holdfast_script_busy == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: A script is blocking clients. Stop it with SCRIPT KILL or FUNCTION KILL.

      - alert: HoldfastReplicaDisconnected
        expr: redis_master_link_up == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The replica is not connected to its primary. Check the log of both servers.

      - alert: HoldfastReplicaLagging
        expr: redis_master_repl_offset - on (job, instance) group_right
          redis_connected_slave_offset_bytes{slave_state="online"} > 64e6
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A replica is more than 64 MB behind. Check its CPU, disk and network.

      - alert: HoldfastClusterDown
        expr: redis_cluster_state == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The cluster is down. CLUSTER INFO shows the reason.

      - alert: HoldfastTierHasNoRoom
        expr: holdfast_tier_can_make_room == 0 and holdfast_tier_max_bytes > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: No more values can move to disk, so writes are refused or keys are evicted. See INFO tier and the log.

      - alert: HoldfastTierNearlyFull
        expr: holdfast_tier_live_bytes > 0.7 * holdfast_tier_max_bytes
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The values on disk take over 70 % of tier-max-size. Raise it, or delete keys.

      - alert: HoldfastTierReadFailed
        expr: increase(holdfast_tier_read_errors_total[10m]) + increase(holdfast_tier_read_timeouts_total[10m]) > 0
        labels:
          severity: critical
        annotations:
          summary: Values could not be read from tier-dir. Check the disk, and fail over if the log reports damage.

      - alert: HoldfastForwardingFailed
        expr: increase(holdfast_forwarded_requests_failed_total[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: Requests on the standalone port failed, because this node could not reach their primary. See CLUSTER INFO.

      - alert: HoldfastNoRaftLeader
        expr: holdfast_raft_has_leader == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: This node knows no Raft leader. Check that it can reach a majority of the voters.

      - alert: HoldfastRaftWriteFailed
        expr: redis_cluster_raft_last_write_status == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The Raft log cannot be written. Check the disk.

      - alert: HoldfastNoInSyncReplica
        expr: redis_cluster_in_sync_replicas == 0 unless on (job, instance) redis_slave_info
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The primary has no in-sync replica, so a failover may lose writes.
