//! Makes lines from entries, in the format of the configuration.

use std::borrow::Cow;
use std::io::Write as _;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use http::Version;
use meridian_config::edge::access_log::{Field, Layout, Part};
use meridian_config::signed_path::strip_token_from_url;

use crate::downstream::access_log::entry::{Text, Whole};
use crate::downstream::access_log::{escape, mask};

const MONTHS: [&str; 12] =
    ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];

/// What lines are made by.
#[derive(Debug)]
pub(super) struct Formatter {
    layout: Layout,
    /// Whether queries are written.
    queries: bool,
    /// The parameters with the signatures of all sites.
    pub(super) signatures: Arc<Vec<String>>,
    second: Second,
}

/// The last second that was written: there are thousands of lines with the same one.
#[derive(Debug, Default)]
struct Second {
    /// Since 1970.
    number: u64,
    /// `2026-01-31T12:00:00`
    iso: String,
    /// `31/Jan/2026:12:00:00 +0000`
    combined: String,
}

impl Second {
    fn of(&mut self, number: u64) -> &Self {
        if self.iso.is_empty() || self.number != number {
            let time = SystemTime::UNIX_EPOCH + Duration::from_secs(number);
            let iso = humantime::format_rfc3339_seconds(time).to_string();
            let part = |from: usize, to: usize| iso.get(from..to).unwrap_or_default();
            let month = part(5, 7).parse::<usize>().ok().and_then(|month| month.checked_sub(1));
            let month = month.and_then(|month| MONTHS.get(month)).copied().unwrap_or_default();
            let (year, day, clock) = (part(0, 4), part(8, 10), part(11, 19));
            self.combined = format!("{day}/{month}/{year}:{clock} +0000");
            self.iso = part(0, 19).to_owned();
            self.number = number;
        }
        self
    }
}

impl Formatter {
    pub(super) fn new(layout: Layout, queries: bool) -> Self {
        Self { layout, queries, signatures: Arc::default(), second: Second::default() }
    }

    /// Writes the line of `whole`, with its end.
    pub(super) fn write(&mut self, out: &mut Vec<u8>, whole: &Whole<'_>) {
        let since = whole.entry.came.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        self.second.of(since.as_secs());
        match &self.layout {
            Layout::Json => self.object(out, whole, since.subsec_micros()),
            Layout::Text(parts) => {
                for part in parts {
                    match part {
                        Part::Text(text) => out.extend_from_slice(text.as_bytes()),
                        Part::Field { field, quoted } => {
                            let start = out.len();
                            self.field(out, whole, *field, *quoted);
                            if out.len() == start {
                                out.push(b'-');
                            }
                        }
                    }
                }
            }
        }
        out.push(b'\n');
    }

    /// Writes the value of a field; nothing if the request has none.
    fn field(&self, out: &mut Vec<u8>, whole: &Whole<'_>, field: Field, quoted: bool) {
        let entry = whole.entry;
        let mut text = |text: &[u8]| escape::text(out, text, quoted);
        match field {
            Field::Time => out.extend_from_slice(self.second.combined.as_bytes()),
            Field::Site => text(whole.text(Text::Site)),
            Field::Host => text(whole.text(Text::Host)),
            Field::Method => text(whole.text(Text::Method)),
            Field::UserAgent => text(whole.text(Text::UserAgent)),
            Field::Referer => text(&self.referer(whole)),
            Field::Protocol => text(protocol(entry.protocol).0.as_bytes()),
            Field::Scheme => text(entry.scheme.as_bytes()),
            Field::Tls => text(entry.tls.unwrap_or_default().as_bytes()),
            Field::Outcome => text(entry.outcome.as_bytes()),
            Field::Timestamp => {
                let since = entry.came.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
                self.timestamp(out, since.subsec_micros());
            }
            Field::Client => address(out, entry.client),
            Field::Path => {
                escape::url(out, whole.text(Text::Path));
                let query = whole.text(Text::Query);
                if self.queries && !query.is_empty() {
                    out.push(b'?');
                    mask::query(out, query, &self.signatures);
                }
            }
            Field::Status => number(out, entry.status.into()),
            Field::Bytes => number(out, entry.sent),
            Field::Duration => seconds(out, entry.took),
            Field::FirstByte => entry.first_byte.into_iter().for_each(|time| seconds(out, time)),
            Field::Upstream => entry.waited.into_iter().for_each(|time| seconds(out, time)),
            Field::TraceId => entry.trace.into_iter().for_each(|trace| shown(out, trace)),
        }
    }

