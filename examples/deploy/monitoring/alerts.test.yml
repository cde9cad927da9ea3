# Unit tests for alerts.yml. Each check lists all alerts that are firing at that time.

rule_files: [alerts.yml]
evaluation_interval: 30s

tests:
  - name: A restart of under a minute is quiet, and a longer outage is not
    interval: 1m
    input_series:
      - series: 'up{job="duractor", instance="a"}'
        values: 1 0 1 1 0+0x16
      - series: 'up{job="duractor", instance="b"}'
        values: 1+0x20
    promql_expr_test:
      - expr: sum without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: sum without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="DuractorNodeDown", instance="a"}', value: 1}

  - name: A missing job is noticed
    interval: 1m
    input_series:
      - series: 'up{job="other", instance="a"}'
        values: 0+0x20
    promql_expr_test:
      - expr: sum without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="DuractorNoMetrics"}', value: 1}

  # The tests of outages count the evaluations at which each critical alert fired, to detect gaps.
  - name: The third of three nodes dies, and all return
    interval: 1m
    input_series:
      - {series: 'up{job="duractor", instance="a"}', values: 1+0x9 0+0x49 1+0x9}
      - {series: 'up{job="duractor", instance="b"}', values: 1 1 0+0x57 1+0x9}
      - {series: 'up{job="duractor", instance="c"}', values: 1 1 0+0x57 1+0x9}
      - {series: 'duractor_ready{job="duractor", instance="a"}', values: 1 1 0+0x7 stale _x49 0 1+0x8}
      - {series: 'duractor_raft_voters{job="duractor", instance="a", shard="0"}', values: 3+0x9 stale}
      - {series: 'duractor_raft_voters_down{job="duractor", instance="a", shard="0"}', values: 0 0 2+0x7 stale}
    promql_expr_test:
      - expr: &critical max by (alertname, job) (count_over_time(ALERTS{alertstate="firing", severity="critical"}[1d]))
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="DuractorClusterDown", job="duractor"}', value: 14}
          - {labels: '{alertname="DuractorQuorumLost", job="duractor"}', value: 14}
      - expr: *critical
        eval_time: 59m
        exp_samples:
          - {labels: '{alertname="DuractorClusterDown", job="duractor"}', value: 114}
          - {labels: '{alertname="DuractorQuorumLost", job="duractor"}', value: 15}

  - name: All nodes run without a quorum, without their database, or as they start
    interval: 1m
    input_series:
      - {series: 'up{job="duractor", instance="a"}', values: 1+0x20}
      - {series: 'up{job="duractor", instance="b"}', values: 1+0x20}
      - {series: 'duractor_ready{job="duractor", instance="a"}', values: 1 1 0+0x9 1+0x8}
      - {series: 'duractor_ready{job="duractor", instance="b"}', values: 1 1 0+0x9 1+0x8}
    promql_expr_test:
      - expr: *critical
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="DuractorClusterDown", job="duractor"}', value: 19}

  - name: All nodes have failed, and report to the application's own recorder
    interval: 1m
    input_series:
      - {series: 'up{job="duractor", instance="a"}', values: 1+0x20}
      - {series: 'up{job="duractor", instance="b"}', values: 1+0x20}
      - {series: 'duractor_node_failed{job="duractor", instance="a"}', values: 0 0 1+0x18}
      - {series: 'duractor_node_failed{job="duractor", instance="b"}', values: 0 0 1+0x18}
    promql_expr_test:
      - expr: *critical
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="DuractorClusterDown", job="duractor"}', value: 36}
          - {labels: '{alertname="DuractorNodeFailed", job="duractor"}', value: 37}

  - name: A standalone node dies, and then crashes at each start
    interval: 1m
    input_series:
      - {series: 'up{job="duractor", instance="a"}', values: 1 1 0+0x9 1 0 1 0 1 0 1 0 1}
      - {series: 'duractor_ready{job="duractor", instance="a"}', values: 1 1 stale _x9 0 stale 0 stale 0 stale 0 stale 0}
    promql_expr_test:
      - expr: *critical
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="DuractorClusterDown", job="duractor"}', value: 36}

  - name: All targets vanish from service discovery
    interval: 1m
    input_series:
      - {series: 'up{job="duractor", instance="a"}', values: 1 1 stale}
      - {series: 'up{job="duractor", instance="b"}', values: 1 1 stale}
    promql_expr_test:
      - expr: *critical
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="DuractorClusterDown", job="duractor"}', value: 36}
          - {labels: '{alertname="DuractorNoMetrics"}', value: 27}

  - name: Of three clusters, one dies and one vanishes
    interval: 1m
    input_series:
      - {series: 'up{job="duractor", instance="a"}', values: 1+0x180}
      - {series: 'duractor_ready{job="duractor", instance="a"}', values: 1+0x180}
      - {series: 'up{job="duractor-dead", instance="b"}', values: 1 1 0+0x178}
      - {series: 'up{job="duractor-gone", instance="c"}', values: 1 1 stale}
    promql_expr_test:
      - expr: *critical
        eval_time: 3h
        exp_samples:
          - {labels: '{alertname="DuractorClusterDown", job="duractor-dead"}', value: 356}
          - {labels: '{alertname="DuractorClusterDown", job="duractor-gone"}', value: 356}

  - name: The third replica of a shard dies while other nodes serve
    interval: 1m
    input_series:
      - {series: 'up{job="duractor", instance="a"}', values: 1+0x20}
      - {series: 'duractor_raft_shards{job="duractor", instance="a"}', values: 2+0x20}
      - {series: 'duractor_raft_leaderless{job="duractor", instance="a", shard="0"}', values: 0+0x14 stale}
      - {series: 'duractor_raft_leaderless{job="duractor", instance="b", shard="1"}', values: 0 0 1+0x7 stale}
    promql_expr_test:
      - expr: *critical
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="DuractorShardWithoutLeader", job="duractor"}', value: 36}

  - name: Nodes of an earlier release on PostgreSQL report shards but no leaders
    interval: 1m
    input_series:
      - {series: 'up{job="duractor", instance="a"}', values: 1+0x20}
      - {series: 'duractor_raft_shards{job="duractor", instance="a"}', values: 2+0x20}
      - {series: 'duractor_log_bytes{job="duractor", instance="a"}', values: 0+0x20}
    promql_expr_test:
      - expr: *critical
        eval_time: 20m
        exp_samples: []

  - name: A rolling restart and the removal of a node are not outages
    interval: 1m
    input_series:
      - {series: 'up{job="duractor", instance="a"}', values: 1 0 1+0x18}
      - {series: 'duractor_ready{job="duractor", instance="a"}', values: 1 stale 0 1+0x17}
      - {series: 'up{job="duractor", instance="b"}', values: 1 1 1 0 1+0x16}
      - {series: 'duractor_ready{job="duractor", instance="b"}', values: 1 1 1 stale 0 1+0x15}
      - {series: 'up{job="duractor", instance="c"}', values: 1+0x4 stale 1 1 0 0 stale}
      - {series: 'duractor_ready{job="duractor", instance="c"}', values: 1+0x4 stale 0 1 stale}
      - {series: 'duractor_raft_shards{job="duractor", instance="a"}', values: 1 stale _ 1+0x17}
      - {series: 'duractor_raft_leaderless{job="duractor", instance="a", shard="0"}', values: 0 stale _ 0+0x17}
    promql_expr_test:
      - expr: *critical
        eval_time: 20m
        exp_samples: []

  - name: A quick restart of a standalone node is not an outage
    interval: 30s
    input_series:
      - {series: 'up{job="duractor", instance="a"}', values: 1 1 0 1+0x20}
    promql_expr_test:
      - expr: *critical
        eval_time: 10m
        exp_samples: []

  - name: A disk hangs while every node is reachable
    interval: 1m
    input_series:
      - series: 'up{job="duractor", instance="a"}'
        values: 1+0x40
      - series: 'duractor_build_info{job="duractor", instance="a"}'
        values: 1+0x40
      - series: 'duractor_build_info{job="duractor", instance="b"}'
        values: 1+0x40
      - series: 'duractor_disk_used_bytes{job="duractor", instance="b"}'
        values: 1+0x40
      - series: 'duractor_problems{job="duractor", instance="b"}'
        values: 1+0x40
      - series: 'duractor_failures_survived{job="duractor", instance="a"}'
        values: 0+0x40
      - series: 'duractor_peer_down{job="duractor", instance="a", peer="2.1"}'
        values: 0+0x40
      - series: 'duractor_peer_down{job="duractor", instance="a", peer="3.1"}'
        values: 0+0x40
      - series: 'duractor_failures_survived{job="duractor-pair", instance="c"}'
        values: 0+0x40
      - series: 'duractor_peer_down{job="duractor-pair", instance="c", peer="2.1"}'
        values: 0+0x40
    promql_expr_test:
      - expr: sum without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 35m
        exp_samples:
          - {labels: '{alertname="DuractorDiskNotResponding", instance="a"}', value: 1}
          - {labels: '{alertname="DuractorNodeHasProblems", instance="b"}', value: 1}
          - {labels: '{alertname="DuractorNoFailureSurvived"}', value: 1}

  - name: Two of three nodes are down
    interval: 1m
    input_series:
      - series: 'up{job="duractor", instance="a"}'
        values: 1+0x20
      - series: 'duractor_raft_voters{job="duractor", instance="a", shard="0"}'
        values: 3+0x20
      - series: 'duractor_raft_voters_down{job="duractor", instance="a", shard="0"}'
        values: 2+0x20
      - series: 'duractor_raft_leaderless{job="duractor", instance="a", shard="0"}'
        values: 1+0x20
      - series: 'duractor_raft_state{job="duractor", instance="a", shard="0", state="leader"}'
        values: 0+0x20
      - series: 'duractor_peer_down{job="duractor", instance="a", peer="2.1"}'
        values: 1+0x20
      - series: 'duractor_replication_lag_seconds{job="duractor", instance="a", shard="0", peer="2.1"}'
        values: 100+0x20
    promql_expr_test:
      - expr: sum without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="DuractorPeerUnreachable", peer="2.1"}', value: 1}
          - {labels: '{alertname="DuractorQuorumLost"}', value: 1}
          - {labels: '{alertname="DuractorShardWithoutLeader"}', value: 1}

  - name: An isolated node does not make the shard unavailable
    interval: 1m
    input_series:
      - series: 'up{job="duractor", instance="a"}'
        values: 1+0x20
      - series: 'duractor_raft_voters{job="duractor", instance="a", shard="0"}'
        values: 3+0x20
      - series: 'duractor_raft_voters_down{job="duractor", instance="a", shard="0"}'
        values: 2+0x20
      - series: 'duractor_raft_leaderless{job="duractor", instance="a", shard="0"}'
        values: 1+0x20
      - series: 'duractor_raft_state{job="duractor", instance="a", shard="0", state="leader"}'
        values: 1+0x20
      - series: 'duractor_raft_voters{job="duractor", instance="b", shard="0"}'
        values: 3+0x20
      - series: 'duractor_raft_voters_down{job="duractor", instance="b", shard="0"}'
        values: 1+0x20
      - series: 'duractor_raft_leaderless{job="duractor", instance="b", shard="0"}'
        values: 0+0x20
      - series: 'duractor_raft_state{job="duractor", instance="b", shard="0", state="leader"}'
        values: 1+0x20
    promql_expr_test:
      - expr: sum without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []

  - name: Failures of one node
    interval: 1m
    input_series:
      - series: 'up{job="duractor", instance="a"}'
        values: 1+0x20
      - series: 'up{job="duractor", instance="b"}'
        values: 1+0x20
      - series: 'duractor_node_failed{job="duractor", instance="a"}'
        values: 1+0x20
      - series: 'duractor_node_failed{job="duractor", instance="b"}'
        values: 0+0x20
      - series: 'duractor_raft_replicas_failed{job="duractor", instance="a"}'
        values: 1+0x20
      - series: 'duractor_raft_replicas_failed{job="duractor", instance="b"}'
        values: 0+0x20
      - series: 'duractor_disk_full{job="duractor", instance="a"}'
        values: 1+0x20
      - series: 'duractor_disk_full{job="duractor", instance="b"}'
        values: 0+0x20
      - series: 'duractor_scrub_damage_unrepaired{job="duractor", instance="a"}'
        values: 1+0x20
      - series: 'duractor_scrub_damage_unrepaired{job="duractor", instance="b"}'
        values: 0+0x20
      - series: 'duractor_ready{job="duractor", instance="a"}'
        values: 0+0x20
      - series: 'duractor_ready{job="duractor", instance="b"}'
        values: 1+0x20
    promql_expr_test:
      - expr: sum without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="DuractorNodeFailed", instance="a"}', value: 1}
          - {labels: '{alertname="DuractorDiskFull", instance="a"}', value: 1}
      - expr: sum without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="DuractorNodeFailed", instance="a"}', value: 1}
          - {labels: '{alertname="DuractorDiskFull", instance="a"}', value: 1}
          - {labels: '{alertname="DuractorReplicaFailed", instance="a"}', value: 1}
          - {labels: '{alertname="DuractorDamageUnrepaired", instance="a"}', value: 1}
          - {labels: '{alertname="DuractorNodeNotReady", instance="a"}', value: 1}

  - name: Encryption
    interval: 1m
    input_series:
      - series: 'up{job="duractor", instance="a"}'
        values: 1+0x400
      - series: 'duractor_encryption_key_problems{job="duractor", instance="a"}'
        values: 1+0x400
      - series: 'duractor_encryption_pending_bytes{job="duractor", instance="a"}'
        values: 0+0x400
      - series: 'duractor_encryption_pending_bytes{job="duractor", instance="c"}'
        values: 4096+0x400
      - series: 'duractor_encryption_enabled{job="duractor", instance="a"}'
        values: 1+0x400
      - series: 'duractor_encryption_enabled{job="duractor", instance="b"}'
        values: 0+0x400
      - series: 'duractor_encryption_enabled{job="other", instance="d"}'
        values: 0+0x400
    promql_expr_test:
      - expr: sum without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 361m
        exp_samples:
          - {labels: '{alertname="DuractorEncryptionKeyProblem", instance="a"}', value: 1}
          - {labels: '{alertname="DuractorEncryptionIncomplete", instance="b"}', value: 1}
          - {labels: '{alertname="DuractorEncryptionIncomplete", instance="c"}', value: 1}

  - name: Unstable replication
    interval: 1m
    input_series:
      - series: 'up{job="duractor", instance="a"}'
        values: 1+0x20
      - series: 'duractor_replication_lag_seconds{job="duractor", instance="a", shard="0", peer="2.1"}'
        values: 31+0x20
      - series: 'duractor_replication_lag_seconds{job="duractor", instance="a", shard="0", peer="3.1"}'
        values: 29+0x20
      - series: 'duractor_raft_leader_changes_total{job="duractor", instance="a", shard="0"}'
        values: 0+1x20
    promql_expr_test:
      - expr: sum without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="DuractorReplicationLag", peer="2.1"}', value: 1}
      - expr: sum without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="DuractorReplicationLag", peer="2.1"}', value: 1}
          - {labels: '{alertname="DuractorFrequentLeaderChanges"}', value: 1}

  - name: Slow and nearly full disks
    interval: 1m
    input_series:
      - series: 'up{job="duractor", instance="a"}'
        values: 1+0x20
      - series: 'duractor_disk_available_bytes{job="duractor", instance="a"}'
        values: 14+0x20
      - series: 'duractor_disk_size_bytes{job="duractor", instance="a"}'
        values: 100+0x20
      - series: 'duractor_fsync_duration_seconds_bucket{job="duractor", instance="a", le="0.25"}'
        values: 0+95x20
      - series: 'duractor_fsync_duration_seconds_bucket{job="duractor", instance="a", le="0.5"}'
        values: 0+100x20
      - series: 'duractor_fsync_duration_seconds_bucket{job="duractor", instance="a", le="+Inf"}'
        values: 0+100x20
      - series: 'duractor_disk_available_bytes{job="duractor", instance="b"}'
        values: 16+0x20
      - series: 'duractor_disk_size_bytes{job="duractor", instance="b"}'
        values: 100+0x20
      - series: 'duractor_fsync_duration_seconds_bucket{job="duractor", instance="b", le="0.25"}'
        values: 0+100x20
      - series: 'duractor_fsync_duration_seconds_bucket{job="duractor", instance="b", le="0.5"}'
        values: 0+100x20
      - series: 'duractor_fsync_duration_seconds_bucket{job="duractor", instance="b", le="+Inf"}'
        values: 0+100x20
      - series: 'duractor_command_duration_seconds_bucket{job="duractor", instance="a", le="1"}'
        values: 0+95x20
      - series: 'duractor_command_duration_seconds_bucket{job="duractor", instance="a", le="2.5"}'
        values: 0+100x20
      - series: 'duractor_command_duration_seconds_bucket{job="duractor", instance="a", le="+Inf"}'
        values: 0+100x20
    promql_expr_test:
      - expr: sum without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="DuractorDiskAlmostFull", instance="a"}', value: 1}
          - {labels: '{alertname="DuractorSlowDisk", instance="a"}', value: 1}
          - {labels: '{alertname="DuractorSlowCommands"}', value: 1}

  - name: Revision mismatches are not failures
    interval: 1m
    input_series:
      - series: 'up{job="duractor", instance="a"}'
        values: 1+0x20
      - series: 'duractor_commands_accepted_total{job="duractor", instance="a"}'
        values: 0+100x20
      - series: 'duractor_rejections_total{job="duractor", instance="a", reason="revision_mismatch"}'
        values: 0+50x20
      - series: 'duractor_rejections_total{job="duractor", instance="a", reason="timeout"}'
        values: 0+4x9 46+10x10
    promql_expr_test:
      - expr: sum without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: sum without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="DuractorCommandsFailing"}', value: 1}

  - name: Quarantines and abandoned deliveries
    interval: 1m
    input_series:
      - series: 'up{job="duractor", instance="a"}'
        values: 1+0x20
      - series: 'duractor_entities_quarantined{job="duractor", instance="a"}'
        values: 0 0 1 1 1 0+0x20
      - series: 'duractor_deliveries_abandoned_total{job="duractor", instance="a"}'
        values: 0 0 1+0x20
    promql_expr_test:
      - expr: sum without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="DuractorEntitiesQuarantined"}', value: 1}
          - {labels: '{alertname="DuractorDeliveriesAbandoned"}', value: 1}
      - expr: sum without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: []

  - name: Work that keeps being rejected, although its shard moves
    interval: 1m
    input_series:
      - series: 'up{job="duractor", instance="a"}'
        values: 1+0x20
      - series: 'duractor_work_failing{job="duractor", instance="a"}'
        values: 0 2 2 2 0+0x20
      - series: 'duractor_work_failing{job="duractor", instance="b"}'
        values: 0 0 0 0 2+0x6 0+0x20
    promql_expr_test:
      - expr: sum without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: sum without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="DuractorWorkFailing"}', value: 1}
      - expr: sum without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: []

  - name: Quarantined runs, and activities that are stuck, down or only flaky
    interval: 1m
    input_series:
      - series: 'up{job="duractor", instance="a"}'
        values: 1+0x40
      - series: 'duractor_workflows_quarantined{job="duractor", instance="a", kind="invoice"}'
        values: 0 2+0x19 0+0x20
      - series: 'duractor_workflows_quarantined{job="duractor", instance="a", kind="welcome"}'
        values: 0+0x40
      - series: 'duractor_workflows_slowed_total{job="duractor", instance="a", kind="welcome"}'
        values: 0+0x8 60+60x10 660+0x20
      - series: 'duractor_activity_oldest_failing_seconds{job="duractor", instance="a", activity="Stuck"}'
        values: 540+60x20 0+0x20
      - series: 'duractor_activity_attempts_total{job="duractor", instance="a", activity="Down"}'
        values: 0+10x40
      - series: 'duractor_activity_failures_total{job="duractor", instance="a", activity="Down"}'
        values: 0+10x20 200+0x20
      - series: 'duractor_activity_attempts_total{job="duractor", instance="a", activity="Flaky"}'
        values: 0+10x40
      - series: 'duractor_activity_failures_total{job="duractor", instance="a", activity="Flaky"}'
        values: 0+2x40
    promql_expr_test:
      - expr: sum without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="DuractorWorkflowsQuarantined", kind="invoice"}', value: 1}
      - expr: sum without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="DuractorWorkflowsQuarantined", kind="invoice"}', value: 1}
          - {labels: '{alertname="DuractorWorkflowsSlowed", kind="welcome"}', value: 1}
          - {labels: '{alertname="DuractorActivityFailing", activity="Stuck"}', value: 1}
          - {labels: '{alertname="DuractorActivityFailing", activity="Down"}', value: 1}
      - expr: sum without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: []

  - name: An erasure that is overdue
    interval: 1m
    input_series:
      - series: 'up{job="duractor", instance="a"}'
        values: 1+0x10
      - series: 'duractor_erasures_overdue{job="duractor", instance="a"}'
        values: 0+0x4 2+0x5
    promql_expr_test:
      - expr: ALERTS{alertstate="firing", alertname="DuractorErasureOverdue"}
        eval_time: 3m
        exp_samples: []
      - expr: sum by (alertname) (ALERTS{alertstate="firing", alertname="DuractorErasureOverdue"})
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="DuractorErasureOverdue"}', value: 1}

  - name: A projection that is rebuilt, and then fails
    interval: 1m
    input_series:
      - series: 'up{job="duractor", instance="a"}'
        values: 1+0x20
      - series: 'duractor_projection_active{job="duractor", instance="a", projection="p", version="1"}'
        values: 1+0x20
      - series: 'duractor_projection_active{job="duractor", instance="a", projection="p", version="2"}'
        values: 0+0x20
      - series: 'duractor_projection_lag_seconds{job="duractor", instance="a", projection="p", version="2"}'
        values: 9000+0x20
      - series: 'duractor_projection_lag_seconds{job="duractor", instance="a", projection="p", version="1"}'
        values: 0+0x9 90+60x10
      - series: 'duractor_projection_workers_failing{job="duractor", instance="a", projection="p", version="1"}'
        values: 0+0x9 1+0x10
      - series: 'duractor_projection_parked_entities{job="duractor", instance="a", projection="p", version="1"}'
        values: 0+0x9 1+0x10
    promql_expr_test:
      - expr: ALERTS{alertstate="firing", alertname=~"DuractorProjection.*"}
        eval_time: 9m
        exp_samples: []
      - expr: sum by (alertname) (ALERTS{alertstate="firing", alertname=~"DuractorProjection.*"})
        eval_time: 17m
        exp_samples:
          - {labels: '{alertname="DuractorProjectionFailing"}', value: 1}
          - {labels: '{alertname="DuractorProjectionLagging"}', value: 1}
          - {labels: '{alertname="DuractorProjectionDeadLetters"}', value: 1}

  - name: A busy source, and one that stops
    interval: 1m
    input_series:
      - series: 'duractor_source_lag_records{job="duractor", instance="a", source="busy"}'
        values: 5000+0x40
      - series: 'duractor_source_records_total{job="duractor", instance="a", source="busy"}'
        values: 0+60000x40
      - series: 'duractor_source_lag_records{job="duractor", instance="a", source="s"}'
        values: 0+0x9 100+100x30
      - series: 'duractor_source_records_total{job="duractor", instance="a", source="s"}'
        values: 0+100x9 900+0x30
      - series: 'duractor_source_failing{job="duractor", instance="a", source="s"}'
        values: 0+0x9 1+0x30
      - series: 'duractor_source_dead_letters{job="duractor", instance="a", source="s"}'
        values: 0+0x9 1+0x30
    promql_expr_test:
      - expr: ALERTS{alertstate="firing", alertname=~"DuractorSource.*"}
        eval_time: 9m
        exp_samples: []
      - expr: sum by (alertname) (ALERTS{alertstate="firing", alertname=~"DuractorSource.*"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="DuractorSourceFailing"}', value: 1}
          - {labels: '{alertname="DuractorSourceLagging"}', value: 1}
          - {labels: '{alertname="DuractorSourceDeadLetters"}', value: 1}

  - name: Work that stays paused
    interval: 1m
    input_series:
      - series: 'up{job="duractor", instance="a"}'
        values: 1+0x50
      - series: 'duractor_work_paused{job="duractor", instance="a"}'
        values: 1+0x40 0+0x10
    promql_expr_test:
      - expr: ALERTS{alertstate="firing", alertname="DuractorWorkPaused"}
        eval_time: 20m
        exp_samples: []
      - expr: sum by (alertname) (ALERTS{alertstate="firing", alertname="DuractorWorkPaused"})
        eval_time: 35m
        exp_samples:
          - {labels: '{alertname="DuractorWorkPaused"}', value: 1}
      - expr: ALERTS{alertstate="firing", alertname="DuractorWorkPaused"}
        eval_time: 45m
        exp_samples: []

  - name: Backups are stale only if no node knows of a recent point
    interval: 1m
    input_series:
      - series: 'duractor_backup_age_seconds{job="duractor", instance="a"}'
        values: 0+60x40
      - series: 'duractor_backup_age_seconds{job="duractor", instance="b"}'
        values: 1+0x10 60+60x29
      - series: 'duractor_backup_problems{job="duractor", instance="b"}'
        values: 0+0x10 1+0x29
    promql_expr_test:
      - expr: ALERTS{alertstate="firing", alertname=~"DuractorBackup.*"}
        eval_time: 12m
        exp_samples: []
      - expr: sum by (alertname) (ALERTS{alertstate="firing", alertname=~"DuractorBackup.*"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="DuractorBackupFailing"}', value: 1}
          - {labels: '{alertname="DuractorBackupStale"}', value: 1}

  - name: A short outage of the tier fires no alert
    interval: 1m
    input_series:
      - series: 'duractor_tier_problems{job="duractor", instance="a"}'
        values: 1+0x10 0+0x4 1+0x25
    promql_expr_test:
      - expr: ALERTS{alertstate="firing", alertname="DuractorTierFailing"}
        eval_time: 20m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing", alertname=~"DuractorTier.*"})
        eval_time: 35m
        exp_samples:
          - {labels: '{alertname="DuractorTierFailing"}', value: 1}

  - name: Only a site's leader reports its lag
    interval: 1m
    input_series:
      - series: 'duractor_site_lag_seconds{job="duractor", instance="a"}'
        values: 0+0x40
      - series: 'duractor_site_lag_seconds{job="duractor", instance="b"}'
        values: 1+0x10 60+60x29
      - series: 'duractor_site_problems{job="duractor", instance="b"}'
        values: 0+0x10 1+0x29
      - series: 'duractor_site_fenced{job="duractor", instance="b"}'
        values: 0+0x20 1+0x19
    promql_expr_test:
      - expr: ALERTS{alertstate="firing", alertname=~"DuractorSite.*"}
        eval_time: 12m
        exp_samples: []
      - expr: sum by (alertname) (ALERTS{alertstate="firing", alertname=~"DuractorSite.*"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="DuractorSiteFailing"}', value: 1}
          - {labels: '{alertname="DuractorSiteFenced"}', value: 1}
          - {labels: '{alertname="DuractorSiteLagging"}', value: 1}

  - name: Expiry is relative to the lifetime
    interval: 1m
    input_series:
      - series: 'up{job="duractor", instance="a"}'
        values: 1+0x20
      - series: 'duractor_certificate_start_timestamp_seconds{job="duractor", instance="a", certificate="node"}'
        values: -3600+0x20
      - series: 'duractor_certificate_expiry_timestamp_seconds{job="duractor", instance="a", certificate="node"}'
        values: 1200+0x20
      - series: 'duractor_certificate_start_timestamp_seconds{job="duractor", instance="b", certificate="node"}'
        values: 0+0x20
      - series: 'duractor_certificate_expiry_timestamp_seconds{job="duractor", instance="b", certificate="node"}'
        values: 86400+0x20
      - series: 'duractor_certificate_start_timestamp_seconds{job="duractor", instance="c", certificate="node"}'
        values: -283824000+0x20
      - series: 'duractor_certificate_expiry_timestamp_seconds{job="duractor", instance="c", certificate="node"}'
        values: 31536000+0x20
    promql_expr_test:
      - expr: sum without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: sum without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="DuractorCertificateExpiring", instance="a", certificate="node"}', value: 1}
      - expr: sum without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="DuractorCertificateExpiring", instance="a", certificate="node"}', value: 1}
          - {labels: '{alertname="DuractorCertificateExpired", instance="a", certificate="node"}', value: 1}
