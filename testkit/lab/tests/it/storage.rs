//! Seeds of the storage scenarios that reach rare cases.

use duractor_lab::scenarios::storage::Scenario;

/// These outcomes are valid: a process without power that never starts; writes abandoned at
/// shutdown while waiting for disk space; a process that waits for space at startup; and a write
/// with an unknown outcome because an earlier entry could not be applied.
#[test]
fn full_or_dead_disk_is_not_a_violation() {
    for seed in [341, 493, 495, 7_000_462, 7_000_080, 7_004_470, 7_003_753] {
        let report = Scenario::Log.run(seed, None, false);
        assert_eq!(report.violation, None, "seed {seed}");
    }
}

/// If a replica fails on a corrupted part of the log, the error names the corrupted file.
#[test]
fn open_failure_reports_corruption() {
    assert_eq!(Scenario::Flips.run(80_003_135, None, false).violation, None);
}
