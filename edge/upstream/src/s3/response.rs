//! Filters the headers and maps the errors of a bucket's response.

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};

/// Response headers passed on to clients. The others describe the store: owners, versions,
/// encryption keys and request IDs.
static ALLOWED_HEADERS: [HeaderName; 14] = [
    header::ACCEPT_RANGES,
    header::AGE,
    header::CACHE_CONTROL,
    header::CONTENT_DISPOSITION,
    header::CONTENT_ENCODING,
    header::CONTENT_LANGUAGE,
    header::CONTENT_LENGTH,
    header::CONTENT_RANGE,
    header::CONTENT_TYPE,
    header::DATE,
    header::ETAG,
    header::EXPIRES,
    header::LAST_MODIFIED,
    header::RETRY_AFTER,
];

/// Max length of a logged error code.
const MAX_CODE: usize = 64;

pub(super) fn filter_object_headers(headers: &HeaderMap) -> HeaderMap {
    let allowed = headers.iter().filter_map(|(name, value)| match name.as_str() {
        "x-amz-meta-surrogate-key" => {
            Some((HeaderName::from_static("surrogate-key"), value.clone()))
        }
        _ => ALLOWED_HEADERS.contains(name).then(|| (name.clone(), value.clone())),
    });
    allowed.collect()
}

/// The headers of an error without its body.
pub(super) fn filter_error_headers(headers: &HeaderMap) -> HeaderMap {
    let names = [header::DATE, header::CONTENT_RANGE, header::RETRY_AFTER].into_iter();
    let allowed = names.filter_map(|name| headers.get(&name).map(|value| (name, value.clone())));
    allowed.chain([(header::CONTENT_LENGTH, HeaderValue::from_static("0"))]).collect()
}

/// Whether a 200 is an S3 API document instead of an object. A server that ignores the bucket in
/// `Host` treats the object name as a bucket name, and lists that bucket.
pub(super) fn is_listing(headers: &HeaderMap) -> bool {
    let kind = headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
    !headers.contains_key(header::ETAG) && kind.is_some_and(|kind| kind.contains("/xml"))
}

/// Whether the response is for a directory. `SeaweedFS` serves one like an empty object, but with
/// an empty `ETag`.
pub(super) fn is_directory(headers: &HeaderMap) -> bool {
    let has = |name, value: &str| headers.get(name).is_some_and(|actual| actual == value);
    has(header::ETAG, "\"\"") && has(header::CONTENT_LENGTH, "0")
}

/// Maps an S3 error to the status for the client.
///
/// # Errors
/// The cause for the log, if the configuration is at fault. Stale responses then stay in use.
pub(super) fn map_error(status: StatusCode, body: &[u8]) -> Result<StatusCode, String> {
    let body = String::from_utf8_lossy(body);
    let code = body.split_once("<Code>").map_or("", |(_, rest)| rest);
    let code: String =
        code.chars().take_while(char::is_ascii_alphanumeric).take(MAX_CODE).collect();
    let advice = match (status.as_u16(), code.as_str()) {
        // Without the right to list, S3 does not reveal that an object is missing.
        (403, "AccessDenied") => return Ok(StatusCode::NOT_FOUND),
        (_, "RequestTimeTooSkewed") => "the clock",
        (_, "NoSuchBucket" | "InvalidBucketName") => "the name of the bucket and s3.style",
        (300..=399, _)
        | (
            _,
            "AuthorizationHeaderMalformed" | "IllegalLocationConstraintException" | "InvalidRegion",
        ) => "s3.region and the endpoint",
        (401 | 403, _) | (_, "ExpiredToken" | "InvalidToken" | "TokenRefreshRequired") => "the key",
        _ => return Ok(status),
    };
    Err(format!("{} {code}: check {advice}", status.as_u16()))
}
