//! From what a function returned to the response for its client.
//!
//! # Invariants
//! - A body that the function made has neither the length nor the validators and digests of the one that it replaced.
//! - Conditions and ranges are answered here, so that no client gets parts of what the function did not return.

use std::time::Duration;

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Response, StatusCode};
use http_body::Body as _;
use meridian_control_node::http1::writer::set_content_length;
use meridian_edge_function::call::{CallBody, Failure, Reply};
use meridian_edge_rules::hop_by_hop::remove_hop_by_hop;
use meridian_edge_rules::ranges::{Ranges, ranges, unsatisfied_range};
use meridian_edge_rules::validate::{
    Precondition, Validators, fails_range_condition, has_range_condition, not_modified_fields,
    precondition_at_cache,
};

use crate::access_rules::function::bodies::Taken;
use crate::access_rules::function::visit::Visit;
use crate::downstream::body::Body;
use crate::respond;
use crate::upstream::peer_edges::remove_internal;

const SERVER_TIMING: HeaderName = HeaderName::from_static("server-timing");

/// The response for the client.
///
/// # Errors
/// If the function returned a body that it does not have.
pub(super) async fn response(
    visit: &Visit,
    reply: Reply,
    took: Duration,
) -> Result<Response<Body>, Failure> {
    let Reply { status, mut headers, body } = reply;
    remove_hop_by_hop(&mut headers);
    remove_internal(&mut headers);
    let body = match body {
        CallBody::Empty => Body::empty(),
        CallBody::Bytes(bytes) => {
            visit.forget_originals(&mut headers);
            headers.remove(header::CONTENT_ENCODING); // scripts read and write plain text
            Body::whole(bytes)
        }
        CallBody::Passed(number) => match visit.bodies.take(number) {
            Some(Taken::OfResponse(body)) => body,
            Some(Taken::Read(bytes)) => Body::whole(bytes),
            Some(Taken::OfClient(body)) => visit.echoed(body).await?,
            None => {
                return Err(Failure::Lost("the function returned a body that was already used"));
            }
        },
    };
    let mut response = Response::new(body);
    (*response.status_mut(), *response.headers_mut()) = (status, headers);
    set_length(&visit.method, &mut response);
    let mut response = as_asked(&visit.method, &visit.fields.own, response);
    if visit.method == Method::HEAD && !response.body().is_end_stream() {
        *response.body_mut() = Body::empty(); // over HTTP/2 it would be sent
    }
    let took = format!("function;dur={:.3}", took.as_secs_f64() * 1e3);
    if let Ok(took) = HeaderValue::from_str(&took) {
        response.headers_mut().append(SERVER_TIMING, took);
    }
    Ok(response)
}

/// Says how long the body is, whatever the function says. That of a HEAD is not known here.
fn set_length(method: &Method, response: &mut Response<Body>) {
    let has_none = [StatusCode::NO_CONTENT, StatusCode::NOT_MODIFIED].contains(&response.status());
    if *method == Method::HEAD && response.body().is_end_stream() || has_none {
        return;
    }
    match response.body().size_hint().exact() {
        Some(length) => set_content_length(response.headers_mut(), length),
        None => drop(response.headers_mut().remove(header::CONTENT_LENGTH)),
    }
}

/// Answers the client's conditions and its range, as a cache does for a stored response.
fn as_asked(method: &Method, own: &HeaderMap, response: Response<Body>) -> Response<Body> {
    if own.is_empty() || !response.status().is_success() {
        return response;
    }
    let (mut head, body) = response.into_parts();
    let validators = Validators::of(&head.headers);
    // An encoding that this edge has made may be another one next time.
    let is_whole =
        head.status == StatusCode::OK && !head.headers.contains_key(header::CONTENT_ENCODING);
    if is_whole
        && has_range_condition(method, own)
        && fails_range_condition(own, &head.headers, &validators)
    {
        return respond::refuse_changed(method);
    }
    if precondition_at_cache(method, own, &validators) == Precondition::NotModified {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        *response.headers_mut() = not_modified_fields(&head.headers);
        return response;
    }
    let Some(length) = body.size_hint().exact().filter(|_| is_whole) else {
        return Response::from_parts(head, body);
    };
    match ranges(method, own, &validators, length, respond::MAX_RANGES) {
        // RFC 9110 §14.2 allows ignoring several ranges.
        Ranges::Whole | Ranges::Several(_) => Response::from_parts(head, body),
        Ranges::One(range) => {
            head.status = StatusCode::PARTIAL_CONTENT;
            head.headers.insert(header::CONTENT_RANGE, range.content_range(length));
            set_content_length(&mut head.headers, range.length());
            Response::from_parts(head, body.cut(range))
        }
        Ranges::Unsatisfiable => {
            let (status, detail) =
                (StatusCode::RANGE_NOT_SATISFIABLE, format!("the body has {length} bytes"));
            let mut response = respond::problem(method, status, "range_not_satisfiable", &detail);
            response.headers_mut().insert(header::CONTENT_RANGE, unsatisfied_range(length));
            response
        }
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;

    fn fields(lines: &[(&'static str, &str)]) -> HeaderMap {
        lines
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap()))
            .collect()
    }

    #[tokio::test]
    async fn conditions_and_ranges_are_about_what_was_returned() {
        let rows = [
            (vec![], 200, "0123456789"),
            (vec![("if-none-match", "\"a\"")], 304, ""),
            (vec![("if-none-match", "\"b\"")], 200, "0123456789"),
            (vec![("range", "bytes=2-4")], 206, "234"),
            (vec![("range", "bytes=-2")], 206, "89"),
            (vec![("range", "bytes=0-1,5-6")], 206, "0123456"), // near enough for one part
            (vec![("range", "bytes=2-4"), ("if-range", "\"b\"")], 200, "0123456789"),
            (vec![("range", "bytes=70-")], 416, ""),
            (vec![("range", "bytes=2-4"), ("if-match", "\"a\"")], 206, "234"),
            (vec![("range", "bytes=2-4"), ("if-match", "\"b\"")], 412, ""),
        ];
        for (own, status, want) in rows {
            let mut response = Response::new(Body::whole("0123456789".into()));
            *response.headers_mut() = fields(&[("etag", "\"a\"")]);
            let got = as_asked(&Method::GET, &fields(&own), response);
            assert_eq!(got.status().as_u16(), status, "{own:?}");
            if status < 400 {
                assert_eq!(got.into_body().collect().await.unwrap().to_bytes(), want, "{own:?}");
            }
        }
    }
}
