//! A private S3 bucket as an origin: which requests it gets, and with which key.
//!
//! [`object_path`] paths · [`signature`] Signature Version 4 · [`response`] what clients see ·
//! [`fetch`] the exchange
//!
//! # Invariants
//! - The edge signs for every client, so no client chooses the operation: a bucket only gets GET and
//!   HEAD for an object below its prefix, without a query or a body.
//! - The key comes from the configuration, never from the environment or a metadata service.

pub mod fetch;
pub mod object_path;
mod response;
mod signature;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant, SystemTime};

use arc_swap::ArcSwapOption;
use http::{HeaderName, HeaderValue, Method, Response, StatusCode, header};
use meridian_config::edge::s3::{BucketStyle, MAX_OBJECT_NAME, S3};
use meridian_edge_access::target::split_query;
use meridian_edge_base::error::{FetchError, RunError};
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_semantics::cdn_loop::CDN_LOOP;
use parking_lot::Mutex;
use tracing::{error, info};

use crate::request::OriginRequest;
use crate::request_headers::RequestHeaderLines;
use crate::s3::object_path::{decode_path, encode_name};
use crate::s3::signature::Signer;

/// The request headers that are forwarded to a bucket, apart from those of `request_set`.
static FORWARDED_HEADERS: [HeaderName; 7] = [
    header::RANGE,
    header::IF_RANGE,
    header::IF_MATCH,
    header::IF_NONE_MATCH,
    header::IF_MODIFIED_SINCE,
    header::IF_UNMODIFIED_SINCE,
    CDN_LOOP,
];

/// Min time between two warnings with the same advice.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);

pub struct Bucket {
    config: S3,
    /// The path of the bucket at its server, with a slash at the end.
    root: String,
    directory: String,
    /// `None` for a stored site whose key an earlier release misread. Its other origins still work.
    signer: ArcSwapOption<Signer>,
    /// The last error from reloading the key file, so that it is logged only once.
    problem: Mutex<Option<String>>,
    /// Whether the bucket has answered with any object.
    has_served: AtomicBool,
    /// When each advice about an object was last logged.
    warnings: Mutex<BTreeMap<&'static str, Instant>>,
}

impl Bucket {
    /// `base_path` is the path of the endpoint URL. Reads the key file.
    pub(super) fn open(origin: &str, config: &S3, base_path: &str) -> Result<Self, RunError> {
        let key = match config.read_key() {
            Err(why) if config.key_file.is_some() => {
                return Err(RunError::BucketKey { origin: origin.to_owned(), why });
            }
            key => key.ok(),
        };
        let root = match config.style {
            BucketStyle::Path => {
                format!("{base_path}/{}/", config.bucket.as_deref().unwrap_or_default())
            }
            BucketStyle::Host => format!("{base_path}/"),
        };
        Ok(Self {
            config: config.clone(),
            root,
            directory: config.directory(),
            signer: ArcSwapOption::from_pointee(key.map(|key| Signer::new(key, &config.region))),
            problem: Mutex::default(),
            has_served: AtomicBool::new(false),
            warnings: Mutex::default(),
        })
    }

    /// Reloads the key file if it has changed and is valid. Blocks.
    pub(super) fn reload_key(&self, origin: &str) {
        if self.config.key_file.is_none() {
            return;
        }
        let key = self.config.read_key();
        let before = std::mem::replace(&mut *self.problem.lock(), key.as_ref().err().cloned());
        match key {
            Ok(key) if self.signer.load().as_ref().is_none_or(|signer| signer.key != key) => {
                self.signer.store(Some(Arc::new(Signer::new(key, &self.config.region))));
                info!(target: "event", origin, "s3.key_file reloaded");
            }
            Err(problem) if before.as_ref() != Some(&problem) => {
                error!(target: "event", origin, problem, "s3.key_file not reloaded; keeping the old key");
            }
            Ok(_) | Err(_) => {}
        }
    }

    /// Whether `advice` is due to be logged. If so, it counts as logged.
    fn claim_warning(&self, advice: &'static str, now: Instant) -> bool {
        let mut warnings = self.warnings.lock();
        warnings.retain(|_, at| now.saturating_duration_since(*at) < WARNING_INTERVAL);
        let is_due = !warnings.contains_key(advice);
        warnings.entry(advice).or_insert(now);
        is_due
    }

    /// The encoded path of the requested object, or the error status if the request does not read
    /// an object.
    fn find_object(&self, method: &Method, target: &str) -> Result<String, StatusCode> {
        if *method != Method::GET && *method != Method::HEAD {
            return Err(StatusCode::METHOD_NOT_ALLOWED);
        }
        let path = decode_path(split_query(target).0).ok_or(StatusCode::NOT_FOUND)?;
        let mut name =
            self.directory.clone() + path.strip_prefix('/').ok_or(StatusCode::BAD_REQUEST)?;
        if path.ends_with('/') {
            name += self.config.index.as_deref().ok_or(StatusCode::NOT_FOUND)?;
        }
        if name.len() > MAX_OBJECT_NAME {
            return Err(StatusCode::NOT_FOUND);
        }
        Ok(format!("{}{}", self.root, encode_name(&name)))
    }

    /// The bucket's name and prefix as one path, not encoded.
    pub fn format_location(&self) -> String {
        format!("/{}/{}", self.config.bucket.as_deref().unwrap_or_default(), self.directory)
    }

    /// The encoded name of the index object, which is appended to paths that end with a slash.
    pub fn encode_index(&self) -> Option<String> {
        Some(encode_name(self.config.index.as_deref()?).to_string())
    }

    /// The edge's own error response, if the request does not read an object.
    pub fn reject_request(&self, method: &Method, target: &str) -> Option<Response<()>> {
        let status = self.find_object(method, target).err()?;
        let mut response = Response::new(());
        *response.status_mut() = status;
        response.headers_mut().insert(header::CONTENT_LENGTH, HeaderValue::from_static("0"));
        if status == StatusCode::METHOD_NOT_ALLOWED {
            response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET, HEAD"));
        }
        Some(response)
    }

    /// The signed request for the object at the client's path in `request`.
    pub(super) fn sign_request(
        &self,
        host: &HeaderValue,
        now: SystemTime,
        request: &OriginRequest<'_>,
    ) -> Result<OriginRequest<'static>, FetchError> {
        let invalid =
            || FetchError::HttpRequestError { reason: "it names no object of the bucket" };
        let target =
            self.find_object(&request.method, &request.target).map_err(|_status| invalid())?;
        let method = request.method.clone();
        let mut headers = request.headers.clone();
        headers.set(&header::HOST, host);
        let signer = self.signer.load();
        let signer = signer.as_ref().ok_or_else(|| FetchError::BucketRejected {
            upstream: self.config.bucket.clone().unwrap_or_default(),
            cause: "nothing, because s3.key is invalid: put the site again".to_owned(),
        })?;
        let signed = signer.sign(&method, &target, &mut headers, now);
        signed.ok_or(FetchError::HttpRequestError { reason: "its x-amz headers are not ASCII" })?;
        let signed = OriginRequest::new(method, target.into(), headers, RequestBody::Empty);
        Ok(OriginRequest { purged_at: request.purged_at, ..signed })
    }
}

/// Removes the headers that a client must not send to a bucket.
pub fn filter_request_headers(headers: &mut RequestHeaderLines) {
    headers.retain(|name| FORWARDED_HEADERS.iter().any(|forwarded| forwarded.as_str() == name));
}
