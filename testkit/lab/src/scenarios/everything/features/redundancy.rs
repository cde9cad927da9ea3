//! The loss of two of a backup's six locations, in the seeds that have them.
//!
//! Backups continue, and the status names both locations. Once it reports two spare locations
//! again, the backup restores the present without any two.

use super::{
    super::{
        prelude::*,
        store::{LOCATIONS, PARITY, location_of},
    },
    restoring::{self, Archive, Point},
};

pub(super) async fn lose_locations(swarm: &Swarm, mut rng: Rng) -> Checked {
    let world = swarm.primary();
    let Some(bucket) = world.bucket() else { return Ok(()) };
    // The status takes a few seconds to cover what was written under the faults.
    wait(12_000).await;
    until_spare(&world, PARITY, &[]).await?;

    let mut left: Vec<_> = (0..LOCATIONS).collect();
    let mut draw = |rng: &mut Rng| [(); PARITY].map(|()| left.swap_remove(rng.index(left.len())));
    let lost = draw(&mut rng);
    bucket.disconnect(&lost);
    swarm.write(&[1, 4, 1, 4], &mut rng).await?;
    until_spare(&world, 0, &lost).await?;
    let flush = async || restoring::ask_archiver(&world, async |it| it.flush().await).await;
    world.eventually("a restore point without two locations", flush).await?;
    restore_without(swarm, &bucket, lost, &mut rng);

    // Each location returns as it was, or is replaced by an empty one.
    let replaced: Vec<_> = lost.into_iter().filter(|_| rng.chance(0.5)).collect();
    bucket.objects().retain(|name, _| !replaced.contains(&location_of(name)));
    bucket.disconnect(&[]);
    until_spare(&world, PARITY, &[]).await?;
    restore_without(swarm, &bucket, draw(&mut rng), &mut rng);
    Ok(())
}

/// Waits until the status has this many spare locations, and names the lost ones.
async fn until_spare(world: &World, spare: usize, lost: &[usize]) -> Checked {
    let attempt = async || {
        let status = restoring::ask_archiver(world, async |it| it.status().await).await?;
        let problems = status.problems.concat();
        let are_named = lost.iter().all(|it| problems.contains(&format!("location {it} is lost")));
        match status.spare_locations == Some(spare) && are_named {
            true => Ok(()),
            false => Err(format!("{status:?}")),
        }
    };
    world.eventually(&format!("{spare} spare locations"), attempt).await
}

/// Restores the newest point of a copy in which some locations are corrupted or empty.
fn restore_without(swarm: &Swarm, bucket: &Bucket, lost: [usize; PARITY], rng: &mut Rng) {
    let copy = bucket.copy(rng);
    copy.objects().retain(|name, contents| {
        if location_of(name) == lost[0] {
            *contents = contents.slice(1..);
        }
        location_of(name) != lost[1]
    });
    let archive = Archive::new(swarm, &swarm.primary(), copy).of_the_present(swarm);
    archive.check_later(swarm, |catalog, _, _| vec![Point::latest(catalog)]);
    swarm.run.recorder.count("restores_without_two_locations");
}
