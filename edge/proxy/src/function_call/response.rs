//! Builds the client's response from the result of a function.
//!
//! # Invariants
//! - A body that the function created has neither the length nor the validators and digests of the
//!   body that it replaced.
//! - Conditions and ranges are evaluated here, so that no client gets parts of a body that the
//!   function did not return.

use std::time::Duration;

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Response, StatusCode};
use http_body::Body as _;
use meridian_edge_function::call::{FunctionBody, FunctionError, FunctionResponse};
use meridian_edge_http::http1::writer::set_content_length;
use meridian_edge_semantics::cache_control::CacheControl;
use meridian_edge_semantics::derived::vary_by_coding;
use meridian_edge_semantics::hop_by_hop::{is_hop_by_hop, remove_hop_by_hop};
use meridian_edge_semantics::ranges::{RangeSelection, select_ranges, unsatisfied_range};
use meridian_edge_semantics::validate::{
    Precondition, Validators, fails_range_condition, has_range_condition, not_modified_headers,
    precondition_at_cache,
};
use meridian_edge_site::identity::Requester;
use meridian_edge_upstream::shield_protocol::{is_internal, remove_internal};

use crate::downstream::body::Body;
use crate::function_call::bodies::TakenBody;
use crate::function_call::invocation::Invocation;
use crate::respond::{self, gzip};

const SERVER_TIMING: HeaderName = HeaderName::from_static("server-timing");

/// The response for the client.
///
/// # Errors
/// If the function returned a body that it does not have.
pub(super) async fn build_response(
    visit: &Invocation,
    reply: FunctionResponse,
    cpu_time: Duration,
) -> Result<Response<Body>, FunctionError> {
    let FunctionResponse { status, mut headers, body } = reply;
    remove_edge_headers(visit, &mut headers);
    let is_created = matches!(body, FunctionBody::Bytes(_) | FunctionBody::Stream(_));
    let body = take_body(visit, body, &mut headers).await?;
    if is_created {
        visit.remove_body_headers(&mut headers);
    }
    let mut response = Response::new(body);
    (*response.status_mut(), *response.headers_mut()) = (status, headers);
    set_length(&visit.method, &mut response);
    let may_compress = is_created && may_compress(visit, &response);
    if may_compress || response.headers().contains_key(header::CONTENT_ENCODING) {
        vary_by_coding(response.headers_mut());
    }
    let mut response = apply_conditions(&visit.method, &visit.headers.conditions, response);
    if may_compress {
        gzip::compress_created(
            &visit.core,
            &visit.site,
            &visit.method,
            &visit.headers.visible,
            &mut response,
        );
    }
    if visit.method == Method::HEAD && !response.body().is_end_stream() {
        *response.body_mut() = Body::empty(); // HTTP/2 would send the body even for HEAD
    }
    let cpu_time =
        format!("function;dur={}.{:03}", cpu_time.as_millis(), cpu_time.subsec_micros() % 1_000);
    if let Ok(cpu_time) = HeaderValue::try_from(cpu_time) {
        response.headers_mut().append(SERVER_TIMING, cpu_time);
    }
    Ok(response)
}

fn remove_edge_headers(visit: &Invocation, headers: &mut HeaderMap) {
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
    visit: &Invocation,
    body: FunctionBody,
    headers: &mut HeaderMap,
) -> Result<Body, FunctionError> {
    Ok(match body {
        FunctionBody::Empty => Body::empty(),
        FunctionBody::Bytes(bytes) => Body::full(bytes),
        FunctionBody::Stream(stream) => Body::from_function(stream),
        FunctionBody::Handle(number) => {
            match visit.bodies.take(number, headers).map_err(FunctionError::ProcessLost)? {
                TakenBody::Response(body) => body,
                TakenBody::Stream(stream) => Body::from_function(stream),
                // Buffer an echoed request body: many clients do not read the response until they
                // have sent the entire request.
                echoed @ TakenBody::Client(_) => {
                    let all = echoed.into_stream().read_all(visit.bodies.max_buffered).await;
                    Body::full(all.map_err(FunctionError::Threw)?)
                }
            }
        }
    })
}

/// Whether a body that the function has created is compressed for clients that accept it.
fn may_compress(visit: &Invocation, response: &Response<Body>) -> bool {
    let headers = response.headers();
    let length = response.body().size_hint().exact();
    let settings = visit.site.compression.as_ref();
    settings.is_some_and(|settings| settings.applies_to(response.status(), headers, length))
        && !may_reveal_secret(visit, headers)
}

fn may_reveal_secret(visit: &Invocation, response: &HeaderMap) -> bool {
    let Invocation { site, state, headers, target, .. } = visit;
    let directives = CacheControl::from_headers(response);
    if directives.no_store
        || directives.private.is_unqualified()
        || response.contains_key(header::SET_COOKIE)
    {
        return !site.config.compression.uncacheable;
    }
    let ttl = directives.s_maxage.max(directives.max_age);
    let is_shared = directives.public || ttl.is_some_and(|ttl| !ttl.is_zero());
    let identity =
        Requester::for_function(site, state.plan.rules(), &headers.visible).identify(target);
    gzip::may_reveal_secret(site, &identity, is_shared)
}

/// Sets `Content-Length` from the body, overriding the function's header. For HEAD the length is
/// unknown here.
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

/// Applies the client's conditions and range, as a cache does for a cached response.
fn apply_conditions(
    method: &Method,
    conditions: &HeaderMap,
    response: Response<Body>,
) -> Response<Body> {
    if conditions.is_empty() || !response.status().is_success() {
        return response;
    }
    let (mut head, body) = response.into_parts();
    let validators = Validators::from_headers(&head.headers);
    // No ranges for encoded bodies: an encoding that this edge has created may have different bytes
    // next time.
    let is_full =
        head.status == StatusCode::OK && !head.headers.contains_key(header::CONTENT_ENCODING);
    if is_full
        && has_range_condition(method, conditions)
        && fails_range_condition(conditions, &head.headers, &validators)
    {
        return respond::precondition_failed(method);
    }
    if precondition_at_cache(method, conditions, &validators) == Precondition::NotModified {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        *response.headers_mut() = not_modified_headers(&head.headers);
        return response;
    }
    let Some(length) = body.size_hint().exact().filter(|_| is_full) else {
        return Response::from_parts(head, body);
    };
    match select_ranges(method, conditions, &validators, length, respond::MAX_RANGES) {
        // RFC 9110 §14.2 allows ignoring several ranges.
        RangeSelection::Full | RangeSelection::Multiple(_) => Response::from_parts(head, body),
        RangeSelection::Single(range) => {
            head.status = StatusCode::PARTIAL_CONTENT;
            head.headers.insert(header::CONTENT_RANGE, range.content_range(length));
            set_content_length(&mut head.headers, range.length());
            Response::from_parts(head, body.slice(range))
        }
        RangeSelection::Unsatisfiable => {
            let status = StatusCode::RANGE_NOT_SATISFIABLE;
            let detail = format!("the body has {length} bytes");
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
            let mut response = Response::new(Body::full("0123456789".into()));
            *response.headers_mut() = fields(&[("etag", "\"a\"")]);
            let got = apply_conditions(&Method::GET, &fields(&own), response);
            assert_eq!(got.status().as_u16(), status, "{own:?}");
            if status < 400 {
                assert_eq!(got.into_body().collect().await.unwrap().to_bytes(), want, "{own:?}");
            }
        }
    }
}
