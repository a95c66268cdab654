//! W3C Trace Context: the headers `traceparent` and `tracestate`, which tie requests to a trace.
//!
//! Parses, creates and writes them. Which senders are trusted, and what is recorded, is decided
//! elsewhere.
//!
//! # Invariants
//! - An invalid `traceparent` is treated as absent, and so is its `tracestate`.
//! - Written headers have version 00, whatever the version of the received ones.

use std::fmt;

use http::header::{HeaderMap, HeaderName, HeaderValue};

/// The trace and the span that a request belongs to.
pub const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
/// Vendor-specific trace data.
pub const TRACESTATE: HeaderName = HeaderName::from_static("tracestate");

/// Length of a version 00 `traceparent`: version, trace ID, span ID and flags in hex, joined by
/// hyphens.
const TRACEPARENT_LEN: usize = 55;
/// Max members of `tracestate`.
const MAX_MEMBERS: usize = 32;
const SAMPLED: u8 = 1;
/// Flag: the trace ID is random. Only defined for version 00.
const RANDOM: u8 = 2;

/// Identifies a span of a trace, as in `traceparent`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceContext {
    trace: TraceId,
    span: u64,
    flags: u8,
}

/// A trace ID. It is written as 32 hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct TraceId(u128);

impl fmt::Display for TraceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl TraceId {
    /// The ID as an integer.
    pub const fn get(self) -> u128 {
        self.0
    }
}

impl TraceContext {
    /// Parses `traceparent`. `None` if it is absent, repeated or invalid.
    pub fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let mut lines = headers.get_all(TRACEPARENT).iter();
        let first = lines.next()?;
        if lines.next().is_some() { None } else { Self::parse(first.as_bytes()) }
    }

    /// Parses the value of `traceparent`. Later versions may only append to version 00.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let (head, suffix) = text.split_at_checked(TRACEPARENT_LEN)?;
        let mut parts = head.split(|byte| *byte == b'-');
        let mut part = |digits: usize| parse_hex(parts.next().filter(|part| part.len() == digits)?);
        let version = part(2)?;
        let trace = part(32)?;
        let span = part(16)?;
        let flags = part(2)?;
        let is_complete = match version {
            0 => suffix.is_empty(),
            0xff => false,
            _ => suffix.first().is_none_or(|byte| *byte == b'-'),
        };
        let known_flags = if version == 0 { SAMPLED | RANDOM } else { SAMPLED };
        (is_complete && trace != 0 && span != 0).then_some(Self {
            trace: TraceId(trace),
            span: u64::try_from(span).ok()?,
            flags: u8::try_from(flags).ok()? & known_flags,
        })
    }

    /// The first span of a new trace.
    pub fn new_root(is_sampled: bool) -> Self {
        // An all-zero ID is invalid.
        let trace = TraceId(rand::random::<u128>().max(1));
        Self { trace, span: new_span_id(), flags: if is_sampled { SAMPLED } else { 0 } }
    }

    /// A new span of the same trace.
    #[must_use]
    pub fn child(self) -> Self {
        Self { span: new_span_id(), ..self }
    }

    /// The same span, marked so that downstream nodes do not record it.
    #[must_use]
    pub const fn unsampled(self) -> Self {
        Self { flags: self.flags & !SAMPLED, ..self }
    }

    /// Whether the trace is recorded.
    pub const fn is_sampled(self) -> bool {
        self.flags & SAMPLED != 0
    }

    pub const fn trace_id(self) -> TraceId {
        self.trace
    }

    pub const fn span_id(self) -> u64 {
        self.span
    }

    /// The flags of the trace.
    pub const fn flags(self) -> u8 {
        self.flags
    }

    /// The value of `traceparent`.
    pub fn to_value(self) -> HeaderValue {
        HeaderValue::try_from(self.to_string()).expect("digits and hyphens fit into a field")
    }
}

impl fmt::Display for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{}-{:016x}-{:02x}", self.trace, self.span, self.flags)
    }
}

/// The trace ID of a request with these headers, for logs.
pub fn trace_id(headers: &HeaderMap) -> Option<TraceId> {
    TraceContext::from_headers(headers).map(TraceContext::trace_id)
}

