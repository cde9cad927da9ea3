//! The case for what a journal reports about its upkeep.

use super::*;
use crate::{encryption::KeyUsage, origin::Origin};

/// A journal that has just been created and written to reports just that.
pub async fn reports_agree_with_what_happened<P: Provider>(provider: &P) {
    let kit = Kit::open(provider).await;
    let journal = kit.journal();
    let commits = || journal.stats().map(|stats| stats.commits.count());
    let before = commits();
    kit.append_rounds(&[entity("a")], 3, 1).await;
    kit.maintain().await;
    assert!(before.is_none() || commits() > before, "commits are not counted");

    let usage = journal.key_usage();
    assert_eq!(usage, KeyUsage::totals(usage.clone()), "keys must be listed once, in order");
    let has_files = journal.stats().is_some_and(|stats| stats.log_bytes > 0);
    assert!(!has_files || usage.iter().any(|key| key.files > 0), "files have no key's usage");
    assert_eq!(journal.rest_after(Duration::ZERO), Duration::ZERO, "a rest after no work");

    let has_scrub = journal.scrub_status().is_some();
    assert!(has_scrub || !journal.start_scrub(), "a scrub has started without a status");
    assert_eq!(journal.scrub_status().unwrap_or_default().found, 0, "damage in a new journal");
    let has_leftovers = journal.tier().is_some_and(|tier| tier.status().has_leftovers);
    assert!(!has_leftovers, "a new tier has leftovers");
    let origin = journal.directory().and_then(|directory| directory.origin());
    assert!(origin.is_none_or(|(origin, _)| origin == Origin::Same), "a new journal is a copy");
}
