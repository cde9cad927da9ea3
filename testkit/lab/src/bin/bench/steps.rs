//! `steps`: the cost of a workflow's step, by the size of its run.

use duractor::{
    activity::ActivitySettings,
    workflow::{self, Flow, Start, StepError, Workflow},
};
use futures_util::future::try_join_all;

use crate::{cli::Steps, entity::Count, prelude::*};

/// Makes this many calls, and returns the sum of their replies.
#[derive(duractor::Command)]
#[command(reply = std::result::Result<u64, StepError>)]
struct Calls {
    count: usize,
    at_once: bool,
}

impl Workflow for Calls {
    const KIND: &'static str = "calls";
    type Activities = (Count,);
    type Signals = ();

    async fn run(self, flow: Flow) -> std::result::Result<u64, StepError> {
        let mut sum = 0;
        let (waves, width) = if self.at_once { (1, self.count) } else { (self.count, 1) };
        for _ in 0..waves {
            sum += try_join_all((0..width).map(|_| flow.call(Count))).await?.iter().sum::<u64>();
        }
        Ok(sum)
    }
}

pub(crate) async fn run(run: &Run, args: &Steps) -> Result {
    let dir = run.new_dir()?;
    let builder = Node::builder(&dir).workflow::<Calls>();
    let node = builder.activity(ActivitySettings::default(), |_: Count, _| async { Ok(1) });
    let node = node.start().await?;
    let probe = run.probe(0).await?;
    for (order, sizes) in [("sequence", &args.sequence), ("fan-out", &args.fan_out)] {
        let mut first = None;
        for &count in sizes {
            let runs = args.total.div_ceil(count);
            let (began, cpu) = (Instant::now(), system::cpu_seconds()?);
            for number in 0..runs {
                let one =
                    node.entity::<workflow::Run<Calls>>(&format!("{order}{count}-{number}"))?;
                one.ask(Start(Calls { count, at_once: order == "fan-out" })).await?;
                if run.busy(order, one.result()).await?? != count as u64 {
                    return Err("a workflow has lost or repeated a step".into());
                }
            }
            let steps = (runs * count) as f64;
            let rate = steps / began.elapsed().as_secs_f64();
            let cpu_us = (system::cpu_seconds()? - cpu) * 1e6 / steps;
            let row = Row::new("steps")
                .with("order", order)
                .with("steps", count)
                .number("steps_per_s", rate)
                .number("cpu_us", cpu_us)
                .number("cpu_ratio", cpu_us / *first.get_or_insert(cpu_us));
            run.print(row, rate, probe.clone())?;
        }
    }
    node.shutdown().await;
    Ok(std::fs::remove_dir_all(&dir)?)
}