/// The `tracestate` headers, joined into one line. `None` if they are absent, empty or invalid.
pub fn parse_tracestate(headers: &HeaderMap) -> Option<HeaderValue> {
    let lines = headers.get_all(TRACESTATE).iter().map(HeaderValue::to_str);
    let text = lines.collect::<Result<Vec<_>, _>>().ok()?.join(",");
    let members = text.split(',').map(|member| member.trim_matches([' ', '\t']));
    let members: Vec<&str> = members.filter(|member| !member.is_empty()).collect();
    let is_valid = (1..=MAX_MEMBERS).contains(&members.len())
        && members.iter().all(|member| {
            member.split_once('=').is_some_and(|(key, value)| is_key(key) && is_value(value))
        });
    is_valid.then(|| HeaderValue::try_from(members.join(",")).ok())?
}

/// Replaces both headers. `state` is the `tracestate` that belongs to `context`.
pub fn write_headers(headers: &mut HeaderMap, context: TraceContext, state: Option<HeaderValue>) {
    headers.insert(TRACEPARENT, context.to_value());
    match state {
        Some(state) => drop(headers.insert(TRACESTATE, state)),
        None => drop(headers.remove(TRACESTATE)),
    }
}

fn new_span_id() -> u64 {
    rand::random::<u64>().max(1)
}

/// Parses lowercase hexadecimal digits. Uppercase letters are invalid.
fn parse_hex(digits: &[u8]) -> Option<u128> {
    digits.iter().try_fold(0, |number, digit| {
        let value = match digit {
            b'0'..=b'9' => digit - b'0',
            b'a'..=b'f' => digit - b'a' + 10,
            _ => return None,
        };
        Some(number << 4 | u128::from(value))
    })
}

