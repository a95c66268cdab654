//! The parts of requests, and what RFC 9113 §8 demands of those that a server delivers.

use std::collections::BTreeMap;

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, COOKIE};
use http::{HeaderMap, HeaderValue, Method, Request};

use crate::finding::{Checked, Finding, require};

/// Each variant starts with its stream.
#[derive(Debug, PartialEq)]
pub(super) enum Part {
    Head(u32, Head),
    Data(u32, Bytes),
    Trailers(u32, HeaderMap),
    End(u32),
}

#[derive(Debug, PartialEq)]
pub(super) struct Head {
    method: Method,
    scheme: Option<String>,
    authority: Option<String>,
    path: String,
    headers: HeaderMap,
}

impl Part {
    /// Trims values, joins cookies and escapes the target, so that a server may do so without a finding.
    pub(super) fn from_request<B>(id: u32, request: &Request<B>) -> Self {
        let (uri, mut headers) = (request.uri(), trim_values(request.headers()));
        let cookies = Vec::from_iter(headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes));
        if cookies.len() > 1 {
            let joined = HeaderValue::from_bytes(cookies.join(&b"; "[..]).trim_ascii()).unwrap();
            headers.insert(COOKIE, joined);
        }
        // `as_str` shows a missing path as "/".
        let path = uri.path_and_query().filter(|_| !uri.path().is_empty());
        let path = path.map_or("", |path| path.as_str());
        let head = Head {
            method: request.method().clone(),
            scheme: uri.scheme_str().map(str::to_owned),
            authority: uri.authority().map(ToString::to_string),
            path: path.replace('"', "%22").replace('<', "%3C").replace('>', "%3E"),
            headers,
        };
        Self::Head(id, head)
    }

    pub(super) fn from_data(id: u32, data: &[u8]) -> Option<Self> {
        (!data.is_empty()).then(|| Self::Data(id, Bytes::copy_from_slice(data)))
    }
}

pub(super) fn trim_values(headers: &HeaderMap) -> HeaderMap {
    let trim =
        |value: &HeaderValue| HeaderValue::from_bytes(value.as_bytes().trim_ascii()).unwrap();
    headers.iter().map(|(name, value)| (name.clone(), trim(value))).collect()
}

impl Head {
    /// Whether h2 may reject this although we accept it on purpose: a target that we have escaped,
    /// a length of 20 digits, or `te` in another case.
    pub(super) fn is_beyond_h2(&self) -> bool {
        let mut lengths = self.headers.get_all(CONTENT_LENGTH).iter();
        let has_capitals = self.headers.get_all("te").iter().any(|value| value != "trailers");
        self.path.contains('%') || has_capitals || lengths.any(|length| length.len() > 19)
    }
}

/// Checks a head, and returns its `Content-Length`.
pub(super) fn check_head(head: &Head) -> Result<Option<u64>, Finding> {
    let has_target = match head.method {
        Method::CONNECT => head.authority.is_some() && head.path.is_empty(),
        _ if head.path == "*" => true, // nodes answer other methods than OPTIONS with 400, as over HTTP/1
        _ => head.path.starts_with('/'),
    };
    require(has_target, "invalid target delivered", head)?;
    check_headers(&head.headers)?;
    let lengths = Vec::from_iter(head.headers.get_all(CONTENT_LENGTH).iter().map(|value| {
        let digits = value.to_str().ok().filter(|text| !text.starts_with('+'));
        digits?.parse::<u64>().ok()
    }));
    let is_valid = lengths.iter().all(|length| length.is_some() && *length == lengths[0]);
    require(is_valid, "invalid content-length delivered", head)?;
    Ok(lengths.first().copied().flatten())
}

fn check_headers(headers: &HeaderMap) -> Checked {
    const HOP_BY_HOP: [&str; 5] =
        ["connection", "keep-alive", "proxy-connection", "transfer-encoding", "upgrade"];
    let is_token =
        |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9') || b"!#$%&'*+-.^_`|~".contains(&byte);
    for (name, value) in headers {
        require(name.as_str().bytes().all(is_token), "invalid header name delivered", name)?;
        let is_forbidden = HOP_BY_HOP.contains(&name.as_str())
            || name == "te" && !value.as_bytes().eq_ignore_ascii_case(b"trailers");
        require(!is_forbidden, "connection header delivered", name)?;
        let is_trimmed = value.as_bytes().trim_ascii() == value.as_bytes();
        require(is_trimmed, "header value with outer whitespace delivered", value)?;
    }
    Ok(())
}

/// The requests that a server has delivered so far.
#[derive(Default)]
pub(super) struct Requests {
    last: u32,
    /// For each incomplete request, the rest of its `Content-Length`.
    open: BTreeMap<u32, Option<u64>>,
}

impl Requests {
    pub(super) fn check_part(&mut self, part: &Part) -> Checked {
        let not_open = || Finding::new("part of a request that is not open", part);
        match part {
            Part::Head(id, head) => {
                require(id % 2 == 1 && *id > self.last, "invalid stream id delivered", id)?;
                self.last = *id;
                self.open.insert(*id, check_head(head)?);
                Ok(())
            }
            Part::Data(id, data) => {
                let Some(left) = self.open.get_mut(id).ok_or_else(not_open)? else { return Ok(()) };
                require(*left >= data.len() as u64, "body exceeds content-length", id)?;
                *left -= data.len() as u64;
                Ok(())
            }
            Part::Trailers(_, trailers) => check_headers(trailers),
            Part::End(id) => {
                let left = self.open.remove(id).ok_or_else(not_open)?;
                require(left.unwrap_or(0) == 0, "body is shorter than content-length", id)
            }
        }
    }
}
