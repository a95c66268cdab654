//! The JSON body of a response that the edge makes itself (RFC 9457).

use std::cell::RefCell;

use bytes::Bytes;
use http::{HeaderValue, StatusCode};
use serde::Serialize;

#[derive(Serialize)]
struct Problem {
    code: String,
    detail: String,
    status: u16,
    title: &'static str,
    r#type: &'static str,
}

thread_local! {
    /// Caches the last body: all redirects share one, and so do the rejections during a flood.
    static LAST: RefCell<Option<(Problem, (Bytes, HeaderValue))>> = const { RefCell::new(None) };
}

/// The body and its `Content-Length`.
pub(super) fn format_problem(status: StatusCode, code: &str, detail: &str) -> (Bytes, HeaderValue) {
    LAST.with_borrow_mut(|last| {
        last.take_if(|(old, _)| old.status != status || old.code != code || old.detail != detail);
        let (_, body) = last.get_or_insert_with(|| {
            let problem = Problem {
                code: code.to_owned(),
                detail: detail.to_owned(),
                status: status.as_u16(),
                title: status.canonical_reason().unwrap_or("Error"),
                r#type: "about:blank",
            };
            let text = serde_json::to_vec(&problem).unwrap_or_default();
            let length = HeaderValue::from(text.len());
            (problem, (text.into(), length))
        });
        body.clone()
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn no_response_gets_the_body_of_the_one_before() {
        let rows = [
            (403, "a", "x"),
            (403, "a", "x"),
            (403, "a", "\"y"),
            (403, "b", "\"y"),
            (429, "b", "\"y"),
        ];
        for (status, code, detail) in rows {
            let (text, length) =
                format_problem(StatusCode::from_u16(status).unwrap(), code, detail);
            let got: Value = serde_json::from_slice(&text).unwrap();
            assert_eq!(
                json!([got["status"], got["code"], got["detail"]]),
                json!([status, code, detail])
            );
            assert_eq!(length, text.len().to_string());
        }
    }
}