    fn referer<'w>(&self, whole: &Whole<'w>) -> Cow<'w, [u8]> {
        let signatures = self.queries.then_some(self.signatures.as_slice());
        let url = mask::url(whole.text(Text::Referer), signatures);
        if self.signatures.is_empty() {
            return url; // no site has signed links
        }
        strip_token_from_url(&url).map_or(url, Cow::Owned)
    }

    fn timestamp(&self, out: &mut Vec<u8>, micros: u32) {
        out.extend_from_slice(self.second.iso.as_bytes());
        out.push(b'.');
        six_digits(out, micros);
        out.push(b'Z');
    }

    /// Writes an object with the names of OpenTelemetry's conventions for HTTP, and without values that the
    /// request does not have.
    fn object(&self, out: &mut Vec<u8>, whole: &Whole<'_>, micros: u32) {
        let entry = whole.entry;
        out.extend_from_slice(b"{\"timestamp\":\"");
        self.timestamp(out, micros);
        out.extend_from_slice(b"\",\"client.address\":\"");
        address(out, entry.client);
        out.push(b'"');
        string(out, "http.request.method", whole.text(Text::Method));
        string(out, "url.scheme", entry.scheme.as_bytes());
        key(out, "url.path");
        out.push(b'"');
        escape::url(out, whole.text(Text::Path));
        out.push(b'"');
        let query = whole.text(Text::Query);
        if self.queries && !query.is_empty() {
            key(out, "url.query");
            out.push(b'"');
            mask::query(out, query, &self.signatures);
            out.push(b'"');
        }
        string(out, "server.address", whole.text(Text::Host));
        string(out, "network.protocol.name", b"http");
        string(out, "network.protocol.version", protocol(entry.protocol).1.as_bytes());
        string(out, "tls.protocol.version", entry.tls.unwrap_or_default().as_bytes());
        key(out, "http.response.status_code");
        number(out, entry.status.into());
        key(out, "http.response.body.size");
        number(out, entry.sent);
        string(out, "user_agent.original", whole.text(Text::UserAgent));
        let referer = self.referer(whole);
        if !referer.is_empty() {
            key(out, "http.request.header.referer");
            out.extend_from_slice(b"[\"");
            escape::json(out, &referer);
            out.extend_from_slice(b"\"]");
        }
        if let Some(trace) = entry.trace {
            key(out, "trace_id");
            out.push(b'"');
            shown(out, trace);
            out.push(b'"');
        }
        string(out, "meridian.site", whole.text(Text::Site));
        string(out, "meridian.outcome", entry.outcome.as_bytes());
        let times = [
            ("meridian.duration", Some(entry.took)),
            ("meridian.first_byte", entry.first_byte),
            ("meridian.upstream", entry.waited),
        ];
        for (name, time) in times {
            if let Some(time) = time {
                key(out, name);
                seconds(out, time);
            }
        }
        out.push(b'}');
    }
}

/// The version of HTTP as in request lines, and as a number.
const fn protocol(version: Version) -> (&'static str, &'static str) {
    match version {
        Version::HTTP_09 => ("HTTP/0.9", "0.9"),
        Version::HTTP_10 => ("HTTP/1.0", "1.0"),
        Version::HTTP_2 => ("HTTP/2.0", "2"),
        Version::HTTP_3 => ("HTTP/3.0", "3"),
        _ => ("HTTP/1.1", "1.1"),
    }
}

fn key(out: &mut Vec<u8>, name: &str) {
    out.extend_from_slice(b",\"");
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b"\":");
}

/// A text, unless it is empty.
fn string(out: &mut Vec<u8>, name: &str, value: &[u8]) {
    if !value.is_empty() {
        key(out, name);
        out.push(b'"');
        escape::json(out, value);
        out.push(b'"');
    }
}

fn shown(out: &mut Vec<u8>, value: impl std::fmt::Display) {
    write!(out, "{value}").expect("memory takes every byte");
}

fn address(out: &mut Vec<u8>, address: IpAddr) {
    let IpAddr::V4(address) = address else { return shown(out, address) };
    for (at, part) in address.octets().into_iter().enumerate() {
        if at > 0 {
            out.push(b'.');
        }
        number(out, part.into());
    }
}

/// `0.001234`
fn seconds(out: &mut Vec<u8>, time: Duration) {
    number(out, time.as_secs());
    out.push(b'.');
    six_digits(out, time.subsec_micros());
}

/// Digits without `write!`: there are several numbers in each line.
fn number(out: &mut Vec<u8>, mut number: u64) {
    let start = out.len();
    loop {
        out.push(digit(number % 10));
        number /= 10;
        if number == 0 {
            break;
        }
    }
    out.get_mut(start..).unwrap_or_default().reverse();
}

fn six_digits(out: &mut Vec<u8>, number: u32) {
    let places = [100_000, 10_000, 1_000, 100, 10, 1];
    out.extend(places.map(|place| digit(u64::from(number / place % 10))));
}

fn digit(number: u64) -> u8 {
    u8::try_from(number).map_or(b'?', |number| b'0' + number)
}

#[cfg(test)]
mod tests;
