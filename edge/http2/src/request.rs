//! The fields of a header block as a request or as trailers, unless they are malformed (RFC 9113 §8.2, §8.3).

use http::header::CONTENT_LENGTH;
use http::uri::{Authority, Parts, PathAndQuery, Scheme};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Uri, Version};

use crate::table::size;

/// Whether a field is about a connection, which HTTP/2 does not allow (§8.2.2). `TE` may be `trailers` in requests.
pub(crate) const fn is_of_connection(name: &[u8]) -> bool {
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

/// The fields of one block.
#[derive(Debug, Default)]
pub(crate) struct Fields {
    method: Option<Method>,
    target: Parts,
    usual: HeaderMap,
    /// Whether there is any pseudo-field.
    pub(crate) is_of_request: bool,
    is_malformed: bool,
    /// The size that they may have, and the one that they have.
    most: usize,
    size: usize,
}

impl Fields {
    pub(crate) fn up_to(most: usize) -> Self {
        Self { most, ..Self::default() }
    }

    pub(crate) fn add(&mut self, name: &[u8], value: &[u8]) {
        self.size += size(name, value);
        self.is_of_request |= name.starts_with(b":");
        if !self.is_too_large() && !self.is_malformed {
            self.is_malformed = self.take(name, value).is_none();
        }
    }

    pub(crate) const fn is_too_large(&self) -> bool {
        self.size > self.most
    }

    fn take(&mut self, name: &[u8], value: &[u8]) -> Option<()> {
        match name {
            [b':', ..] if !self.usual.is_empty() => None,
            b":method" => once(&mut self.method, Method::from_bytes(value).ok()?),
            b":scheme" => once(&mut self.target.scheme, Scheme::try_from(value).ok()?),
            b":authority" => once(&mut self.target.authority, Authority::try_from(value).ok()?),
            b":path" if !value.is_empty() => {
                once(&mut self.target.path_and_query, PathAndQuery::try_from(value).ok()?)
            }
            _ if is_of_connection(name) && (name, value) != (b"te", b"trailers") => None,
            _ => {
                // Neither takes a colon in a name, a capital there, or a line break.
                let name = HeaderName::from_lowercase(name).ok()?;
                self.usual.try_append(name, HeaderValue::from_bytes(value).ok()?).ok().map(drop)
            }
        }
    }

    /// The request, and the length of its content if it says one.
    pub(crate) fn request(self) -> Option<(Request<()>, Option<u64>)> {
        let Self { method, mut target, usual, is_malformed, .. } = self;
        let method = method.filter(|_| !is_malformed)?;
        let has_path = method != Method::CONNECT;
        if [target.scheme.is_some(), target.path_and_query.is_some()] != [has_path; 2] {
            return None;
        }
        if target.authority.is_none() {
            target.scheme.take()?; // `Host` has to name the site then
        }
        let mut lengths = usual.get_all(CONTENT_LENGTH).iter().map(decimal);
        let length = match lengths.next() {
            Some(first) => Some(first.filter(|_| lengths.all(|other| other == first))?),
            None => None,
        };
        let mut request = Request::new(());
        *request.method_mut() = method;
        *request.uri_mut() = Uri::from_parts(target).ok()?;
        *request.version_mut() = Version::HTTP_2;
        *request.headers_mut() = usual;
        Some((request, length))
    }

    pub(crate) fn trailers(self) -> Option<HeaderMap> {
        (!self.is_malformed && !self.is_of_request && !self.is_too_large()).then_some(self.usual)
    }
}

/// `None`: there is one already.
fn once<T>(place: &mut Option<T>, value: T) -> Option<()> {
    place.replace(value).is_none().then_some(())
}

fn decimal(value: &HeaderValue) -> Option<u64> {
    let digits = value.to_str().ok().filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()));
    digits?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The target and the length of a request with these fields.
    fn read(lines: &str) -> Option<(String, Option<u64>)> {
        let mut fields = Fields::up_to(1_000);
        for (name, value) in lines.split(' ').filter_map(|line| line.split_once('=')) {
            fields.add(name.as_bytes(), value.as_bytes());
        }
        fields.request().map(|(request, length)| (request.uri().to_string(), length))
    }

    #[test]
    fn reads_requests() {
        let rows = [
            (":method=GET :scheme=https :authority=h :path=/a?b", "https://h/a?b", None),
            (":path=/a :scheme=http :method=GET host=h te=trailers", "/a", None),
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
        ];
        let whole = whole.into_iter().chain([":method=CONNECT :authority=h :scheme=http :path=/"]);
        let more = ":path=/b :status=200 :protocol=websocket :authority= X=a =a x=\r te=gzip upgrade=a \
                    connection=close content-length=+5 content-length= content-length=18446744073709551616";
        let more = more.split(' ').chain(["x=a :authority=h", "content-length=5 content-length=6"]);
        let more = more.map(|lines| format!(":method=GET :scheme=http :path=/ {lines}"));
        for lines in whole.map(str::to_owned).chain(more) {
            assert_eq!(read(&lines), None, "{lines}");
        }
    }
}
