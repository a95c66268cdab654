//! Builds a request or trailers from a header block, unless it is malformed (RFC 9113 §8.2, §8.3).

use std::cell::RefCell;
use std::mem::{swap, take};

use bytes::{Bytes, BytesMut};
use http::header::{CONTENT_LENGTH, COOKIE};
use http::uri::{Authority, Parts, PathAndQuery, Scheme};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Uri, Version};

use crate::browser_headers::parse_browser_header;
use crate::priority::Priority;
use crate::target::{escape_target, is_path};

/// Whether a header is connection-specific, which HTTP/2 does not allow (§8.2.2). The exception is
/// `TE: trailers` in requests.
pub(crate) const fn is_connection_header(name: &[u8]) -> bool {
    matches!(
        name,
        b"connection"
            | b"keep-alive"
            | b"proxy-connection"
            | b"te"
            | b"transfer-encoding"
            | b"upgrade"
    )
}

/// Limits of the headers of a request. They are measured as in HTTP/1.1, where all cookies are one header, so that a
/// request passes them in every version or in none.
#[derive(Debug, Clone, Copy, Default)]
pub struct HeaderLimits {
    /// Max total size of the headers; a larger request gets 431.
    pub size: usize,
    /// Max number of headers; a request with more is marked with [`TooManyHeaders`].
    pub count: usize,
}

/// Extension of a request whose headers exceed [`HeaderLimits::count`]. The rest was dropped, so it
/// must be rejected.
#[derive(Debug, Clone, Copy)]
pub struct TooManyHeaders;

/// Why a header block is not a valid request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestError {
    /// It violates the protocol.
    Malformed,
    /// It exceeds [`HeaderLimits::size`].
    TooLarge,
}

/// Bytes that an HTTP/1.1 header line needs in addition to its name and value.
const LINE_OVERHEAD: usize = ": \r\n".len();
const COOKIE_SEPARATOR: &[u8] = b"; ";
/// Memory for a header, apart from its text.
const ENTRY_OVERHEAD: usize = 128;
/// Enough for the request of a browser. Growing to this in steps costs as much as several headers.
const USUAL_HEADERS: usize = 24;
const USUAL_COOKIE_SIZE: usize = 1024;
/// A request with more headers is probably that of a browser.
const FEW_HEADERS: usize = 6;

thread_local! {
    /// Arena for header values, which saves an allocation for each. It is reused when no request
    /// refers to it any more.
    static VALUES: RefCell<BytesMut> = RefCell::new(BytesMut::with_capacity(1 << 14));
}

fn copy_value(value: &[u8]) -> Bytes {
    VALUES.with_borrow_mut(|values| {
        values.extend_from_slice(value);
        values.split().freeze()
    })
}

fn copy_header(name: &[u8], value: &[u8]) -> Option<(HeaderName, HeaderValue)> {
    // These constructors reject a colon or an uppercase letter in a name, and a line break, but
    // not a quote in a name.
    let name = HeaderName::from_lowercase(name).ok().filter(|_| !name.contains(&b'"'))?;
    Some((name, HeaderValue::from_maybe_shared(copy_value(value)).ok()?))
}

/// Applies the rules and limits of HTTP/2 to an HTTP/3 request, which has the same ones (RFC 9114
/// §4.2). Returns its `Content-Length`, if any.
///
/// # Errors
/// If it must be rejected.
pub fn check_request(
    request: &mut Request<()>,
    limits: HeaderLimits,
) -> Result<Option<u64>, RequestError> {
    let mut block = HeaderBlock::new(limits);
    let uri = request.uri();
    let method = request.method().as_str();
    let pseudo = [
        (":method", Some(method)),
        (":scheme", uri.scheme_str()),
        (":path", uri.path_and_query().map(PathAndQuery::as_str)),
        (":authority", uri.authority().map(Authority::as_str)),
    ];
    let measure = |(name, value): (&str, Option<&str>)| {
        Some(measure_pseudo(name.as_bytes(), value?.as_bytes()))
    };
    block.size = pseudo.into_iter().filter_map(measure).sum();
    for (name, value) in request.headers() {
        block.push(name.as_str().as_bytes(), value.as_bytes());
    }
    if block.is_too_large() {
        return Err(RequestError::TooLarge);
    }
    block.move_into(request)
}

/// The headers of one block.
#[derive(Debug, Default)]
pub(crate) struct HeaderBlock {
    method: Option<Method>,
    target: Parts,
    regular: HeaderMap,
    /// All cookies, joined: clients send each in a header of its own (§8.2.3).
    cookies: Option<Vec<u8>>,
    pub(crate) priority: Option<Priority>,
    /// Whether there is any pseudo-header.
    pub(crate) has_pseudo: bool,
    is_malformed: bool,
    limits: HeaderLimits,
    size: usize,
    /// Number of regular headers.
    count: usize,
}

impl HeaderBlock {
    pub(crate) fn new(limits: HeaderLimits) -> Self {
        Self { limits, ..Self::default() }
    }

