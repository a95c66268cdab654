//! The HTML page that browsers get for an error of an edge or a front door. Other clients get JSON.
//!
//! Absent on purpose: the cause, which means nothing to a visitor. It is in `Proxy-Status` and the log.

use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderValue};
use http::{Response, StatusCode};

/// Whether a person will see the response: browsers accept HTML when they navigate, but not for
/// scripts or images.
pub fn accepts_html(request: &HeaderMap) -> bool {
    let accepts = request.get_all(header::ACCEPT).iter();
    accepts.filter_map(|value| value.to_str().ok()).any(|value| value.contains("text/html"))
}

/// The page that tells a visitor what `status` means for them.
pub fn build_error_page(status: StatusCode) -> Response<Bytes> {
    let retry = "Please try again in a few minutes.";
    match status {
        StatusCode::PAYLOAD_TOO_LARGE => {
            build_page(status, "This upload is too large", "Please go back and try a smaller file.")
        }
        StatusCode::GATEWAY_TIMEOUT => build_page(status, "This page took too long to load", retry),
        _ if status.is_client_error() => {
            build_page(status, "This page could not be loaded", "Please check the address.")
        }
        _ => build_page(status, "This page is not available right now", retry),
    }
}

/// `heading` and `text` are HTML, so they must not come from a client or an origin.
pub fn build_page(status: StatusCode, heading: &str, text: &str) -> Response<Bytes> {
    let number = status.as_u16();
    let page = format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width\">\n<title>{heading}</title>\n\
         <style>:root{{color-scheme:light dark}}body{{font:1rem/1.5 system-ui,sans-serif;\
         max-width:36rem;margin:15vh auto;padding:0 1.5rem}}h1{{font-size:1.5rem;line-height:1.25}}\
         </style>\n<h1>{heading}</h1>\n<p>{text}</p>\n<p><small>Error {number}</small></p>\n</html>\n"
    );
    let length = HeaderValue::from(page.len());
    let mut response = Response::new(Bytes::from(page));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_LENGTH, length);
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
