//! The error page of an edge, which differs in an outage rehearsal: its reader is the operator.

use http::{Method, Response, StatusCode};
use meridian_control_wire::outage::{REHEARSAL_PATH, STOP};
use meridian_edge_http::error_page::{build_error_page, build_page};

use crate::downstream::body::Body;

pub(crate) fn error_page(
    method: &Method,
    status: StatusCode,
    is_rehearsal: bool,
) -> Response<Body> {
    let page = if is_rehearsal {
        let text = format!(
            "This is an outage rehearsal. <code>meridian outage</code> shows how to keep more pages. \
             <a href=\"{REHEARSAL_PATH}{STOP}\">Stop the rehearsal</a>"
        );
        build_page(status, "The edge has no copy of this page", &text)
    } else {
        build_error_page(status)
    };
    page.map(|text| if *method == Method::HEAD { Body::empty() } else { Body::full(text) })
}
