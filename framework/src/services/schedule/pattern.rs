//! A cron pattern in a time zone: which instants match, also when the zone's clocks change.
//!
//! croner only searches local times here. Its own handling of clock changes counts a list of times,
//! such as `30 2,14 * * *`, as an interval, which would then be skipped or run twice.

use std::str::FromStr;

use chrono::DateTime;
use croner::{Cron, errors::CronError};
use duractor_journal::Timestamp;

use super::zone::{DAY, Zone, bisect};

/// A parsed cron expression and the zone in which it is read.
#[derive(Debug, Clone)]
pub(super) struct Pattern {
    cron: Cron,
    zone: Zone,
    /// Whether it names times of day, which occur once however the clocks change. Otherwise it
    /// describes an interval, and matches whatever the clocks show.
    is_fixed: bool,
}

impl Pattern {
    pub(super) fn new(fields: &str, zone: Zone) -> Result<Self, CronError> {
        let cron = Cron::from_str(fields)?;
        // In this form, names such as `@hourly` have been expanded.
        let fields: Vec<&str> = cron.as_str().split_whitespace().collect();
        let time_fields = if fields.len() == 5 { 2 } else { 3 };
        let is_fixed = !fields.iter().take(time_fields).any(|field| field.contains('*'));
        Ok(Self { cron, zone, is_fixed })
    }

    /// Returns the first occurrence after this time.
    pub(super) fn after(&self, time: Timestamp) -> Option<Timestamp> {
        timestamp(self.after_second(seconds(time))?)
    }

    /// Returns the last occurrence from `first`, which must be one, up to and including `until`.
    pub(super) fn latest(&self, first: Timestamp, until: Timestamp) -> Timestamp {
        let until = seconds(until);
        let is_last = |time| self.after_second(time).is_none_or(|next| next > until);
        timestamp(bisect(seconds(first) - 1, until, is_last)).unwrap_or(first)
    }

    /// Searches the periods with a constant offset in turn.
    fn after_second(&self, time: i64) -> Option<i64> {
        let mut from = time + 1;
        loop {
            let offset = self.zone.offset(from)?;
            let passed =
                if self.is_fixed { self.zone.latest_local(time)? } else { from + offset - 1 };
            // A fixed time that the clocks skipped is due as soon as they have.
            let found = self.local_after(passed).map(|local| from.max(local - offset));
            // A pattern that has ended may still match if the clocks are about to go back.
            match self.zone.next_change(from, found.unwrap_or(from + DAY)) {
                Some(change) => from = change,
                None => return found,
            }
        }
    }

    /// Returns the first local time after this one that matches.
    fn local_after(&self, local: i64) -> Option<i64> {
        let local = DateTime::from_timestamp(local, 0)?;
        Some(self.cron.find_next_occurrence(&local, false).ok()?.timestamp())
    }
}

fn seconds(time: Timestamp) -> i64 {
    (time.0 / 1_000).cast_signed()
}

fn timestamp(seconds: i64) -> Option<Timestamp> {
    u64::try_from(seconds).ok()?.checked_mul(1_000).map(Timestamp)
}

#[cfg(test)]
mod tests {
    use std::iter::successors;

    use chrono::Utc;

    use super::*;

    /// Parses a UTC time such as `2025-03-30T01:00`.
    fn utc(time: &str) -> Timestamp {
        timestamp(format!("{time}:00Z").parse::<DateTime<Utc>>().unwrap().timestamp()).unwrap()
    }

    /// Asserts the occurrences that follow `from`, starting both on them and between them.
    #[track_caller]
    fn check(zone: &str, fields: &str, from: &str, expected: &[&str]) {
        let pattern = Pattern::new(fields, Zone::named(zone).unwrap()).unwrap();
        let expected: Vec<_> = expected.iter().map(|time| utc(time)).collect();
        let found = successors(pattern.after(utc(from)), |last| pattern.after(*last));
        assert_eq!(found.take(expected.len()).collect::<Vec<_>>(), expected);
        for two in expected.windows(2) {
            let (last, next) = (two[0], two[1]);
            for between in [last.0 + 1, last.0 + 2_700_000, last.0.midpoint(next.0), next.0 - 1] {
                let between = Timestamp(between.min(next.0 - 1));
                assert_eq!(pattern.after(between), Some(next));
                assert_eq!(pattern.latest(expected[0], between), last);
            }
            assert_eq!(pattern.latest(expected[0], next), next);
        }
    }

    // Berlin went from 02:00 to 03:00 on 2025-03-30, and from 03:00 to 02:00 on 2025-10-26, both at
    // 01:00 UTC.
    const BERLIN: &str = "Europe/Berlin";

