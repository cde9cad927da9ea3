//! Operating a projection in a cluster, through a node other than the workers'.

use duractor::{
    projection::{Batch, FailurePolicy, ProjectionSpec, Sink, SinkError, Worker},
    query::EventQuery,
};
use tokio::time::Instant;

use crate::{prelude::*, support};

/// The texts that a projection has accepted, and whether they were replays. It rejects [`PAYLOAD`].
#[derive(Clone, Default)]
struct Texts(Arc<Mutex<Vec<(String, bool)>>>);

impl Sink<Noted> for Texts {
    async fn apply(&self, batch: Batch<Noted>, _: &Worker) -> Result<(), SinkError> {
        let texts =
            batch.changes.iter().filter_map(|it| Some((it.event()?.text.clone(), it.is_replay)));
        let texts: Vec<_> = texts.collect();
        if texts.iter().any(|(text, _)| text == PAYLOAD) {
            return Err(SinkError::rejected(format!("cannot store {PAYLOAD}")));
        }
        self.0.lock().expect("no panic").extend(texts);
        Ok(())
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow; .ci/full runs it"]
    async fn operator_pauses_discards_and_resets() {
        let (certs, texts) = (tempfile::tempdir().unwrap(), Texts::default());
        let spec = || {
            let spec = ProjectionSpec::new("texts", EventQuery::of::<Notes>(), texts.clone());
            spec.on_failure(FailurePolicy::Park { attempts: 1 })
        };
        let nodes = cluster_with(certs.path(), &[], |builder| builder.project(spec())).await;
        let notes = nodes[0].node.entity::<Notes>(KEY).unwrap();
        let other =
            nodes.iter().find(|it| Some(it.node.cluster().unwrap().me().node) != notes.owner());
        let (other, seen) = (other.unwrap(), || texts.0.lock().unwrap().clone());

        let until_says = async |command: &str, text: &str| {
            support::until_says(text, async || other.run(command).await).await;
        };

        other.run("projections pause texts --version 1").await.exits(0).says("is paused");
        for text in [PAYLOAD, "later"] {
            other.note(KEY, text).await;
        }
        let listed = other.run("projections --json").await.exits(0).json();
        let listed = &listed["projections"][0];
        assert_eq!(
            (&listed["paused"], &listed["lag_events"]),
            (&true.into(), &2.into()),
            "{listed}"
        );
        other.run("projections resume texts").await.exits(0);
        until_says("projections dead-letters texts", r"cannot store planted-payload\u{1b}").await;
        until_says("problems", "has parked events").await;
        other.run("projections show texts").await.exits(0).says("POSITION");
        other.run("projections discard texts notes KEY --seq 2 --yes").await.exits(5);
        assert_eq!(seen(), []);

        other.run("projections discard texts notes KEY --seq 1 --yes").await.exits(0);
        until_says("projections dead-letters texts", "No dead letters").await;
        let token = other.node.consistency_token(notes.id()).await;
        let is_reached =
            async || other.node.projections().wait_for("texts", &token, PATIENCE).await;
        let until = Instant::now() + PATIENCE;
        while let Err(error) = is_reached().await {
            assert!(Instant::now() < until, "{error}");
        }
        assert_eq!(seen(), [("later".to_owned(), false)]);

        other.run("projections reset texts").await.exits(2).says("--yes");
        other.run("projections reset texts --yes").await.exits(0);
        until_says("projections dead-letters texts", "cannot store").await;
        other.run("projections retry texts notes KEY").await.exits(0).says("will be retried");
        assert!(!other.run("audit list").await.exits(0).stdout.contains("planted-key"));
        join_all(nodes.iter().map(Served::kill)).await;
    }
}
