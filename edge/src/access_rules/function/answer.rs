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
use meridian_edge_rules::derived::vary_by_coding;
use meridian_edge_rules::hop_by_hop::{is_hop_by_hop, remove_hop_by_hop};
use meridian_edge_rules::ranges::{Ranges, ranges, unsatisfied_range};
use meridian_edge_rules::validate::{
    Precondition, Validators, fails_range_condition, has_range_condition, not_modified_fields,
    precondition_at_cache,
};

use crate::access_rules::function::bodies::Taken;
use crate::access_rules::function::visit::Visit;
use crate::downstream::body::Body;
use crate::respond::{self, uncached_gzip};
use crate::site::identity::identify;
use crate::upstream::peer_edges::{is_internal, remove_internal};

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
    remove_edge_headers(visit, &mut headers);
    let is_created = matches!(body, CallBody::Bytes(_) | CallBody::Stream(_));
    let body = take_body(visit, body, &mut headers).await?;
    if is_created {
        visit.forget_originals(&mut headers);
    }
    let mut response = Response::new(body);
    (*response.status_mut(), *response.headers_mut()) = (status, headers);
    set_length(&visit.method, &mut response);
    let may_compress = is_created && may_compress(visit, &response);
    if may_compress || response.headers().contains_key(header::CONTENT_ENCODING) {
        vary_by_coding(response.headers_mut());
    }
    let mut response = as_asked(&visit.method, &visit.fields.own, response);
    if may_compress {
        uncached_gzip::compress(&visit.site, &visit.method, &visit.fields.shown, &mut response);
    }
    if visit.method == Method::HEAD && !response.body().is_end_stream() {
        *response.body_mut() = Body::empty(); // over HTTP/2 it would be sent
    }
    let took = format!("function;dur={}.{:03}", took.as_millis(), took.subsec_micros() % 1_000);
    if let Ok(took) = HeaderValue::try_from(took) {
        response.headers_mut().append(SERVER_TIMING, took);
    }
    Ok(response)
}

fn remove_edge_headers(visit: &Visit, headers: &mut HeaderMap) {
    if !headers.keys().any(|name| is_hop_by_hop(name) || is_internal(name)) {
        return;
    }
    let names: Vec<HeaderName> = headers.keys().cloned().collect();
    remove_hop_by_hop(headers);
    remove_internal(headers);
    for name in names.iter().filter(|name| !headers.contains_key(*name)) {
        visit.warn(&format!("dropped the response header {name}, which only the edge sets"));
    }
}

async fn take_body(
    visit: &Visit,
    body: CallBody,
    headers: &mut HeaderMap,
) -> Result<Body, Failure> {
    Ok(match body {
        CallBody::Empty => Body::empty(),
        CallBody::Bytes(bytes) => Body::whole(bytes),
        CallBody::Stream(stream) => Body::of_function(stream),
        CallBody::Passed(number) => {
            match visit.bodies.take(number, headers).map_err(Failure::Lost)? {
                Taken::OfResponse(body) => body,
                Taken::Stream(stream) => Body::of_function(stream),
                // Many clients read nothing before they have sent everything.
                echoed @ Taken::OfClient(_) => {
                    let all = echoed.into_stream().read_all(visit.bodies.max_buffered).await;
                    Body::whole(all.map_err(Failure::Threw)?)
                }
            }
        }
    })
}

/// Whether a body that the function has created is compressed for clients that accept it.
fn may_compress(visit: &Visit, response: &Response<Body>) -> bool {
    let (headers, length) = (response.headers(), response.body().size_hint().exact());
    let plan = visit.site.compression.as_ref();
    plan.is_some_and(|plan| plan.concerns(response.status(), headers, length))
        && (visit.site.config.compression.uncacheable || !is_private(visit, headers))
}

/// Whether a response may contain a secret, which its compressed length could reveal (BREACH).
fn is_private(visit: &Visit, response: &HeaderMap) -> bool {
    let lines = response.get_all(header::CACHE_CONTROL).iter();
    let directives = lines.flat_map(|line| line.to_str().unwrap_or("private").split(','));
    let mut is_shared =
        identify(&visit.site, visit.state.matched, &visit.fields.shown, &[]).is_empty();
    for directive in directives.map(|directive| directive.trim().to_ascii_lowercase()) {
        match directive.split_once('=').unwrap_or((&directive, "")) {
            ("private" | "no-store", _) => return true,
            ("public" | "max-age" | "s-maxage", value) => is_shared |= value != "0",
            _ => {}
        }
    }
    !is_shared || response.contains_key(header::SET_COOKIE)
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
