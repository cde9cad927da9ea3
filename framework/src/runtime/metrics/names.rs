//! The names and descriptions of the metrics. `docs/reference/metrics.md` lists the same names.

/// A metric's name and description.
pub(crate) type Name = (&'static str, &'static str);

macro_rules! names {
    ($($id:ident = $name:literal: $help:literal;)*) => {
        $(pub(crate) const $id: Name = ($name, $help);)*
    };
}

names! {
    ACCEPTED = "duractor_commands_accepted_total": "Commands accepted into a mailbox.";
    REPLIED = "duractor_commands_replied_total":
        "Accepted commands that were executed and replied to.";
    REJECTED = "duractor_commands_rejected_total": "Accepted commands that failed with an error.";
    DEAD_LETTERED = "duractor_commands_dead_lettered_total":
        "Accepted commands whose caller stopped waiting before the reply.";
    OPEN = "duractor_commands_open": "Accepted commands that have no reply yet.";
    REJECTIONS = "duractor_rejections_total":
        "Commands that failed, whether or not they were accepted, by reason.";
    TENANT_RATE_LIMITED = "duractor_tenant_rate_limited_total":
        "Requests that were rejected because their tenant exceeded its rate limit.";
    COMMAND_DURATION = "duractor_command_duration_seconds":
        "Time from a command's arrival on the node to its reply.";
    SHARD_RATE = "duractor_shard_commands_per_second": "Command rate of a shard on this node.";
    HOTTEST_RATE = "duractor_hottest_entity_commands_per_second":
        "Approximate command rate of the busiest entity.";
    EXPORTED = "duractor_exported_records_total":
        "Events and snapshots in the exports that this node served.";
    IMPORTED = "duractor_imported_events_total":
        "Events that imports wrote to the shards that this node owns.";
    QUERY_YIELDED = "duractor_query_events_total": "Events that queries on this node have yielded.";
    QUERY_SENT = "duractor_query_served_records_total":
        "Records that this node has served as a shard's owner to queries and projections.";
    WATCHED = "duractor_entities_watched": "Entities of this node that are being watched.";
    WATCH_REPLAYED = "duractor_watch_replayed_records_total":
        "Records that this node has read from its journal for watchers that were behind.";
    ACTIVE = "duractor_entities_active": "Entities in memory.";
    CACHE_HITS = "duractor_store_cache_hits_total": "Reads that the caches of stores served.";
    CACHE_MISSES = "duractor_store_cache_misses_total":
        "Reads of cached stores that went to the key's owner.";
    CACHE_INVALIDATIONS = "duractor_store_cache_invalidations_total":
        "Cache entries that were removed because their key changed.";
    CACHE_EVICTIONS = "duractor_store_cache_evictions_total":
        "Cache entries that were removed to make space.";
    CACHE_ENTRIES = "duractor_store_cache_entries": "Keys in the caches of stores.";
    CACHE_BYTES = "duractor_store_cache_bytes": "Encoded size of the cached keys and values.";
    QUARANTINED = "duractor_entities_quarantined": "Entities that are quarantined.";
    QUARANTINES = "duractor_quarantines_total": "Times that an entity was quarantined.";
    FAILING_WORK = "duractor_work_failing":
        "Deliveries, outcomes and reminders that were rejected and are being retried.";
    ABANDONED = "duractor_deliveries_abandoned_total": "Deliveries that were abandoned.";
    ACTIVITY_ATTEMPTS = "duractor_activity_attempts_total": "Attempts of calls to an activity.";
    ACTIVITY_FAILURES = "duractor_activity_failures_total": "Attempts that failed or timed out.";
    ACTIVITY_RUNNING = "duractor_activity_running": "Attempts that are running.";
    ACTIVITY_WAITING = "duractor_activity_waiting":
        "Approximate number of due calls that wait for the concurrency limit.";
    ACTIVITY_FAILING_AGE = "duractor_activity_oldest_failing_seconds":
        "Approximate age of the oldest call that is being retried.";
    WORKFLOWS_STARTED = "duractor_workflows_started_total": "Runs of a workflow that started.";
    WORKFLOWS_CONTINUED = "duractor_workflows_continued_total": "Times that a run continued as new.";
    WORKFLOWS_FINISHED = "duractor_workflows_finished_total": "Runs whose function returned.";
    WORKFLOWS_TERMINATED = "duractor_workflows_terminated_total": "Runs that were terminated.";
    WORKFLOWS_SLOWED = "duractor_workflows_slowed_total":
        "Seconds for which cancelled runs were held back, because they keep waiting.";
    WORKFLOWS_QUARANTINED = "duractor_workflows_quarantined": "Runs that are quarantined.";
    DELETIONS = "duractor_entities_deleted_total": "Entities that were deleted.";
    RECLAIMED = "duractor_shards_reclaimed_total":
        "Times that the node removed the data of a shard that had moved away.";
    RECOVERY_DURATION = "duractor_recovery_duration_seconds":
        "Time to load an entity into memory.";

    SOURCE_LAG = "duractor_source_lag_records":
        "Offsets between the position and the end, in the partitions that this node reads.";
    SOURCE_RECORDS = "duractor_source_records_total": "Records that this node has handled, by outcome.";
    SOURCE_DEAD_LETTERS = "duractor_source_dead_letters":
        "Dead letters in the partitions that this node reads.";
    SOURCE_FAILING = "duractor_source_failing":
        "1 if the source cannot read a partition, or a record is stuck.";
    SOURCE_PAUSED = "duractor_source_paused": "1 if an operator has paused the source.";
    PROJECTION_LAG = "duractor_projection_lag_seconds":
        "Age of the oldest event that a projection's workers on this node have not applied.";
    PROJECTION_LAG_EVENTS = "duractor_projection_lag_events": "Events that they have not applied.";
    PROJECTION_APPLIED = "duractor_projection_events_total": "Events that they have applied.";
    PROJECTION_FAILURES = "duractor_projection_failures_total": "Times that one of them failed.";
    PROJECTION_FAILING = "duractor_projection_workers_failing": "Those of them that keep failing.";
    PROJECTION_PARKED = "duractor_projection_parked_entities":
        "Entities in their dead-letter queues.";
    PROJECTION_PAUSED = "duractor_projection_paused": "1 if an operator has paused the projection.";
    PROJECTION_ACTIVE = "duractor_projection_active": "1 if readers see this version.";

    ERASURES_PENDING = "duractor_erasures_pending": "Incomplete erasures in the shards that this node owns.";
    ERASURES_OVERDUE = "duractor_erasures_overdue": "Those of them that are older than erasure.deadline_ms.";
    PURGES = "duractor_erasure_purges_total": "Completed purges of this node's files.";
    BACKUP_AGE = "duractor_backup_age_seconds": "Age of the newest point that can be restored.";
    BACKUP_FULL_AGE = "duractor_backup_full_age_seconds": "Age of the newest full backup.";
    BACKUP_PROBLEMS = "duractor_backup_problems": "Backup activities that keep failing.";
    BACKUP_UPLOADED = "duractor_backup_uploaded_bytes_total":
        "Bytes of data that this node has written to the backup location.";

    KINDS_REBUILT = "duractor_kinds_rebuilt_total":
        "Times that a kind was rebuilt, because a snapshot differed from a replay of its events.";
    NODE_FAILED = "duractor_node_failed": "1 if the node has stopped and must be restarted.";
    LINEAGE = "duractor_lineage": "The number of the data's lineage; 0 for the original one.";
    WORK_PAUSED = "duractor_work_paused":
        "1 if work is paused after a restore or an import.";
    SITE_PRIMARY = "duractor_site_primary": "1 if the cluster is the primary site.";
    SITE_FENCED = "duractor_site_fenced": "1 if a forced promotion has fenced the site.";
    SITE_LAG = "duractor_site_lag_seconds":
        "How far the site is behind the others, beyond site.delay_ms.";
    SITE_PROBLEMS = "duractor_site_problems": "Replication activities that keep failing.";
    PROBLEMS = "duractor_problems": "Problems in the node's cluster status.";
    FAILURES_SURVIVED = "duractor_failures_survived":
        "Nodes that can still fail before a shard stops accepting writes.";
    SINGLE_COPY = "duractor_witness_single_copy": "1 if writes are acknowledged from one disk.";
    WITNESS_REACHABLE = "duractor_witness_reachable": "1 if this node can use its witness.";
    PEER_DOWN = "duractor_peer_down": "1 if this node cannot reach the member.";
    CLIENTS = "duractor_clients_connected": "Clients connected to this node.";
    LINK_SENT = "duractor_link_sent_bytes_total": "Bytes sent to a node, or to all clients.";
    LINK_RECEIVED = "duractor_link_received_bytes_total":
        "Bytes received from a node, or from all clients.";
    CERTIFICATE_START = "duractor_certificate_start_timestamp_seconds":
        "When the certificate in use, or that of its CA, became valid.";
    CERTIFICATE_EXPIRY = "duractor_certificate_expiry_timestamp_seconds":
        "When the certificate in use, or that of its CA, expires.";

    SHARDS = "duractor_raft_shards": "Shards of the whole cluster.";
    STATE = "duractor_raft_state": "1 for the replica's Raft role, and 0 for the other roles.";
    LEADERLESS = "duractor_raft_leaderless": "1 if the replica knows of no leader.";
    TERM = "duractor_raft_term": "The replica's Raft term.";
    LAST_INDEX = "duractor_raft_last_index": "Index of the last entry in the replica's log.";
    COMMIT_INDEX = "duractor_raft_commit_index":
        "Index of the last entry that the replica knows to be committed.";
    APPLIED_INDEX = "duractor_raft_applied_index":
        "Index of the last entry that the replica has applied.";
    ELECTIONS = "duractor_raft_elections_total":
        "Terms in which the replica was a candidate or the leader.";
    LEADER_CHANGES = "duractor_raft_leader_changes_total":
        "Changes of the leader that the replica has seen.";
    VOTERS = "duractor_raft_voters": "Voters of the shard.";
    VOTERS_DOWN = "duractor_raft_voters_down": "Voters of the shard that this node cannot reach.";
    REPLICAS_FAILED = "duractor_raft_replicas_failed": "Replicas on this node that have failed.";
    LAG_ENTRIES = "duractor_replication_lag_entries": "Entries of the leader that a replica lacks.";
    LAG_SECONDS = "duractor_replication_lag_seconds":
        "Age of the oldest entry of the leader that a replica lacks.";
    COMMIT_DURATION = "duractor_commit_duration_seconds":
        "Time from proposing a log entry until it is durable on a quorum and applied.";

    FSYNC_DURATION = "duractor_fsync_duration_seconds": "Duration of an fsync of the log.";
    LOG_BYTES = "duractor_log_bytes": "Size of the log's segments and sealed files.";
    MEMORY_BYTES = "duractor_memory_bytes": "Memory of the process, by component.";
    TIER_BYTES = "duractor_tier_bytes": "Uncompressed size of this node's tiered history.";
    TIER_PROBLEMS = "duractor_tier_problems": "Problems with tiered history.";
    TIER_UPLOADED = "duractor_tier_uploaded_bytes_total": "Bytes written to tiered history.";
    TIER_DOWNLOADED = "duractor_tier_downloaded_bytes_total": "Bytes read from tiered history.";
    DISK_FULL = "duractor_disk_full": "1 if the log cannot get more disk space.";
    ENCRYPTION_ENABLED = "duractor_encryption_enabled": "1 if the node encrypts new data.";
    ENCRYPTION_PENDING = "duractor_encryption_pending_bytes":
        "Size of the files that are not yet encrypted under the current key.";
    ENCRYPTION_PROBLEMS = "duractor_encryption_key_problems":
        "Problems with the encryption keys that could prevent a restart.";
    SCRUB_VERIFIED = "duractor_scrub_verified_bytes_total":
        "Bytes whose checksums the scrub has verified.";
    SCRUB_COMPARED = "duractor_scrub_shards_compared_total":
        "Completed comparisons of a shard with its other replicas.";
    SCRUB_SKIPPED = "duractor_scrub_shards_skipped_total":
        "Comparisons of a shard that could not be completed.";
    SCRUB_FOUND = "duractor_scrub_damage_found_total":
        "Damaged files and differing shards that the scrub has found.";
    SCRUB_UNREPAIRED = "duractor_scrub_damage_unrepaired":
        "Damaged files and differing shards that are not repaired.";
    SCRUB_LAST_PASS = "duractor_scrub_last_pass_timestamp_seconds":
        "When the scrub last completed a pass, in Unix time.";
}
