//! The parsers of the `duractor` command. Each function returns whether its input was valid.

// The command's package has no library.
#[path = "../../../../framework/cli/src/parse.rs"]
mod parse;

pub(super) fn time(bytes: &[u8]) -> bool {
    parse::parse_time(&String::from_utf8_lossy(bytes)).is_ok()
}

pub(super) fn duration(bytes: &[u8]) -> bool {
    parse::parse_duration(&String::from_utf8_lossy(bytes)).is_ok()
}

/// With a CA or a certificate, no address leads to plain HTTP.
pub(super) fn address(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    assert!(parse::base_url(&text, true).ok().is_none_or(|url| url.starts_with("https://")));
    parse::base_url(&text, false).is_ok()
}

pub(super) fn number(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let is_number = parse::is_number(&text);
    assert!(!is_number || text.parse::<f64>().is_ok());
    is_number
}

/// The events do not depend on how the stream is divided.
pub(super) fn events(bytes: &[u8]) -> bool {
    let read = |size: usize| {
        let mut parser = parse::EventParser::default();
        let events: Result<Vec<_>, _> = bytes.chunks(size).map(|it| parser.push(it)).collect();
        events.ok().map(|events| (events.concat(), parser.id))
    };
    let whole = read(usize::MAX);
    assert_eq!(read(3), whole);
    whole.is_some_and(|(events, _)| !events.is_empty())
}
