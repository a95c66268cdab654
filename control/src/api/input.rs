//! Reads the body and the parameters of requests.

use bytes::Bytes;
use http::{Request, Uri};
use meridian_control_node::query::{Plus, find_params, parse_params};
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::problem::ErrorCode;
use meridian_control_wire::site_history::HISTORY_PREFIX;
use meridian_edge_http::client_body::ClientBody;
use serde::de::DeserializeOwned;

use crate::context::Context;

/// Reads the JSON body of `request`, with a size limit and a timeout.
pub(super) async fn read_json<T: DeserializeOwned>(
    context: &Context,
    request: Request<ClientBody>,
) -> Result<T, ApiError> {
    let (head, body) = request.into_parts();
    let bytes = read_body(context, &head.uri, body).await?;
    serde_json::from_slice(&bytes)
        .map_err(|error| ApiError::new(ErrorCode::BadRequest, format!("invalid body: {error}")))
}

/// Reads the raw body of a request for `target`, limited by `limits.body_size` and a timeout.
pub(super) async fn read_body(
    context: &Context,
    target: &Uri,
    body: ClientBody,
) -> Result<Bytes, ApiError> {
    let config = &context.config;
    let key = target.path().strip_prefix("/v1/config/");
    let (limit, name) = if key.is_some_and(|key| key.starts_with(HISTORY_PREFIX)) {
        (config.max_history_size(), "five times limits.body_size")
    } else {
        (config.limits.body_size.to_usize(), "limits.body_size")
    };
    // Shorter than the call timeout, so that the client gets this more specific error.
    let timeout = config.limits.call_timeout.get().mul_f64(0.9);
    context.peers.links.receive_body(body, limit, name, timeout).await
}

/// The decoded value of the parameter `name` in `query`; the first one if it is repeated.
pub(super) fn query_param(query: Option<&str>, name: &str) -> Option<Result<String, ApiError>> {
    let param = find_params(query?, name).next()?;
    Some(param.decode_value(Plus::Literal).map_err(|error| {
        ApiError::new(
            ErrorCode::BadRequest,
            format!("the parameter {name} is not valid UTF-8: {error}"),
        )
    }))
}

/// Rejects parameters that are not in `names`, so that typing errors are not ignored.
pub(super) fn check_params(query: Option<&str>, names: &[&str]) -> Result<(), ApiError> {
    let mut given = parse_params(query.unwrap_or_default()).map(|param| param.name);
    match given.find(|name| !name.is_empty() && !names.contains(name)) {
        Some(name) => {
            let detail = format!("unknown parameter {name:?}, use {}", names.join(", "));
            Err(ApiError::new(ErrorCode::BadRequest, detail))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::{check_params, query_param};

    #[test]
    fn rejects_unknown_parameters() {
        for query in [None, Some(""), Some("ack=none&timeout=1s"), Some("ack")] {
            assert!(check_params(query, &["ack", "timeout"]).is_ok(), "{query:?}");
        }
        for query in ["acks=quorum", "ack=none&Timeout=1s", "x"] {
            assert!(check_params(Some(query), &["ack", "timeout"]).is_err(), "{query}");
        }
    }

    #[test]
    fn decodes_the_first_parameter_of_a_name() {
        let rows = [
            (Some("from=fra"), Some("fra")),
            (Some("a=b&from=50.03%2C8.57&from=x"), Some("50.03,8.57")),
            (Some("from="), Some("")),
            (Some("from"), None),
            (Some("xfrom=a"), None),
            (Some("url=http%3A%2F%2Fa%2Fb%3Fc%3Dd&from=%E2%82%AC"), Some("€")),
            (None, None),
        ];
        for (query, want) in rows {
            let got = query_param(query, "from").map(|value| value.unwrap());
            assert_eq!(got.as_deref(), want, "{query:?}");
        }
        assert!(query_param(Some("from=%ff"), "from").unwrap().is_err());
    }
}
