# Tests the rules that join several metrics. Run `promtool test rules alerts-test.yml`.
rule_files: [alerts.yml]
evaluation_interval: 4m
tests:
  - interval: 1m
    input_series:
      # Server a is a primary with three problems.
      - { series: 'redis_instance_info{instance="a", maxmemory_policy="noeviction"}', values: 1+0x9 }
      - { series: 'redis_memory_used_dataset_bytes{instance="a"}', values: 95+0x9 }
      - { series: 'redis_memory_max_bytes{instance="a"}', values: 100+0x9 }
      - { series: 'redis_cluster_in_sync_replicas{instance="a"}', values: 0+0x9 }
      - { series: 'redis_master_repl_offset{instance="a"}', values: 99000000+0x9 }
      - { series: 'redis_connected_slave_offset_bytes{instance="a", slave_state="online"}', values: 1+0x9 }
      # Server b is a replica without a memory limit. It must raise no alert.
      - { series: 'redis_instance_info{instance="b", maxmemory_policy="noeviction"}', values: 1+0x9 }
      - { series: 'redis_memory_used_dataset_bytes{instance="b"}', values: 95+0x9 }
      - { series: 'redis_memory_max_bytes{instance="b"}', values: 0+0x9 }
      - { series: 'redis_cluster_in_sync_replicas{instance="b"}', values: 0+0x9 }
      - { series: 'redis_slave_info{instance="b"}', values: 1+0x9 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{alertname="HoldfastMemoryAlmostFull", instance="a"}', value: 1 }
          - { labels: '{alertname="HoldfastNoInSyncReplica", instance="a"}', value: 1 }
          - { labels: '{alertname="HoldfastReplicaLagging", instance="a"}', value: 1 }
  - interval: 5m
    input_series:
      # Job a had one backup, then restarted, and now has four problems.
      - { series: 'holdfast_backup_last_success_time_seconds{job="a"}', values: 1 0+0x330 }
      - { series: 'holdfast_backup_last_status{job="a"}', values: 1 0+0x330 }
      - { series: 'holdfast_restore_incomplete{job="a"}', values: 1+0x330 }
      - { series: 'holdfast_backup_log_status{job="a"}', values: 1 0+0x330 }
      # In job b, another node has taken over the backups. Job c takes none. They must raise no alert.
      - { series: 'holdfast_backup_last_success_time_seconds{job="b", instance="old"}', values: 1+0x330 }
      - { series: 'holdfast_backup_last_success_time_seconds{job="b", instance="new"}', values: 1+300x330 }
      - { series: 'holdfast_backup_last_success_time_seconds{job="c"}', values: 0+0x330 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 27h
        exp_samples:
          - { labels: '{alertname="HoldfastBackupFailed", job="a"}', value: 1 }
          - { labels: '{alertname="HoldfastBackupStale", job="a"}', value: 1 }
          - { labels: '{alertname="HoldfastLogArchiveFailing", job="a"}', value: 1 }
          - { labels: '{alertname="HoldfastRestoreIncomplete", job="a"}', value: 1 }
  - interval: 1m
    input_series:
      # Node a fails three requests. Node b failed some long ago, and must raise no alert.
      - { series: 'holdfast_forwarded_requests_failed_total{instance="a"}', values: 0+0x4 3+0x4 }
      - { series: 'holdfast_forwarded_requests_failed_total{instance="b"}', values: 7+0x9 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{alertname="HoldfastForwardingFailed", instance="a"}', value: 1 }

  - interval: 1m
    input_series:
      # Node a has a full disk that also fails. Node b has no tier-dir, and must raise no alert.
      - { series: 'holdfast_tier_can_make_room{instance="a"}', values: 0+0x12 }
      - { series: 'holdfast_tier_max_bytes{instance="a"}', values: 100+0x12 }
      - { series: 'holdfast_tier_live_bytes{instance="a"}', values: 90+0x12 }
      - { series: 'holdfast_tier_read_errors_total{instance="a"}', values: 0+1x12 }
      - { series: 'holdfast_tier_read_timeouts_total{instance="a"}', values: 0+0x12 }
      - { series: 'holdfast_tier_can_make_room{instance="b"}', values: 0+0x12 }
      - { series: 'holdfast_tier_max_bytes{instance="b"}', values: 0+0x12 }
      - { series: 'holdfast_tier_live_bytes{instance="b"}', values: 0+0x12 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="HoldfastTierHasNoRoom", instance="a"}', value: 1 }
          - { labels: '{alertname="HoldfastTierNearlyFull", instance="a"}', value: 1 }
          - { labels: '{alertname="HoldfastTierReadFailed", instance="a"}', value: 1 }
