//! The code of the workflows that diaries start. Each [`Route`] makes one call and answers its diary
//! once. A step with a wrong result panics or fails, so that the answer is missing.

use duractor::{
    activity::CallOptions,
    workflow::{ClosePolicy, Flow, Progress, Step, StepError, Workflow},
};

use super::entities::{Add, Entry, Errand, Go, Kept, Question, Route, Trimmed, kind_of};
use crate::scenarios::prelude::*;

commands! {
    /// The child of an errand. It replies with the number of the write.
    pub(crate) struct Chore { write: u64, diary: usize, started: u64 } -> Result<u64, StepError>;
}

pub(crate) fn register(builder: NodeBuilder) -> NodeBuilder {
    builder.workflow::<Errand>().workflow::<Chore>()
}

impl Workflow for Errand {
    const KIND: &'static str = "errand";
    type Activities = (Question,);
    type Signals = (Go,);

    async fn run(self, flow: Flow) -> Result<(), StepError> {
        let Self { write, diary, started } = self;
        let is_continued = started.is_some();
        let started = started.unwrap_or(flow.now().0);
        let (question, chore) = (Question(write, started), Chore { write, diary, started });
        if !is_continued {
            flow.set_progress::<Self>(&write);
        }
        match Route::of(write) {
            Route::Join => {
                let sleep = flow.sleep(pause(write));
                tokio::try_join!(flow.call(question), sleep, flow.signal::<Go>())?;
            }
            Route::Child => assert_eq!(flow.child(&flow.key(), chore).await??, write),
            Route::Continue if is_continued => {
                assert_eq!(std::iter::from_fn(|| flow.try_signal::<Go>()).count(), 1);
                flow.call(question).await?;
            }
            Route::Continue => {
                assert!(flow.try_signal::<Go>().is_some());
                flow.sleep_until(Timestamp(started).plus(pause(write))).await?;
                return flow.continue_as_new(Self { started: Some(started), ..self }).await;
            }
            Route::Timeout => {
                let mut call = flow.call(question);
                let early = flow.timeout(pause(write), &mut call).await;
                sometimes!(early.is_err(), "workflow_calls_timed_out");
                match early {
                    Ok(reply) => reply?,
                    Err(_) => call.await?,
                }
                let unsent = flow.timeout(pause(write) / 4, flow.signal::<Go>()).await;
                assert_eq!(unsent.err(), Some(StepError::TimedOut));
            }
            Route::Update => {
                let (Go, responder) = flow.update().await?;
                let options = CallOptions::default().timeout(Duration::from_secs(20));
                let flow = flow.with_key(&started.to_string()).with_options(options);
                flow.call(question).await?;
                responder.reply(());
            }
            Route::Close if is_continued => flow.call(question).await?,
            Route::Close => {
                drop(flow.with_close_policy(ClosePolicy::Terminate).child(&flow.key(), chore));
                return flow.continue_as_new(Self { started: Some(started), ..self }).await;
            }
            Route::Cancel => return answer_in_compensation(chore, &flow).await,
            Route::CancelChild => return flow.child(&flow.key(), chore).await?.map(drop),
        }
        answer(&flow, write, diary).await
    }

    fn settings() -> EntitySettings {
        EntitySettings::default().idle_timeout(Duration::from_millis(300)).snapshot_every(12)
    }
}

impl Progress for Errand {
    /// The number of the write.
    type Value = u64;
}

impl Workflow for Chore {
    const KIND: &'static str = "chore";
    const RETENTION: Option<Duration> = Some(Duration::from_millis(200));
    type Activities = (Question,);
    type Signals = ();

    async fn run(self, flow: Flow) -> Result<u64, StepError> {
        let write = self.write;
        match Route::of(write) {
            Route::CancelChild => answer_in_compensation(self, &flow).await?,
            // Its parent's end terminates it.
            Route::Close => flow.sleep(Duration::from_secs(86_400)).await?,
            _ => flow.call(Question(write, self.started)).await?,
        }
        Ok(write)
    }

    fn settings() -> EntitySettings {
        Errand::settings()
    }
}

/// Makes the call and waits for a cancellation, whose compensation sleeps before it answers.
async fn answer_in_compensation(chore: Chore, flow: &Flow) -> Result<(), StepError> {
    let Chore { write, diary, started } = chore;
    flow.shield(flow.call(Question(write, started))).await?;
    flow.on_rollback(move |flow| answer(flow, write, diary));
    flow.on_rollback(move |flow| flow.sleep(pause(write) / 2));
    assert_eq!(flow.sleep(Duration::from_secs(86_400)).await, Err(StepError::Cancelled));
    flow.rollback().await
}

fn answer(flow: &Flow, write: u64, diary: usize) -> Step<()> {
    let answer = Add(Entry::Answered(write));
    match kind_of(diary) {
        0 => flow.ask::<Kept, _>(&diary.to_string(), answer),
        _ => flow.ask::<Trimmed, _>(&diary.to_string(), answer),
    }
}

/// Returns up to twice the time after which a run leaves memory.
fn pause(write: u64) -> Duration {
    Duration::from_millis(write % 7 * 100)
}
