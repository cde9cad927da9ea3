//! The macro with which a wrapper passes methods on to the journal that it wraps.

/// Implements the listed methods of [`Journal`](crate::Journal) by calling the journal in a field of
/// `self`, as in `forward_journal!(.wrapped => parts limits claim);`.
#[macro_export]
macro_rules! forward_journal {
    (.$($field:tt).+ => $($method:ident)+) => {
        $crate::forward_journal!(@each [$($field).+] $($method)+);
    };
    (@each $to:tt $($method:ident)+) => { $($crate::forward_journal!($method $to);)+ };
    (@fn [$($to:tt)+] $name:ident($($argument:ident: $type:ty),*) $(-> $result:ty)?) => {
        fn $name(&self, $($argument: $type),*) $(-> $result)? {
            #[allow(unused_imports)]
            use $crate::Journal as _;
            self.$($to)+.$name($($argument),*)
        }
    };
    (parts $to:tt) => {
        $crate::forward_journal!(@fn $to parts() -> $crate::Parts<'_>);
    };
    (limits $to:tt) => {
        $crate::forward_journal!(@fn $to limits() -> $crate::Limits);
    };
    (shard_map $to:tt) => {
        $crate::forward_journal!(@fn $to shard_map() -> $crate::SharedShardMap);
    };
    (claim $to:tt) => {
        $crate::forward_journal!(@fn $to claim(shard: $crate::ShardId)
            -> $crate::Pending<$crate::Term>);
    };
    (shortage $to:tt) => {
        $crate::forward_journal!(@fn $to shortage(shard: $crate::ShardId)
            -> Option<$crate::Backpressure>);
    };
    (submit_batch $to:tt) => {
        $crate::forward_journal!(@fn $to submit_batch(batch: $crate::AppendBatch, ack: $crate::Ack,
            on_disk: Option<$crate::OnDisk>, done: $crate::AppendDone));
    };
    (submit_all $to:tt) => {
        $crate::forward_journal!(@fn $to submit_all(batches: Vec<$crate::AppendBatch>,
            done: $crate::AtomicAppendCallback));
    };
    (delete $to:tt) => {
        $crate::forward_journal!(@fn $to delete(entity: &$crate::EntityId, to: $crate::Seq,
            epoch: $crate::Term, past_end: $crate::PastEnd) -> $crate::Pending<()>);
    };
    (replay $to:tt) => {
        $crate::forward_journal!(@fn $to replay(entity: &$crate::EntityId,
            range: $crate::ReplayRange)
            -> $crate::RecordChunks);
    };
    (head_from $to:tt) => {
        $crate::forward_journal!(@fn $to head_from(entity: &$crate::EntityId, from: $crate::Seq)
            -> $crate::Pending<$crate::Head>);
    };
    (deletions $to:tt) => {
        $crate::forward_journal!(@fn $to deletions(shard: $crate::ShardId) -> $crate::Deletions);
    };
    (entities $to:tt) => {
        $crate::forward_journal!(@fn $to entities(shard: $crate::ShardId, after: Option<&$crate::EntityId>,
            max: usize)
            -> $crate::Pending<Vec<$crate::EntityId>>);
    };
    (follow $to:tt) => {
        $crate::forward_journal!(@fn $to follow(shard: $crate::ShardId,
            filter: $crate::follow::Filter,
            after: $crate::Position) -> $crate::follow::Pages);
    };
    (end $to:tt) => {
        $crate::forward_journal!(@fn $to end(shard: $crate::ShardId)
            -> $crate::Pending<$crate::Position>);
    };
    (shutdown $to:tt) => {
        $crate::forward_journal!(@fn $to shutdown()
            -> ::std::pin::Pin<Box<dyn Future<Output = ()> + Send>>);
    };
}