/// Whether `key` is a valid `tracestate` key: `system` or `tenant@system`.
fn is_key(key: &str) -> bool {
    let is_name = |name: &str, max_len: usize, is_valid_start: fn(u8) -> bool| {
        name.len() <= max_len
            && name.bytes().next().is_some_and(is_valid_start)
            && name.bytes().all(|byte| {
                byte.is_ascii_lowercase()
                    || byte.is_ascii_digit()
                    || matches!(byte, b'_' | b'-' | b'*' | b'/')
            })
    };
    let is_letter = |byte: u8| byte.is_ascii_lowercase();
    match key.split_once('@') {
        None => is_name(key, 256, is_letter),
        Some((tenant, system)) => {
            is_name(tenant, 241, |byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
                && is_name(system, 14, is_letter)
        }
    }
}

fn is_value(value: &str) -> bool {
    (1..=256).contains(&value.len())
        && value.bytes().all(|byte| matches!(byte, b' '..=b'~') && byte != b'=')
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;

    use super::{TRACEPARENT, TRACESTATE, TraceContext, parse_tracestate, trace_id, write_headers};

    const TRACE: &str = "12345678901234567890123456789012";
    const SPAN: &str = "1234567890123456";

    fn fields(name: &http::HeaderName, lines: &[&str]) -> HeaderMap {
        let mut fields = HeaderMap::new();
        for line in lines {
            fields.append(name, line.parse().unwrap());
        }
        fields
    }

    /// The rows are those of the test suite of the specification.
    #[test]
    fn reads_traceparent_as_specified() {
        let rows = [
            (format!("00-{TRACE}-{SPAN}-00"), Some("00")),
            (format!("00-{TRACE}-{SPAN}-01"), Some("01")),
            (format!("00-{TRACE}-{SPAN}-03"), Some("03")),
            (format!("00-{TRACE}-{SPAN}-ff"), Some("03")),
            (format!("00-{TRACE}-{SPAN}-01."), None),
            (format!("00-{TRACE}-{SPAN}-01-later"), None),
            (format!("cc-{TRACE}-{SPAN}-01"), Some("01")),
            (format!("cc-{TRACE}-{SPAN}-ff-later"), Some("01")),
            (format!("cc-{TRACE}-{SPAN}-01.later"), None),
            (format!("ff-{TRACE}-{SPAN}-01"), None),
            (format!(".0-{TRACE}-{SPAN}-01"), None),
            (format!("CC-{TRACE}-{SPAN}-01"), None),
            (format!("000-{TRACE}-{SPAN}-01"), None),
            (format!("0-{TRACE}-{SPAN}-01"), None),
            (format!("00-{}-{SPAN}-01", "0".repeat(32)), None),
            (format!("00-{}-{SPAN}-01", TRACE.replace('9', "A")), None),
            (format!("00-{TRACE}3-{SPAN}-01"), None),
            (format!("00-{}-{SPAN}-01", &TRACE[1..]), None),
            (format!("00-{TRACE}-{}-01", "0".repeat(16)), None),
            (format!("00-{TRACE}-{}-01", SPAN.replace('1', ".")), None),
            (format!("00-{TRACE}-{SPAN}7-01"), None),
            (format!("00-{TRACE}-{SPAN}-.0"), None),
            (format!("00-{TRACE}-{SPAN}-001"), None),
            (format!("00-{TRACE}-{SPAN}-1"), None),
            (format!("00_{TRACE}_{SPAN}_01"), None),
            (String::new(), None),
        ];
        for (text, flags) in rows {
            let read = TraceContext::from_headers(&fields(&TRACEPARENT, &[&text]));
            let want = flags.map(|flags| format!("00-{TRACE}-{SPAN}-{flags}"));
            assert_eq!(read.map(|context| context.to_string()), want, "{text}");
        }
    }

    #[test]
    fn ignores_several_parents() {
        let one = format!("00-{TRACE}-{SPAN}-01");
        assert_eq!(trace_id(&fields(&TRACEPARENT, &[&one])).unwrap().to_string(), TRACE);
        assert_eq!(trace_id(&fields(&TRACEPARENT, &[&one, &one])), None);
        assert_eq!(trace_id(&HeaderMap::new()), None);
    }

    #[test]
    fn reads_tracestate_as_specified() {
        let (longest, too_long) =
            (format!("{}=1", "z".repeat(256)), format!("{}=1", "z".repeat(257)));
        let tenant = format!("{}@{}=1", "t".repeat(241), "v".repeat(14));
        let members = |count| (0..count).map(|n| format!("a{n}=1")).collect::<Vec<_>>().join(",");
        let (most, too_many) = (members(32), members(33));
        let rows: [(&[&str], Option<&str>); 20] = [
            (&["foo=1,bar=2"], Some("foo=1,bar=2")),
            (&["foo=1", "bar=2"], Some("foo=1,bar=2")),
            (&["foo=1 \t , \t bar=2,"], Some("foo=1,bar=2")),
            (&["foo=1", "", "bar=2"], Some("foo=1,bar=2")),
            (&["foo=a b;c:d"], Some("foo=a b;c:d")),
            (&["0tenant@system=1"], Some("0tenant@system=1")),
            (&[&longest], Some(&longest)),
            (&[&tenant], Some(&tenant)),
            (&[&most], Some(&most)),
            (&[&too_many], None),
            (&[&too_long], None),
            (&[""], None),
            (&[], None),
            (&["foo"], None),
            (&["foo="], None),
            (&["foo=1=2"], None),
            (&["FOO=1"], None),
            (&["foo@=1,bar=2"], None),
            (&["foo@bar@baz=1"], None),
            (&["foo =1"], None),
        ];
        for (lines, want) in rows {
            let read = parse_tracestate(&fields(&TRACESTATE, lines));
            assert_eq!(read.as_ref().map(|value| value.to_str().unwrap()), want, "{lines:?}");
        }
    }

    #[test]
    fn continues_a_trace_with_new_spans() {
        let first = TraceContext::new_root(true);
        let second = first.child();
        assert_eq!(first.trace_id(), second.trace_id());
        assert_ne!(first.span_id(), second.span_id());
        assert!(second.is_sampled() && !second.unsampled().is_sampled());
        assert_ne!(first.trace_id(), TraceContext::new_root(true).trace_id());
        let mut written = fields(&TRACESTATE, &["old=1"]);
        write_headers(&mut written, second, None);
        assert_eq!(TraceContext::from_headers(&written), Some(second));
        assert!(!written.contains_key(TRACESTATE), "it is that of another trace");
    }
}
