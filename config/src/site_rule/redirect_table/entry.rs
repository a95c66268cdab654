//! One redirect of a table.

use std::borrow::Cow;
use std::fmt::Write;

use crate::site_rule::redirect::STATUSES;
use crate::units::Host;

/// The status of a row that has none.
pub(super) const DEFAULT_STATUS: u16 = 302;

/// One redirect, in ASCII.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The source: an optional host, the path and an optional query: `/a`, `shop.example/a?b`.
    pub from: String,
    /// The target: a path or a URL.
    pub to: String,
    /// The redirect's status code.
    pub status: u16,
}

impl Entry {
    /// Validates and encodes a redirect. The error is a rule for its row.
    pub(super) fn new(from: &str, to: &str, status: Option<u16>) -> Result<Self, String> {
        if to.is_empty() {
            return Err("must have a source and a target, such as /old,/new".to_owned());
        } else if from.contains(['*', '#']) {
            return Err("has * or # in its source, which must be exact: use redirect".to_owned());
        }
        let invalid = |what| format!("must have a path such as /a or an http(s) URL as its {what}");
        let (_, host, path) = split_url(from).ok_or_else(|| invalid("source"))?;
        let from = [strip_port(&host), &path].concat();
        let (scheme, host, path) = split_url(to).ok_or_else(|| invalid("target"))?;
        let status = status.filter(|status| STATUSES.contains(status));
        let status = status.ok_or("must have the status 301, 302, 303, 307 or 308")?;
        Ok(Self { from, to: [scheme, &host, &path].concat(), status })
    }

    /// Whether the target has a query, which takes the place of the request's.
    pub(super) fn has_target_query(&self) -> bool {
        self.to.split('#').next().is_some_and(|url| url.contains('?'))
    }

    /// Keeps the request's query from being appended to the target.
    pub(super) fn drop_query(&mut self) {
        // A source has no scheme, so a row from HTTP to HTTPS also matches requests for its target.
        let is_own_target = self.to.split_once("://").is_some_and(|(_, url)| url == self.from);
        if !self.has_target_query() && !is_own_target {
            self.to.insert(self.to.find('#').unwrap_or(self.to.len()), '?');
        }
    }
}

pub(super) fn strip_port(host: &str) -> &str {
    host.rsplit_once(':').filter(|_| !host.ends_with(']')).map_or(host, |(name, _)| name)
}

/// Splits a URL into the scheme with `://`, the host and the rest, in ASCII. For a path, the first
/// two are empty.
fn split_url(url: &str) -> Option<(&'static str, String, Cow<'_, str>)> {
    if url.starts_with('/') {
        return (!url.starts_with("//")).then(|| ("", String::new(), encode_path(url)));
    }
    let (scheme, rest) = url.split_once("//")?;
    let is_scheme = |known: &&str| known.trim_end_matches('/').eq_ignore_ascii_case(scheme);
    let scheme = ["http://", "https://"].into_iter().find(is_scheme)?;
    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let (host, port) = authority.split_at(authority.rfind(':').unwrap_or(authority.len()));
    let host = format!("{}{port}", host.parse::<Host>().ok()?).parse::<Host>().ok()?;
    let slash = if path.starts_with('/') { "" } else { "/" };
    Some((scheme, host.to_string(), [slash, &encode_path(path)].concat().into()))
}

/// Percent-encodes the same characters as browsers.
fn encode_path(text: &str) -> Cow<'_, str> {
    let is_plain =
        |byte: u8| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'<' | b'>' | b'\\' | b'`');
    if text.bytes().all(is_plain) {
        return text.into();
    }
    let mut encoded = String::with_capacity(text.len());
    for byte in text.bytes() {
        if is_plain(byte) {
            encoded.push(byte.into());
        } else {
            write!(encoded, "%{byte:02X}").expect("a string takes all text");
        }
    }
    encoded.into()
}
