//! HTML error pages for browsers. Other clients get the same error as JSON.

use http::header::{self, HeaderMap, HeaderValue};
use http::{Method, Response, StatusCode};
use meridian_control_wire::outage::{REHEARSAL_PATH, STOP};

use crate::downstream::body::Body;

/// Whether a person will see the response: browsers accept HTML when they navigate, but not for
/// scripts or images.
pub(crate) fn accepts_html(request: &HeaderMap) -> bool {
    let accepts = request.get_all(header::ACCEPT).iter();
    accepts.filter_map(|value| value.to_str().ok()).any(|value| value.contains("text/html"))
}

/// The page for an error. None of its texts come from a client or an origin.
pub(crate) fn error_page(
    method: &Method,
    status: StatusCode,
    code: &str,
    detail: &str,
    is_rehearsal: bool,
) -> Response<Body> {
    let explanation = if is_rehearsal {
        format!(
            "<p>This is an outage rehearsal, and the edge has no copy of this page.</p>\n\
             <p><code>meridian outage</code> shows how to keep more pages. \
             <a href=\"{REHEARSAL_PATH}{STOP}\">Stop the rehearsal</a></p>"
        )
    } else {
        format!(
            "<p>This page could not be loaded: {detail}. Please try again in a moment.</p>\n\
             <p>If this is your site: is its web server running? <code>meridian status</code> shows \
             what the edges know of it.</p>"
        )
    };
    let number = status.as_u16();
    let title = status.canonical_reason().unwrap_or("Error");
    let text = format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width\">\n<title>{number} {title}</title>\n\
         <style>:root{{color-scheme:light dark}}body{{font:1rem/1.5 system-ui,sans-serif;\
         max-width:36rem;margin:15vh auto;padding:0 1.5rem}}code{{font-size:.9em}}</style>\n\
         <h1>{title}</h1>\n{explanation}\n<p><small>{number} · <code>{code}</code></small></p>\n</html>\n"
    );
    let length = HeaderValue::from(text.len());
    let body = if *method == Method::HEAD { Body::empty() } else { Body::full(text.into()) };
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_LENGTH, length);
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
