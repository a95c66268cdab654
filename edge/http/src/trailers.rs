//! Trailers between nodes, which speak HTTP/1.1.
//!
//! hyper sends only trailers that the head announces, and gRPC announces none. So a node asks for
//! "packed" trailers in `TE`. The upstream node then announces the single trailer
//! `meridian-trailer`, whose lines carry all the real ones.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http_body::{Body, Frame, SizeHint};

/// The `TE` of a node that accepts trailers.
pub const TE_PACKED: HeaderValue = HeaderValue::from_static("trailers, meridian-trailer");
/// The trailer that carries all others, one `name=value` per line.
const PACKED: HeaderName = HeaderName::from_static("meridian-trailer");

/// Whether the sender of a request accepts trailers (RFC 9110 §10.1.4).
pub fn accepts_trailers(request: &HeaderMap) -> bool {
    let lines = request.get_all(header::TE).iter().filter_map(|line| line.to_str().ok());
    let mut codings = lines.flat_map(|line| line.split(','));
    codings.any(|coding| coding.trim().eq_ignore_ascii_case("trailers"))
}

/// Whether the sender of a request wants trailers packed.
#[inline]
pub fn wants_packed(request: &HeaderMap) -> bool {
    request.get(header::TE).is_some_and(|codings| codings == TE_PACKED)
}

/// Whether this is the content type of gRPC, which sends its status in trailers.
pub fn is_grpc(content_type: impl AsRef<[u8]>) -> bool {
    let rest = content_type.as_ref().strip_prefix(b"application/grpc");
    matches!(rest, Some([] | [b'+' | b';', ..]))
}

/// Whether this is the content type of gRPC or of a Connect stream. Both sides may then send at once,
/// which needs HTTP/2.
pub fn is_rpc_stream(content_type: impl AsRef<[u8]>) -> bool {
    is_grpc(&content_type) || content_type.as_ref().starts_with(b"application/connect+")
}

/// Removes the announcement of packed trailers from the headers of a response.
pub fn remove_announcement(response: &mut HeaderMap) {
    if !response.contains_key(header::TRAILER) {
        return;
    }
    let lines = response.get_all(header::TRAILER).iter();
    let others: Vec<_> = lines
        .filter_map(|line| match line.as_bytes().strip_suffix(PACKED.as_str().as_bytes()) {
            Some([]) => None,
            Some([others @ .., b',', b' ']) => HeaderValue::from_bytes(others).ok(), // hyper joins the lines
            Some(_) | None => Some(line.clone()),
        })
        .collect();
    response.remove(header::TRAILER);
    response.extend(others.into_iter().map(|line| (header::TRAILER, line)));
}

/// Restores packed trailers.
pub fn unpack(trailers: &mut HeaderMap) {
    let lines: Vec<_> = trailers.get_all(PACKED).iter().filter_map(unpack_line).collect();
    trailers.remove(PACKED);
    trailers.extend(lines);
}

fn unpack_line(line: &HeaderValue) -> Option<(HeaderName, HeaderValue)> {
    let mut parts = line.as_bytes().splitn(2, |byte| *byte == b'=');
    Some((
        HeaderName::from_bytes(parts.next()?).ok()?,
        HeaderValue::from_bytes(parts.next()?).ok()?,
    ))
}

fn pack(trailers: &HeaderMap) -> HeaderMap {
    let lines = trailers
        .iter()
        .map(|(name, value)| [name.as_str().as_bytes(), value.as_bytes()].join(&b'='));
    lines.filter_map(|line| Some((PACKED, HeaderValue::try_from(line).ok()?))).collect()
}

/// A response body whose trailers may be packed.
#[derive(Debug)]
pub struct PackedTrailersBody<B> {
    body: B,
    is_packed: bool,
}

impl<B: Body> PackedTrailersBody<B> {
    /// Wraps `body`, and announces packed trailers in the response's `headers` if they are wanted
    /// and the body, being of unknown length, can have trailers.
    pub fn new(body: B, headers: &mut HeaderMap, is_wanted: bool) -> Self {
        let is_packed = is_wanted && body.size_hint().exact().is_none();
        if is_packed {
            headers.append(header::TRAILER, PACKED.into());
        }
        Self { body, is_packed }
    }
}

impl<B: Body + Unpin> Body for PackedTrailersBody<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        let mut next = ready!(Pin::new(&mut self.body).poll_frame(context));
        if self.is_packed
            && let Some(Ok(frame)) = &mut next
            && let Some(trailers) = frame.trailers_mut()
        {
            *trailers = pack(trailers);
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &[(&'static str, &'static str)]) -> HeaderMap {
        let line =
            |&(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value));
        lines.iter().map(line).collect()
    }

    #[test]
    fn packing_loses_nothing() {
        let trailers = headers(&[("grpc-status", "0"), ("a", ""), ("b", "x=y=="), ("b", "2, 3")]);
        let mut packed = pack(&trailers);
        assert_eq!(packed.keys().collect::<Vec<_>>(), [&PACKED]);
        unpack(&mut packed);
        assert_eq!(packed, trailers);
    }

    #[test]
    fn trailers_of_an_older_node_stay() {
        let mut trailers = headers(&[("x-sum", "7")]);
        unpack(&mut trailers);
        assert_eq!(trailers, headers(&[("x-sum", "7")]));
    }

    #[test]
    fn only_its_own_announcement_is_removed() {
        let rows = [
            ("meridian-trailer", None),
            ("a, b, meridian-trailer", Some("a, b")),
            ("x-meridian-trailer", Some("x-meridian-trailer")),
        ];
        for (line, want) in rows {
            let mut response = headers(&[("trailer", line)]);
            remove_announcement(&mut response);
            assert_eq!(response.get("trailer").map(|line| line.to_str().unwrap()), want);
        }
    }
}
