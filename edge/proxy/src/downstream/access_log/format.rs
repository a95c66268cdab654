//! Formats entries as lines, in the configured format.

use std::borrow::Cow;
use std::io::Write as _;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use http::Version;
use meridian_config::edge::access_log::{Field, Layout, Part};
use meridian_config::signed_path::strip_token_from_url;

use crate::downstream::access_log::entry::{EntryView, TextField};
use crate::downstream::access_log::{escape, mask};

const MONTHS: [&str; 12] =
    ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];

#[derive(Debug)]
pub(super) struct Formatter {
    layout: Layout,
    /// Whether queries are written.
    queries: bool,
    /// The query parameters that carry the signatures of any site.
    pub(super) signatures: Arc<Vec<String>>,
    time_cache: TimestampCache,
}

/// The last formatted second, which thousands of lines may share.
#[derive(Debug, Default)]
struct TimestampCache {
    unix_secs: u64,
    /// `2026-01-31T12:00:00`
    iso: String,
    /// `31/Jan/2026:12:00:00 +0000`
    combined: String,
}

impl TimestampCache {
    fn update(&mut self, unix_secs: u64) -> &Self {
        if self.iso.is_empty() || self.unix_secs != unix_secs {
            let time = SystemTime::UNIX_EPOCH + Duration::from_secs(unix_secs);
            let iso = humantime::format_rfc3339_seconds(time).to_string();
            let part = |from: usize, to: usize| iso.get(from..to).unwrap_or_default();
            let month = part(5, 7).parse::<usize>().ok().and_then(|month| month.checked_sub(1));
            let month = month.and_then(|month| MONTHS.get(month)).copied().unwrap_or_default();
            let year = part(0, 4);
            let day = part(8, 10);
            let clock = part(11, 19);
            self.combined = format!("{day}/{month}/{year}:{clock} +0000");
            self.iso = part(0, 19).to_owned();
            self.unix_secs = unix_secs;
        }
        self
    }
}

impl Formatter {
    pub(super) fn new(layout: Layout, queries: bool) -> Self {
        Self { layout, queries, signatures: Arc::default(), time_cache: TimestampCache::default() }
    }