    pub(crate) fn push(&mut self, name: &[u8], value: &[u8]) {
        self.size += match name {
            [b':', ..] => {
                self.has_pseudo = true;
                measure_pseudo(name, value)
            }
            b"cookie" if self.cookies.is_some() => COOKIE_SEPARATOR.len() + value.len(),
            _ => name.len() + value.len() + LINE_OVERHEAD,
        };
        if !self.is_too_large() && !self.is_malformed {
            self.is_malformed = self.parse_header(name, value).is_none();
        }
    }

    pub(crate) const fn is_too_large(&self) -> bool {
        self.size > self.limits.size
    }

    /// Approximate memory use of the resulting request.
    pub(crate) fn memory_size(&self) -> usize {
        self.size + ENTRY_OVERHEAD * self.regular.len()
    }

    fn parse_header(&mut self, name: &[u8], value: &[u8]) -> Option<()> {
        match name {
            [b':', ..] if self.count > 0 => None,
            b":method" => set_once(&mut self.method, Method::from_bytes(value).ok()?),
            b":scheme" => set_once(&mut self.target.scheme, Scheme::try_from(value).ok()?),
            b":authority" => set_once(
                &mut self.target.authority,
                Authority::from_maybe_shared(copy_value(value)).ok()?,
            ),
            b":path" if is_path(value) => {
                set_once(&mut self.target.path_and_query, parse_path(value)?)
            }
            _ => self.parse_regular(name, trim_spaces(value)),
        }
    }

    fn parse_regular(&mut self, name: &[u8], value: &[u8]) -> Option<()> {
        match name {
            _ if is_connection_header(name) && !(name == b"te" && is_trailers(value)) => None,
            b"cookie" => {
                match &mut self.cookies {
                    Some(cookies) => {
                        cookies.extend_from_slice(COOKIE_SEPARATOR);
                        cookies.extend_from_slice(value);
                    }
                    None => {
                        self.cookies
                            .insert(Vec::with_capacity(USUAL_COOKIE_SIZE))
                            .extend_from_slice(value);
                        self.count += 1;
                    }
                }
                Some(())
            }
            _ => self.append(name, value),
        }
    }

    fn append(&mut self, name: &[u8], value: &[u8]) -> Option<()> {
        self.count += 1;
        if self.count > self.limits.count {
            return Some(());
        }
        if self.regular.len() == FEW_HEADERS {
            self.regular.reserve(USUAL_HEADERS - FEW_HEADERS);
        }
        if name == b"priority" {
            self.priority = Some(Priority::parse(value));
        }
        let (name, value) =
            parse_browser_header(name, value).or_else(|| copy_header(name, value))?;
        self.regular.try_append(name, value).ok().map(drop)
    }

    /// The request, and its `Content-Length`, if any.
    pub(crate) fn into_request(mut self) -> Option<(Request<()>, Option<u64>)> {
        let method = self.method.take()?;
        let mut target = take(&mut self.target);
        let has_path = method != Method::CONNECT;
        if [target.scheme.is_some(), target.path_and_query.is_some()] != [has_path; 2] {
            return None;
        }
        if target.authority.is_none() {
            target.scheme.take()?; // without `:authority`, `Host` must name the site
        }
        let mut request = Request::new(());
        *request.method_mut() = method;
        *request.uri_mut() = Uri::from_parts(target).ok()?;
        *request.version_mut() = Version::HTTP_2;
        let length = self.move_into(&mut request).ok()?;
        Some((request, length))
    }

    /// Moves the regular headers into `request`, and returns their `Content-Length`.
    fn move_into(&mut self, request: &mut Request<()>) -> Result<Option<u64>, RequestError> {
        if self.is_malformed {
            return Err(RequestError::Malformed);
        }
        if let Some(cookies) = self.cookies.take() {
            let cookies = HeaderValue::from_maybe_shared(copy_value(trim_spaces(&cookies)))
                .map_err(|_byte| RequestError::Malformed)?;
            self.regular.try_insert(COOKIE, cookies).map_err(|_full| RequestError::Malformed)?;
        }
        if self.count > self.limits.count {
            request.extensions_mut().insert(TooManyHeaders);
        }
        swap(request.headers_mut(), &mut self.regular);
        let mut lengths = request.headers().get_all(CONTENT_LENGTH).iter().map(parse_decimal);
        let Some(first) = lengths.next() else { return Ok(None) };
        first
            .filter(|_| lengths.all(|other| other == first))
            .map(Some)
            .ok_or(RequestError::Malformed)
    }

    /// The block as trailers, if it is valid. Cookies are dropped, because trailers must not have
    /// them (RFC 9110 §6.5.1).
    pub(crate) fn into_trailers(self) -> Option<HeaderMap> {
        let fits = !self.is_too_large() && self.count <= self.limits.count;
        (fits && !self.is_malformed && !self.has_pseudo).then_some(self.regular)
    }
}

/// The size that a pseudo-header would take in an HTTP/1.1 head.
const fn measure_pseudo(name: &[u8], value: &[u8]) -> usize {
    match name {
        b":method" => value.len() + " ".len(),
        b":path" => value.len() + " HTTP/1.1\r\n".len(),
        b":authority" => value.len() + "host".len() + LINE_OVERHEAD,
        _ => "\r\n".len(), // `:scheme` is charged for the empty line that ends the head
    }
}