    #[test]
    fn local_time_stays_the_same_all_year() {
        let expected = ["2025-01-01T08:00", "2025-07-01T07:00", "2026-01-01T08:00"];
        check(BERLIN, "0 9 1 1,7 *", "2024-12-01T00:00", &expected);
        check(BERLIN, "0 0 9 1 7 * 2200", "2024-12-01T00:00", &["2200-07-01T07:00"]);
        check("Asia/Kathmandu", "@daily", "2025-01-01T00:00", &["2025-01-01T18:15"]);
    }

    #[test]
    fn skipped_fixed_time_runs_when_the_clocks_change() {
        let expected = ["2025-03-29T01:30", "2025-03-30T01:00", "2025-03-31T00:30"];
        check(BERLIN, "30 2 * * *", "2025-03-29T00:00", &expected);
        let expected = ["2025-03-30T01:00", "2025-03-30T12:30"];
        check(BERLIN, "30 2,14 * * *", "2025-03-30T00:00", &expected);
        // 02:00, 02:30 and 03:00 fall on the same instant.
        let expected = ["2025-03-30T00:30", "2025-03-30T01:00", "2025-03-30T01:30"];
        check(BERLIN, "0,30 1-3 * * *", "2025-03-30T00:00", &expected);
        // Santiago skips midnight, and Apia skipped 2011-12-30 entirely.
        let expected = ["2025-09-06T04:00", "2025-09-07T04:00", "2025-09-08T03:00"];
        check("America/Santiago", "@daily", "2025-09-06T00:00", &expected);
        let expected = ["2011-12-29T22:00", "2011-12-30T10:00", "2011-12-30T22:00"];
        check("Pacific/Apia", "0 12 * * *", "2011-12-29T00:00", &expected);
    }

    #[test]
    fn repeated_fixed_time_runs_once() {
        let expected = ["2025-10-25T00:30", "2025-10-26T00:30", "2025-10-27T01:30"];
        check(BERLIN, "30 2 * * *", "2025-10-25T00:00", &expected);
        let expected = ["2025-10-26T00:00", "2025-10-26T00:30", "2025-10-26T02:00"];
        check(BERLIN, "0,30 2-3 * * *", "2025-10-25T12:00", &expected);
        // Lord Howe Island repeats half an hour.
        let expected = ["2025-04-05T14:45", "2025-04-06T15:15"];
        check("Australia/Lord_Howe", "45 1 * * *", "2025-04-05T00:00", &expected);
    }

    #[test]
    fn intervals_keep_their_length_through_both_changes() {
        for day in ["2025-03-30", "2025-10-26"] {
            let times = ["00:20", "00:40", "01:00", "01:20", "01:40", "02:00", "02:20"];
            let times = times.map(|time| format!("{day}T{time}"));
            let (from, times) = (format!("{day}T00:00"), times.each_ref().map(String::as_str));
            check(BERLIN, "*/20 * * * *", &from, &times);
            check(BERLIN, "0 0,20,40 * * * *", &from, &times);
            check(BERLIN, "@hourly", &from, &[times[2], times[5]]);
        }
    }

    #[test]
    fn interval_within_one_hour_follows_the_clocks() {
        check(BERLIN, "*/30 2 * * *", "2025-03-29T12:00", &["2025-03-31T00:00"]);
        let twice =
            ["2025-10-26T00:00", "2025-10-26T00:30", "2025-10-26T01:00", "2025-10-26T01:30"];
        check(BERLIN, "0 */30 2 26 10 * 2025", "2025-10-25T12:00", &twice);
    }

    #[test]
    fn weekdays_count_from_sunday_in_local_time() {
        // 2025-06-01 was a Sunday.
        for sunday in ["0", "7", "SUN", "sun"] {
            check("UTC", &format!("0 0 * * {sunday}"), "2025-05-27T00:00", &["2025-06-01T00:00"]);
        }
        check("UTC", "0 0 0 * * 1", "2025-05-27T00:00", &["2025-06-02T00:00"]);
        check("UTC", "0 0 * * 6", "2025-05-27T00:00", &["2025-05-31T00:00"]);
        check("Asia/Tokyo", "0 0 * * 1", "2025-05-27T00:00", &["2025-06-01T15:00"]);
    }

    #[test]
    fn time_beyond_the_calendar_has_no_occurrence() {
        for fields in ["@daily", "@hourly"] {
            let pattern = Pattern::new(fields, Zone::named(BERLIN).unwrap()).unwrap();
            assert_eq!(pattern.after(Timestamp(u64::MAX)), None);
        }
    }
}