    /// Writes the line of `view`, including the newline.
    pub(super) fn write(&mut self, out: &mut Vec<u8>, view: &EntryView<'_>) {
        let unix_time =
            view.entry.received_at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        self.time_cache.update(unix_time.as_secs());
        match &self.layout {
            Layout::Json => self.write_json_object(out, view, unix_time.subsec_micros()),
            Layout::Text(parts) => {
                for part in parts {
                    match part {
                        Part::Text(text) => out.extend_from_slice(text.as_bytes()),
                        Part::Field { field, quoted } => {
                            let start = out.len();
                            self.write_field(out, view, *field, *quoted);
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
    fn write_field(&self, out: &mut Vec<u8>, view: &EntryView<'_>, field: Field, quoted: bool) {
        let entry = view.entry;
        let mut text = |text: &[u8]| escape::write_text(out, text, quoted);
        match field {
            Field::Time => out.extend_from_slice(self.time_cache.combined.as_bytes()),
            Field::Site => text(view.text(TextField::Site)),
            Field::Host => text(view.text(TextField::Host)),
            Field::Method => text(view.text(TextField::Method)),
            Field::UserAgent => text(view.text(TextField::UserAgent)),
            Field::Referer => text(&self.masked_referer(view)),
            Field::Protocol => text(protocol_names(entry.protocol).0.as_bytes()),
            Field::Scheme => text(entry.scheme.as_bytes()),
            Field::Tls => text(entry.tls.unwrap_or_default().as_bytes()),
            Field::Outcome => text(entry.outcome.as_bytes()),
            Field::Timestamp => {
                let unix_time =
                    entry.received_at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
                self.write_timestamp(out, unix_time.subsec_micros());
            }
            Field::Client => write_address(out, entry.client),
            Field::Path => {
                escape::write_url(out, view.text(TextField::Path));
                let query = view.text(TextField::Query);
                if self.queries && !query.is_empty() {
                    out.push(b'?');
                    mask::write_masked_query(out, query, &self.signatures);
                }
            }
            Field::Status => write_number(out, entry.status.into()),
            Field::Bytes => write_number(out, entry.bytes_sent),
            Field::Duration => write_seconds(out, entry.duration),
            Field::FirstByte => {
                entry.first_byte.into_iter().for_each(|time| write_seconds(out, time))
            }
            Field::Upstream => {
                entry.upstream_time.into_iter().for_each(|time| write_seconds(out, time))
            }
            Field::Age => entry.age.into_iter().for_each(|age| write_number(out, age)),
            Field::TraceId => entry.trace.into_iter().for_each(|trace| write_display(out, trace)),
        }
    }

    fn masked_referer<'w>(&self, view: &EntryView<'w>) -> Cow<'w, [u8]> {
        let signatures = self.queries.then_some(self.signatures.as_slice());
        let url = mask::mask_url(view.text(TextField::Referer), signatures);
        if self.signatures.is_empty() {
            return url; // no site has signed links
        }
        strip_token_from_url(&url).map_or(url, Cow::Owned)
    }

    fn write_timestamp(&self, out: &mut Vec<u8>, micros: u32) {
        out.extend_from_slice(self.time_cache.iso.as_bytes());
        out.push(b'.');
        write_six_digits(out, micros);
        out.push(b'Z');
    }

    /// Writes a JSON object with the names of OpenTelemetry's HTTP conventions. Omits missing
    /// values.
    fn write_json_object(&self, out: &mut Vec<u8>, view: &EntryView<'_>, micros: u32) {
        let entry = view.entry;
        out.extend_from_slice(b"{\"timestamp\":\"");
        self.write_timestamp(out, micros);
        out.extend_from_slice(b"\",\"client.address\":\"");
        write_address(out, entry.client);
        out.push(b'"');
        write_string(out, "http.request.method", view.text(TextField::Method));
        write_string(out, "url.scheme", entry.scheme.as_bytes());
        write_key(out, "url.path");
        out.push(b'"');
        escape::write_url(out, view.text(TextField::Path));
        out.push(b'"');
        let query = view.text(TextField::Query);
        if self.queries && !query.is_empty() {
            write_key(out, "url.query");
            out.push(b'"');
            mask::write_masked_query(out, query, &self.signatures);
            out.push(b'"');
        }
        write_string(out, "server.address", view.text(TextField::Host));
        write_string(out, "network.protocol.name", b"http");
        write_string(out, "network.protocol.version", protocol_names(entry.protocol).1.as_bytes());
        write_string(out, "tls.protocol.version", entry.tls.unwrap_or_default().as_bytes());
        write_key(out, "http.response.status_code");
        write_number(out, entry.status.into());
        write_key(out, "http.response.body.size");
        write_number(out, entry.bytes_sent);
        write_string(out, "user_agent.original", view.text(TextField::UserAgent));
        let referer = self.masked_referer(view);
        if !referer.is_empty() {
            write_key(out, "http.request.header.referer");
            out.extend_from_slice(b"[\"");
            escape::write_json(out, &referer);
            out.extend_from_slice(b"\"]");
        }
        if let Some(trace) = entry.trace {
            write_key(out, "trace_id");
            out.push(b'"');
            write_display(out, trace);
            out.push(b'"');
        }
        write_string(out, "meridian.site", view.text(TextField::Site));
        write_string(out, "meridian.outcome", entry.outcome.as_bytes());
        let times = [
            ("meridian.duration", Some(entry.duration)),
            ("meridian.first_byte", entry.first_byte),
            ("meridian.upstream", entry.upstream_time),
        ];
        for (name, time) in times {
            if let Some(time) = time {
                write_key(out, name);
                write_seconds(out, time);
            }
        }
        if let Some(age) = entry.age {
            write_key(out, "meridian.age");
            write_number(out, age);
        }
        out.push(b'}');
    }
}

/// The version of HTTP as in request lines, and as a number.
const fn protocol_names(version: Version) -> (&'static str, &'static str) {
    match version {
        Version::HTTP_09 => ("HTTP/0.9", "0.9"),
        Version::HTTP_10 => ("HTTP/1.0", "1.0"),
        Version::HTTP_2 => ("HTTP/2.0", "2"),
        Version::HTTP_3 => ("HTTP/3.0", "3"),
        _ => ("HTTP/1.1", "1.1"),
    }
}

fn write_key(out: &mut Vec<u8>, name: &str) {
    out.extend_from_slice(b",\"");
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b"\":");
}

/// Writes a string member, unless it is empty.
fn write_string(out: &mut Vec<u8>, name: &str, value: &[u8]) {
    if !value.is_empty() {
        write_key(out, name);
        out.push(b'"');
        escape::write_json(out, value);
        out.push(b'"');
    }
}

fn write_display(out: &mut Vec<u8>, value: impl std::fmt::Display) {
    write!(out, "{value}").expect("memory takes every byte");
}

fn write_address(out: &mut Vec<u8>, address: IpAddr) {
    let IpAddr::V4(address) = address else { return write_display(out, address) };
    for (index, part) in address.octets().into_iter().enumerate() {
        if index > 0 {
            out.push(b'.');
        }
        write_number(out, part.into());
    }
}

/// Writes seconds with six decimals, like `0.001234`.
fn write_seconds(out: &mut Vec<u8>, time: Duration) {
    write_number(out, time.as_secs());
    out.push(b'.');
    write_six_digits(out, time.subsec_micros());
}

/// Writes a decimal number without `write!`, which is slow: each line has several numbers.
fn write_number(out: &mut Vec<u8>, mut number: u64) {
    let start = out.len();
    loop {
        out.push(ascii_digit(number % 10));
        number /= 10;
        if number == 0 {
            break;
        }
    }
    out.get_mut(start..).unwrap_or_default().reverse();
}

fn write_six_digits(out: &mut Vec<u8>, number: u32) {
    let divisors = [100_000, 10_000, 1_000, 100, 10, 1];
    out.extend(divisors.map(|divisor| ascii_digit(u64::from(number / divisor % 10))));
}

fn ascii_digit(number: u64) -> u8 {
    u8::try_from(number).map_or(b'?', |number| b'0' + number)
}

#[cfg(test)]
mod tests;
