# Tests the rules that join several metrics. Run `promtool test rules alerts-test.yml`.
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      # Server a is a primary with three problems.
      - { series: 'redis_instance_info{instance="a", maxmemory_policy="noeviction"}', values: 1+0x9 }
      - { series: 'redis_memory_used_bytes{instance="a"}', values: 95+0x9 }
      - { series: 'redis_memory_max_bytes{instance="a"}', values: 100+0x9 }
      - { series: 'redis_cluster_in_sync_replicas{instance="a"}', values: 0+0x9 }
      - { series: 'redis_master_repl_offset{instance="a"}', values: 99000000+0x9 }
      - { series: 'redis_connected_slave_offset_bytes{instance="a", slave_state="online"}', values: 1+0x9 }
      # Server b is a replica without a memory limit. It must raise no alert.
      - { series: 'redis_instance_info{instance="b", maxmemory_policy="noeviction"}', values: 1+0x9 }
      - { series: 'redis_memory_used_bytes{instance="b"}', values: 95+0x9 }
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
