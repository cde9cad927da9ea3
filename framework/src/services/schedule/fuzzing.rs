//! The fuzz target for cron expressions.

use duractor_journal::Timestamp;

use super::calendar::Calendar;

/// Parses an expression and finds its next occurrence. Returns whether it is valid.
pub(crate) fn expression(text: &str) -> bool {
    // The search for a distant year takes seconds without optimization.
    let mut numbers = text.split(|it: char| !it.is_ascii_digit()).flat_map(str::parse::<u16>);
    if numbers.any(|number| (2050..=5000).contains(&number)) {
        return false;
    }
    let Ok(calendar) = Calendar::new("task", text.into()) else { return false };
    let stored = Calendar::new("task", calendar.expression().into()).expect("it was valid");
    assert_eq!(stored.expression(), calendar.expression());
    // This is one second before the clocks in Europe skip an hour.
    let now = Timestamp(1_743_296_399_000);
    assert!(calendar.after(now).is_none_or(|next| next > now));
    true
}
