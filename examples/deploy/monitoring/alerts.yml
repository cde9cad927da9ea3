# Alert rules for Duractor. Each links to its section of docs/operating/runbooks.md; to make the links work in
# notifications, replace "docs/" with the address of your copy of the documentation.
#
# Test with: promtool test rules alerts.test.yml

groups:
  - name: duractor
    rules:
      - alert: DuractorNodeDown
        expr: up{job=~"duractor.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
          runbook_url: docs/operating/runbooks.md#duractornodedown

      - alert: DuractorNoMetrics
        expr: absent(up{job=~"duractor.*"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus has no Duractor targets."
          runbook_url: docs/operating/runbooks.md#duractornometrics

      - alert: DuractorClusterDown
        # Dead nodes report nothing, so this begins with the jobs that exist. A job whose targets have
        # all vanished from service discovery is remembered for a week.
        expr: |
          count by (job) (last_over_time(up{job=~"duractor.*"}[7d]))
          unless on (job) (
            up{job=~"duractor.*"} == 1
            unless on (job, instance) (duractor_ready == 0 or duractor_node_failed == 1)
          )
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "No node of {{ $labels.job }} is running and ready."
          runbook_url: docs/operating/runbooks.md#duractorclusterdown

      - alert: DuractorNodeFailed
        expr: duractor_node_failed == 1
        labels: {severity: critical}
        annotations:
          summary: "The node at {{ $labels.instance }} has stopped and must be restarted."
          runbook_url: docs/operating/runbooks.md#duractornodefailed

      - alert: DuractorNodeNotReady
        expr: duractor_ready == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The node at {{ $labels.instance }} is not ready."
          runbook_url: docs/operating/runbooks.md#duractornodenotready

      - alert: DuractorNodeHasProblems
        expr: duractor_problems > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The node at {{ $labels.instance }} keeps reporting problems."
          runbook_url: docs/operating/runbooks.md#duractornodehasproblems

      - alert: DuractorNoFailureSurvived
        # Only clusters with three or more nodes, or with a witness, are expected to survive a failure.
        expr: |
          min by (job) (duractor_failures_survived) == 0
          and on (job) (
            count by (job, instance) (duractor_peer_down) >= 2 or duractor_witness_reachable
          )
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The failure of one more node could stop writes."
          runbook_url: docs/operating/runbooks.md#duractornofailuresurvived

      - alert: DuractorPeerUnreachable
        expr: max by (job, peer) (duractor_peer_down) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.peer }} is unreachable from another node."
          runbook_url: docs/operating/runbooks.md#duractorpeerunreachable

      - alert: DuractorQuorumLost
        expr: |
          count by (job) (
            count by (job, shard) (duractor_raft_voters_down > 0 and 2 * duractor_raft_voters_down >= duractor_raft_voters)
            unless on (job, shard) (duractor_raft_state{state="leader"} == 1 and on (job, instance, shard) 2 * duractor_raft_voters_down < duractor_raft_voters)
          )
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} shards have lost their quorum."
          runbook_url: docs/operating/runbooks.md#duractorquorumlost

      - alert: DuractorShardWithoutLeader
        # A shard whose replicas are all down has no series, so this subtracts those with a leader. The
        # second term covers clusters in which none has one, and releases without duractor_raft_shards.
        # The third covers those in which no replica runs. A node on PostgreSQL has no log.
        expr: |
          max by (job) (duractor_raft_shards) - count by (job) (min by (job, shard) (duractor_raft_leaderless) == 0) > 0
          or count by (job) (min by (job, shard) (duractor_raft_leaderless) == 1)
          or (
            max by (job) (duractor_raft_shards unless on (job, instance) duractor_log_bytes == 0)
            unless on (job) duractor_raft_leaderless
          )
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} shards have no leader."
          runbook_url: docs/operating/runbooks.md#duractorshardwithoutleader

      - alert: DuractorReplicaFailed
        expr: duractor_raft_replicas_failed > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} replicas at {{ $labels.instance }} have failed."
          runbook_url: docs/operating/runbooks.md#duractorreplicafailed

      - alert: DuractorReplicationLag
        expr: |
          max by (job, peer) (duractor_replication_lag_seconds) > 30
          unless on (job, peer) duractor_peer_down == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.peer }} is {{ $value | humanizeDuration }} behind."
          runbook_url: docs/operating/runbooks.md#duractorreplicationlag

      - alert: DuractorFrequentLeaderChanges
        expr: max by (job) (increase(duractor_raft_leader_changes_total[15m])) > 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A shard's leader changed more than 10 times in 15 minutes."
          runbook_url: docs/operating/runbooks.md#duractorfrequentleaderchanges

      - alert: DuractorDiskFull
        expr: duractor_disk_full == 1
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full."
          runbook_url: docs/operating/runbooks.md#duractordiskfull

      - alert: DuractorDiskAlmostFull
        expr: duractor_disk_available_bytes / duractor_disk_size_bytes < 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} has {{ $value | humanizePercentage }} free."
          runbook_url: docs/operating/runbooks.md#duractordiskalmostfull

      - alert: DuractorDiskNotResponding
        expr: duractor_build_info unless on (job, instance) duractor_disk_used_bytes
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} cannot be measured."
          runbook_url: docs/operating/runbooks.md#duractordisknotresponding

      - alert: DuractorSlowDisk
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(duractor_fsync_duration_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "1% of the fsyncs at {{ $labels.instance }} take more than 250 ms."
          runbook_url: docs/operating/runbooks.md#duractorslowdisk

      - alert: DuractorDamageUnrepaired
        expr: duractor_scrub_damage_unrepaired > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "The scrub found damage at {{ $labels.instance }} that is not repaired."
          runbook_url: docs/operating/runbooks.md#duractordamageunrepaired

      - alert: DuractorEncryptionKeyProblem
        expr: duractor_encryption_key_problems > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} could not restart with its configured encryption keys."
          runbook_url: docs/operating/runbooks.md#duractorencryptionkeyproblem

      - alert: DuractorEncryptionIncomplete
        expr: |
          duractor_encryption_pending_bytes > 0
            or (duractor_encryption_enabled == 0 and on (job) duractor_encryption_enabled == 1)
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has files that are unencrypted or need an old key."
          runbook_url: docs/operating/runbooks.md#duractorencryptionincomplete

      - alert: DuractorCommandsFailing
        expr: |
          sum by (job) (rate(duractor_rejections_total{reason!~"revision_mismatch|rate_limited"}[5m]))
            > 0.05 * sum by (job) (rate(duractor_commands_accepted_total[5m]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "More than 5% of the commands are failing."
          runbook_url: docs/operating/runbooks.md#duractorcommandsfailing

      - alert: DuractorSlowCommands
        expr: histogram_quantile(0.99, sum by (job, le) (rate(duractor_command_duration_seconds_bucket[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "1% of the commands take more than a second."
          runbook_url: docs/operating/runbooks.md#duractorslowcommands

      - alert: DuractorEntitiesQuarantined
        expr: sum by (job) (duractor_entities_quarantined) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} entities are quarantined."
          runbook_url: docs/operating/runbooks.md#duractorentitiesquarantined

      - alert: DuractorWorkflowsQuarantined
        expr: sum by (job, kind) (duractor_workflows_quarantined) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} runs of the workflow {{ $labels.kind }} are quarantined."
          runbook_url: docs/operating/runbooks.md#duractorworkflowsquarantined

      - alert: DuractorWorkflowsSlowed
        expr: sum by (job, kind) (rate(duractor_workflows_slowed_total[2m])) > 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "A cancelled run of the workflow {{ $labels.kind }} does not stop."
          runbook_url: docs/operating/runbooks.md#duractorworkflowsslowed

      # One call that is stuck among many that succeed, or most attempts failing.
      - alert: DuractorActivityFailing
        expr: >-
          max by (job, activity) (duractor_activity_oldest_failing_seconds) > 600
          or sum by (job, activity) (rate(duractor_activity_failures_total[5m]))
            > 0.5 * sum by (job, activity) (rate(duractor_activity_attempts_total[5m]))
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Calls to the activity {{ $labels.activity }} keep failing."
          runbook_url: docs/operating/runbooks.md#duractoractivityfailing

      - alert: DuractorWorkFailing
        expr: sum by (job) (duractor_work_failing) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} deliveries or reminders keep being rejected."
          runbook_url: docs/operating/runbooks.md#duractorworkfailing

      - alert: DuractorDeliveriesAbandoned
        expr: sum by (job) (increase(duractor_deliveries_abandoned_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Deliveries between entities were abandoned."
          runbook_url: docs/operating/runbooks.md#duractordeliveriesabandoned

      - alert: DuractorErasureOverdue
        expr: sum by (job) (duractor_erasures_overdue) > 0
        labels: {severity: warning}
        annotations:
          summary: "Erased data is still on some node's disk after the deadline."
          runbook_url: docs/operating/runbooks.md#duractorerasureoverdue

      - alert: DuractorProjectionFailing
        expr: max by (job, projection) (duractor_projection_workers_failing) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The projection {{ $labels.projection }} keeps failing, and its read model is falling behind."
          runbook_url: docs/operating/runbooks.md#duractorprojectionfailing

      - alert: DuractorProjectionLagging
        expr: max by (job, projection) (duractor_projection_lag_seconds and duractor_projection_active == 1) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The projection {{ $labels.projection }} is {{ $value | humanizeDuration }} behind."
          runbook_url: docs/operating/runbooks.md#duractorprojectionlagging

      - alert: DuractorProjectionDeadLetters
        expr: max by (job, projection) (duractor_projection_parked_entities) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The projection {{ $labels.projection }} has parked events."
          runbook_url: docs/operating/runbooks.md#duractorprojectiondeadletters

      - alert: DuractorSourceFailing
        expr: max by (job, source) (duractor_source_failing) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The source {{ $labels.source }} keeps failing, and its records are waiting."
          runbook_url: docs/operating/runbooks.md#duractorsourcefailing

      - alert: DuractorSourceLagging
        expr: sum by (job, source) (duractor_source_lag_records) > 60 * sum by (job, source) (rate(duractor_source_records_total[5m]))
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The source {{ $labels.source }} is more than a minute behind, with {{ $value }} records waiting."
          runbook_url: docs/operating/runbooks.md#duractorsourcelagging

      - alert: DuractorSourceDeadLetters
        expr: sum by (job, source) (duractor_source_dead_letters) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The source {{ $labels.source }} has records that it could not execute."
          runbook_url: docs/operating/runbooks.md#duractorsourcedeadletters

      - alert: DuractorBackupStale
        expr: min by (job) (duractor_backup_age_seconds) > 300
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The newest restore point is {{ $value | humanizeDuration }} old."
          runbook_url: docs/operating/runbooks.md#duractorbackupstale

      - alert: DuractorBackupFailing
        expr: max by (job) (duractor_backup_problems) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Part of the backup keeps failing."
          runbook_url: docs/operating/runbooks.md#duractorbackupfailing

      - alert: DuractorTierFailing
        expr: duractor_tier_problems > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The tiered history of {{ $labels.instance }} has a problem."
          runbook_url: docs/operating/runbooks.md#duractortierfailing

      - alert: DuractorSiteLagging
        expr: max by (job) (duractor_site_lag_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The site is {{ $value | humanizeDuration }} behind."
          runbook_url: docs/operating/runbooks.md#duractorsitelagging

      - alert: DuractorSiteFailing
        expr: max by (job) (duractor_site_problems) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Replication between sites keeps failing."
          runbook_url: docs/operating/runbooks.md#duractorsitefailing

      - alert: DuractorSiteFenced
        expr: max by (job) (duractor_site_fenced) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Another site was promoted, and this one is fenced."
          runbook_url: docs/operating/runbooks.md#duractorsitefenced

      - alert: DuractorWorkPaused
        expr: max by (job) (duractor_work_paused) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Deliveries, reminders and schedules are still paused after a restore or an import."
          runbook_url: docs/operating/runbooks.md#duractorworkpaused

      - alert: DuractorCertificateExpiring
        expr: |
          (duractor_certificate_expiry_timestamp_seconds - time())
            / (duractor_certificate_expiry_timestamp_seconds - duractor_certificate_start_timestamp_seconds) < 0.2
          and duractor_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.certificate }} certificate at {{ $labels.instance }} has less than 20% of its lifetime left."
          runbook_url: docs/operating/runbooks.md#duractorcertificateexpiring

      - alert: DuractorCertificateExpired
        expr: duractor_certificate_expiry_timestamp_seconds <= time()
        labels: {severity: critical}
        annotations:
          summary: "The {{ $labels.certificate }} certificate at {{ $labels.instance }} has expired."
          runbook_url: docs/operating/runbooks.md#duractorcertificateexpired
