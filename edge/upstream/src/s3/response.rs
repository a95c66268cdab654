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

/// What an error of S3 is about.
pub(super) enum Fault {
    /// The request, or the store for the moment. The client gets this status.
    Request(StatusCode),
    /// One object, which exists but cannot be read. The client gets this status, and the log this
    /// advice.
    Object(StatusCode, &'static str),
    /// Either a missing object or a missing right: without the right to list, S3 does not reveal
    /// which. The client gets a 404, because the object may have been withdrawn.
    Denied,
    /// The key, the bucket or a setting, with what to check. Stale responses stay in use, and the
    /// breaker counts a failure: so no client may be able to cause this.
    Bucket(&'static str),
}

/// How the messages start that refuse the key or the clock under a general code. The rest of a
/// message can contain the client's path.
const BUCKET_MESSAGES: [(&str, &str); 7] = [
    ("Forbidden: ", "the key and its rights"), // Garage, which has no rights for single objects
    ("Bad request: Date is too old", "the clock"), // Garage
    ("Request has expired", "the clock"),
    ("Credential access key has length", "the key"), // R2
    ("Cannot download file, download bandwidth", "the account"), // B2
    ("There were headers present in the request which were not signed", "proxies to the endpoint"),
    ("The authorization mechanism you have provided is not supported", "proxies to the endpoint"),
];

/// The text of the first element `name` in an XML document.
fn find_element<'b>(body: &'b str, name: &str) -> &'b str {
    let (_, rest) = body.split_once(&format!("<{name}>")).unwrap_or_default();
    rest.split('<').next().unwrap_or_default().trim()
}

/// The code of the error in `body`, for the log, and what the error is about.
pub(super) fn classify_error(status: StatusCode, body: &[u8]) -> (String, Fault) {
    let body = String::from_utf8_lossy(body);
    let is_code = |c: &char| c.is_ascii_alphanumeric() || *c == '.';
    let code: String =
        find_element(&body, "Code").chars().take_while(is_code).take(MAX_CODE).collect();
    let message = find_element(&body, "Message");
    let known = BUCKET_MESSAGES.iter().find(|(start, _)| message.starts_with(start));
    let fault = match known.filter(|_| status.is_client_error()) {
        Some((_, advice)) => Fault::Bucket(advice),
        None => classify_code(status, &code),
    };
    (code, fault)
}

fn classify_code(status: StatusCode, code: &str) -> Fault {
    let missing = StatusCode::NOT_FOUND;
    match (status.as_u16(), code) {
        (403, "AccessDenied") => Fault::Denied,
        // No object can have this name.
        (_, "KeyTooLongError" | "InvalidObjectName" | "XMinioInvalidObjectName") => {
            Fault::Request(missing)
        }
        (400, "RequestTimeout" | "KMS.ThrottlingException") => {
            Fault::Request(StatusCode::SERVICE_UNAVAILABLE)
        }
        (_, "InvalidObjectState") => Fault::Object(missing, "restore it from its archive"),
        (400..=499, _) if code.starts_with("KMS.") => Fault::Object(missing, "check its KMS key"),
        (_, "RequestTimeTooSkewed") => Fault::Bucket("the clock"),
        (_, "NoSuchBucket" | "InvalidBucketName") => {
            Fault::Bucket("the name of the bucket and s3.style")
        }
        (300..=399, _)
        | (
            _,
            "AuthorizationHeaderMalformed"
            | "IllegalLocationConstraintException"
            | "IncorrectEndpoint"
            | "InvalidRegion"
            | "InvalidRegionName",
        ) => Fault::Bucket("s3.region and the endpoint"),
        (
            _,
            "AccountProblem"
            | "AllAccessDisabled"
            | "InvalidPayer"
            | "NotEntitled"
            | "NotSignedUp"
            | "UserProjectAccountProblem"
            | "UserProjectMissing",
        ) => Fault::Bucket("the account"),
        (401 | 403, _)
        | (
            _,
            "ExpiredToken"
            | "InvalidAuthentication"
            | "InvalidToken"
            | "InvalidTokenId"
            | "MalformedSecurityHeader"
            | "MissingSecurityHeader"
            | "TokenRefreshRequired",
        ) => Fault::Bucket("the key"),
        // A client can cause these with a header, and so can an object with its own encryption key.
        (400, "InvalidRequest" | "InvalidArgument") => {
            Fault::Object(status, "check its encryption, if other objects can be read")
        }
        _ => Fault::Request(status),
    }
}
