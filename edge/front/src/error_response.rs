//! What a client gets if the front door cannot serve its request.

use http::{HeaderName, HeaderValue};
use meridian_control_node::response::{ApiResponse, Body};
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::problem::ErrorCode;
use meridian_edge_http::error_page::build_error_page;

const PROXY_STATUS: HeaderName = HeaderName::from_static("proxy-status");

/// The response of the front door `name`. A failure of the CDN has its cause in `Proxy-Status`
/// (RFC 9209), and is a page in plain words if the client `accepts_html`.
pub(crate) fn build_error_response(name: &str, error: ApiError, accepts_html: bool) -> ApiResponse {
    let cause = match error.code() {
        ErrorCode::NoEdge | ErrorCode::UpstreamUnreachable => "destination_unavailable",
        ErrorCode::UpstreamTimeout => "http_response_timeout",
        ErrorCode::UpstreamBadAnswer => "http_protocol_error",
        ErrorCode::Overloaded => "connection_limit_reached",
        ErrorCode::LoopDetected => "proxy_loop_detected",
        _ => return error.into_response(),
    };
    // A structured field has only ASCII, and a duration may have `µ`.
    let is_plain = |ch: &char| matches!(ch, ' '..='~') && !matches!(ch, '"' | '\\');
    let details: String = error.problem.detail.chars().filter(is_plain).collect();
    let member = HeaderValue::try_from(format!("{name}; error={cause}; details=\"{details}\""));
    let mut response = error.into_response();
    response.headers_mut().extend(member.ok().map(|member| (PROXY_STATUS, member)));
    if accepts_html {
        let (head, page) = build_error_page(response.status()).into_parts();
        response.headers_mut().extend(head.headers);
        *response.body_mut() = Body::from(page);
    }
    response
}