/// §8.2.1 forbids white space at the ends of a value, but clients send it, and HTTP/1.1 ignores it.
pub(crate) fn trim_spaces(mut value: &[u8]) -> &[u8] {
    while let [b' ' | b'\t', rest @ ..] | [rest @ .., b' ' | b'\t'] = value {
        value = rest;
    }
    value
}

fn parse_path(value: &[u8]) -> Option<PathAndQuery> {
    PathAndQuery::from_maybe_shared(copy_value(value))
        .ok()
        .filter(|_| value.is_ascii())
        .or_else(|| PathAndQuery::try_from(escape_target(value)?).ok())
}

pub(crate) const fn is_trailers(value: &[u8]) -> bool {
    value.eq_ignore_ascii_case(b"trailers")
}

/// `None`: the value was already set.
fn set_once<T>(slot: &mut Option<T>, value: T) -> Option<()> {
    slot.replace(value).is_none().then_some(())
}

pub(crate) fn parse_decimal(value: &HeaderValue) -> Option<u64> {
    let digits = value.to_str().ok().filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()));
    digits?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: HeaderLimits = HeaderLimits { size: 1_000, count: 3 };

    /// The target and the length of a request with these fields.
    fn read(lines: &str) -> Option<(String, Option<u64>)> {
        let mut fields = HeaderBlock::new(LIMITS);
        for (name, value) in lines.split(' ').filter_map(|line| line.split_once('=')) {
            fields.push(name.as_bytes(), value.as_bytes());
        }
        fields.into_request().map(|(request, length)| (request.uri().to_string(), length))
    }

    #[test]
    fn reads_requests() {
        let rows = [
            (":method=GET :scheme=https :authority=h :path=/a?b", "https://h/a?b", None),
            (":path=/a :scheme=http :method=GET host=h te=trailers", "/a", None),
            (":method=GET :scheme=http :path=/?f={\"a\":1}", "/?f={%22a%22:1}", None),
            (":method=CONNECT :authority=h:443", "h:443", None),
            (":method=PUT :scheme=http :path=/ content-length=5 content-length=5", "/", Some(5)),
        ];
        for (lines, target, length) in rows {
            assert_eq!(read(lines), Some((target.to_owned(), length)), "{lines}");
        }
    }

    #[test]
    fn refuses_malformed_ones() {
        let whole = [
            ":scheme=http :path=/",
            ":method=GET :path=/",
            ":method=GET :scheme=http",
            ":method=CONNECT",
            ":method=GET :scheme=http :path=?a",
            ":method=GET :scheme=http :path=#",
            ":method=GET :scheme=http :path=/a#\r\n",
        ];
        let whole = whole.into_iter().chain([":method=CONNECT :authority=h :scheme=http :path=/"]);
        let more = ":path=/b :status=200 :protocol=websocket :authority= X=a =a x=\r x\"a=b cookie=\n te=gzip upgrade=a \
                    connection=close content-length=+5 content-length= content-length=18446744073709551616";
        let more = more.split(' ').chain([
            "x=a :authority=h",
            "cookie=a :authority=h",
            "content-length=5 content-length=6",
        ]);
        let more = more.map(|lines| format!(":method=GET :scheme=http :path=/ {lines}"));
        for lines in whole.map(str::to_owned).chain(more) {
            assert_eq!(read(&lines), None, "{lines}");
        }
    }

    /// The result for a request of HTTP/3 with these headers.
    fn check(headers: &[(&'static str, &str)]) -> Result<Request<()>, RequestError> {
        let mut request = Request::new(());
        for (name, value) in headers {
            request.headers_mut().append(*name, value.parse().unwrap());
        }
        check_request(&mut request, LIMITS).map(|_length| request)
    }

    #[test]
    fn cookies_are_joined_before_the_limits_apply() {
        let cookies = [("cookie", "a=b"); 150];
        let request = check(&[&cookies[..], &[("x", "1"), ("y", "2")]].concat()).unwrap();
        assert!(request.extensions().get::<TooManyHeaders>().is_none());
        assert_eq!(request.headers().len(), 3);
        assert_eq!(request.headers()["cookie"], ["a=b"; 150].join("; "));
        assert_eq!(check(&[("cookie", "a=b"); 200]).unwrap_err(), RequestError::TooLarge);
    }

    #[test]
    fn values_lose_their_outer_white_space() {
        let request = check(&[("x", " \t1,  2\t "), ("y", " "), ("cookie", " a=b ")]).unwrap();
        assert_eq!(
            format!("{:?}", request.headers()),
            r#"{"x": "1,  2", "y": "", "cookie": "a=b"}"#
        );
    }

    #[test]
    fn headers_beyond_the_limit_are_not_kept() {
        let request = check(&[("x", "1"); 100]).unwrap();
        assert!(request.extensions().get::<TooManyHeaders>().is_some());
        assert_eq!(request.headers().len(), LIMITS.count);
    }
}
