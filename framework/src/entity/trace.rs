//! W3C trace context, and the hook that connects it to an application's spans.

use tracing::Span;

/// The longest `tracestate` that is kept, which is the journal's limit on a metadata value.
const MAX_STATE_BYTES: usize = duractor_journal::record::MAX_NAME_BYTES;
const MAX_STATE_MEMBERS: usize = 32;
const SAMPLED: u8 = 1;
/// The flags that the specification defines: sampled, and random trace id.
const KNOWN_FLAGS: u8 = 3;

/// A position in a distributed trace, as defined by
/// [W3C Trace Context](https://www.w3.org/TR/trace-context/).
///
/// # Examples
///
/// ```
/// use duractor::TraceContext;
///
/// let header = "00-000000000000000000000000000000a1-00000000000000b2-01";
/// let trace = TraceContext::parse(header).unwrap().with_state("shop=eu");
/// assert_eq!((trace.trace_id(), trace.span_id(), trace.is_sampled()), (0xa1, 0xb2, true));
/// assert_eq!(TraceContext::parse("not a header"), None);
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceContext {
    trace_id: u128,
    span_id: u64,
    flags: u8,
    state: String,
}

impl TraceContext {
    /// Creates a context. Returns `None` if either id is 0, which is not valid.
    #[must_use]
    pub fn new(trace_id: u128, span_id: u64, sampled: bool) -> Option<Self> {
        let flags = if sampled { SAMPLED } else { 0 };
        let state = String::new();
        (trace_id != 0 && span_id != 0).then_some(Self { trace_id, span_id, flags, state })
    }

    /// Parses a `traceparent` header. Returns `None` if it is invalid, in which case the
    /// specification has the receiver ignore it together with `tracestate`.
    #[must_use]
    pub fn parse(traceparent: &str) -> Option<Self> {
        let mut fields = traceparent.trim_matches([' ', '\t']).split('-');
        let mut hex = |digits: usize| {
            let is_hex = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
            let field = fields.next().filter(|it| it.len() == digits && it.bytes().all(is_hex))?;
            u128::from_str_radix(field, 16).ok()
        };
        let version = hex(2)?;
        let trace_id = hex(32)?;
        let span_id = hex(16)?;
        let flags = hex(2)?;
        // Later versions may add fields.
        if version == 0xff || (version == 0 && fields.next().is_some()) {
            return None;
        }
        let flags = flags as u8 & KNOWN_FLAGS;
        Some(Self { flags, ..Self::new(trace_id, span_id as u64, false)? })
    }

    /// Sets the `tracestate`. Invalid members are dropped, and so are those that do not fit into
    /// 255 bytes.
    #[must_use]
    pub fn with_state(mut self, tracestate: &str) -> Self {
        self.state.clear();
        let members = tracestate.split(',').map(|member| member.trim_matches([' ', '\t']));
        for member in members.filter(|member| is_member(member)).take(MAX_STATE_MEMBERS) {
            let separator = if self.state.is_empty() { "" } else { "," };
            if self.state.len() + separator.len() + member.len() <= MAX_STATE_BYTES {
                self.state.extend([separator, member]);
            }
        }
        self
    }

    /// Returns the id of the whole trace.
    #[must_use]
    pub fn trace_id(&self) -> u128 {
        self.trace_id
    }

    /// Returns the id of the span that is the parent of whatever receives this context.
    #[must_use]
    pub fn span_id(&self) -> u64 {
        self.span_id
    }

    /// Returns whether the trace is being recorded.
    #[must_use]
    pub fn is_sampled(&self) -> bool {
        self.flags & SAMPLED != 0
    }

    /// Returns the value of the `traceparent` header.
    #[must_use]
    pub fn traceparent(&self) -> String {
        format!("00-{:032x}-{:016x}-{:02x}", self.trace_id, self.span_id, self.flags)
    }

    /// Returns the value of the `tracestate` header, which may be empty.
    #[must_use]
    pub fn tracestate(&self) -> &str {
        &self.state
    }
}

fn is_member(member: &str) -> bool {
    let in_key =
        |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-' | b'*' | b'/' | b'@');
    let in_value = |byte| matches!(byte, b' '..=b'~') && byte != b'=';
    member.split_once('=').is_some_and(|(key, value)| {
        key.starts_with(|first: char| first.is_ascii_alphanumeric())
            && key.bytes().all(in_key)
            && !value.is_empty()
            && value.bytes().all(in_value)
    })
}

/// The connection between Duractor and a tracing backend such as OpenTelemetry. Install it with
/// [`NodeBuilder::tracer`](crate::NodeBuilder::tracer).
///
/// With a tracer, a command that has no trace context takes that of the sender's current span. A
/// command that has one is handled in a span of its own, at `info` level with the target
/// `duractor::trace`, which lasts until the reply is sent. Its events, deliveries and calls then
/// refer to that span, and each attempt of a call has a span too. Commands outside any trace get no
/// span. A node without a tracer passes trace contexts on unchanged.
///
/// Both methods are called on the path of a command, so they must not block.
pub trait Tracer: Send + Sync + 'static {
    /// Returns a span's context, or `None` if the span is not part of a trace.
    fn context(&self, span: &Span) -> Option<TraceContext>;

    /// Makes a span, which has not been entered yet, a child of `parent`.
    fn set_parent(&self, span: &Span, parent: &TraceContext);
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDS: &str = "000000000000000000000000000000a1-00000000000000b2";

    #[test]
    fn traceparent_follows_the_specification() {
        let parse = |text: String| TraceContext::parse(&text).map(|it| it.traceparent());
        for valid in
            [format!(" 00-{IDS}-01\t"), format!("7c-{IDS}-f1-more"), format!("01-{IDS}-01")]
        {
            assert_eq!(parse(valid), Some(format!("00-{IDS}-01")));
        }
        let invalid = [
            String::new(),
            format!("ff-{IDS}-01"),
            format!("00-{IDS}-01-more"),
            format!("01-{IDS}-01.more"),
            format!("00-{IDS}-+1"),
            format!("00-{IDS}-é"),
            format!("00-{IDS}"),
            format!("00-{}-01", IDS.to_uppercase()),
            format!("00-{}-01", IDS.replace("a1", "00")),
            format!("00-{}-01", IDS.replace("b2", "00")),
        ];
        for text in invalid {
            assert_eq!(parse(text.clone()), None, "{text}");
        }
    }

    #[test]
    fn tracestate_keeps_whole_valid_members() {
        let state = |text: &str| TraceContext::new(1, 1, true).unwrap().with_state(text).state;
        assert_eq!(state("a=1, ,B=2,c,d=\n, t@v=x y"), "a=1,t@v=x y");
        assert_eq!(state(&format!("a=1,long={},b=2", "x".repeat(250))), "a=1,b=2");
    }
}
