//! A copy of one request and of the origin's response, queued for a trial.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE};
use http::{HeaderMap, Method, StatusCode, Uri};
use meridian_edge_base::message::body_sample::BodySample;
use meridian_edge_base::message::digest::{Digest, HeadDigest};
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::header_lines::unpack_head;
use meridian_edge_semantics::cache_control::CacheControl;
use meridian_edge_semantics::decide::{Decision, Forward};
use meridian_edge_semantics::exchange::ResponseView;
use meridian_edge_semantics::partial::ContentRange;
use meridian_edge_semantics::stored::StoredHead;
use meridian_edge_semantics::time::Now;
use meridian_edge_site::visitor::Visitor;
use meridian_edge_upstream::body::UpstreamBody;
use parking_lot::Mutex;

/// Max memory for requests that are queued for a trial. Further ones are counted as skipped.
const MAX_QUEUED_BYTES: usize = 16 << 20;
/// The assumed size of a copy without its target and request headers.
const OVERHEAD: usize = 1_500;

/// A request as it reached its site, before any rule.
#[derive(Debug)]
pub(crate) struct ShadowRequest {
    pub(crate) method: Method,
    pub(crate) target: Uri,
    pub(crate) headers: HeaderMap,
    pub(crate) scheme: &'static str,
    pub(crate) visitor: Visitor,
    pub(crate) at: Now,
}

/// A response as the origin sent it.
#[derive(Debug)]
pub(crate) struct ShadowResponse {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) digest: Option<Digest>,
    /// In a recording, in place of `digest`: the hash that a guest check compares.
    pub(crate) body_hash: Option<u128>,
    /// Inferred from a 304 or 206, which has the caching headers of the complete response.
    pub(crate) is_inferred: bool,
}

impl ShadowResponse {
    /// The length of the complete body.
    pub(super) fn read_length(&self) -> Option<u64> {
        self.headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
    }

    pub(super) fn is_private(&self) -> bool {
        is_private(&self.headers)
    }
}

/// Whether the origin forbids sharing a response with these headers.
pub(crate) fn is_private(headers: &HeaderMap) -> bool {
    let directives = CacheControl::from_headers(headers);
    directives.no_store || directives.private.is_unqualified()
}

#[derive(Debug)]
pub(crate) enum ResponseSource {
    Cache(CacheObject),
    Origin(ShadowResponse),
}

impl ResponseSource {
    /// Hashes a cached body, so it must not run on a thread that serves clients.
    pub(crate) fn into_response(self) -> ShadowResponse {
        match self {
            Self::Origin(response) => response,
            Self::Cache(stored) => {
                let head = unpack_head(stored.head());
                let body = stored.body();
                let mut response = restore_response(&head, stored.surrogate());
                let head = HeadDigest::new(response.status, &response.headers);
                response.digest = head.add_body(body.chunks(), body.len());
                if !body.is_complete() {
                    response.headers.insert(CONTENT_LENGTH, body.len().into());
                }
                response
            }
        }
    }
}

fn restore_response(head: &StoredHead, surrogate: HeaderMap) -> ShadowResponse {
    let mut headers = head.original_headers();
    headers.extend(surrogate);
    ShadowResponse {
        status: head.status,
        headers,
        digest: None,
        body_hash: None,
        is_inferred: false,
    }
}

/// The finished requests of one trial.
#[derive(Debug, Default)]
pub(crate) struct ShadowQueue {
    pub(crate) requests: VecDeque<(ShadowRequest, Option<ResponseSource>)>,
    pub(crate) skipped: u64,
    bytes: usize,
    is_recording: bool,
}

impl ShadowQueue {
    pub(super) fn for_recording() -> Self {
        Self { is_recording: true, ..Self::default() }
    }
}

/// The copy of a request and its response, shared by all tasks that work on the request. It is
/// queued for the trial when the last of them drops it.
#[derive(Debug)]
pub(crate) struct Shadow {
    request: Option<ShadowRequest>,
    source: Mutex<Option<ResponseSource>>,
    digest: OnceLock<Digest>,
    body_hash: OnceLock<u128>,
    queue: Arc<Mutex<ShadowQueue>>,
}

impl Shadow {
    pub(crate) fn new(request: ShadowRequest, queue: Arc<Mutex<ShadowQueue>>) -> Arc<Self> {
        let source = Mutex::default();
        let digest = OnceLock::new();
        let body_hash = OnceLock::new();
        Arc::new(Self { request: Some(request), source, digest, body_hash, queue })
    }

    pub(crate) fn set_stored(&self, stored: &CacheObject) {
        *self.source.lock() = Some(ResponseSource::Cache(stored.clone()));
    }

    /// Records the response of a shared fetch, unless one is already recorded.
    pub(crate) fn set_shared(&self, head: &StoredHead, surrogate: &HeaderMap) {
        let restore = || ResponseSource::Origin(restore_response(head, surrogate.clone()));
        self.source.lock().get_or_insert_with(restore);
    }

    /// Records the cached response that the decision serves or validates.
    pub(crate) fn set_decision(&self, decision: &Decision<CacheObject>) {
        match decision {
            Decision::Serve { stored, .. }
            | Decision::Forward(Forward { validate: Some(stored), .. }) => self.set_stored(stored),
            Decision::Forward(_) | Decision::Unsatisfiable => {}
        }
    }

    pub(crate) fn set_fetched(self: &Arc<Self>, response: &mut http::Response<UpstreamBody>) {
        let status = response.status();
        let complete = ResponseView { status, headers: response.headers() }.to_complete();
        if complete.status != status {
            self.source.lock().get_or_insert_with(|| {
                let mut headers = response.headers().clone();
                if let Some(part) = ContentRange::from_headers(&headers) {
                    headers.insert(CONTENT_LENGTH, part.complete_length.into());
                }
                headers.remove(CONTENT_RANGE);
                ResponseSource::Origin(ShadowResponse {
                    status: complete.status,
                    headers,
                    digest: None,
                    body_hash: None,
                    is_inferred: true,
                })
            });
            return;
        }
        let headers = response.headers().clone();
        let head = HeadDigest::new(status, &headers);
        let shadow = Arc::clone(self);
        *self.source.lock() = Some(ResponseSource::Origin(ShadowResponse {
            status,
            headers,
            digest: None,
            body_hash: None,
            is_inferred: false,
        }));
        // A transient failure does not represent the content of the URL.
        let is_failure = status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS;
        if is_failure || self.request.as_ref().is_none_or(|request| request.method != Method::GET) {
            return;
        }
        if self.queue.lock().is_recording {
            let mut sample = BodySample::new(0..u64::MAX, move |hash| {
                shadow.body_hash.get_or_init(|| hash);
            });
            if response.headers().get(CONTENT_ENCODING).is_some_and(|coding| coding == "gzip") {
                sample.decode_gzip();
            }
            return response.body_mut().take_sample(sample);
        }
        response.body_mut().on_digest(head, move |digest| {
            shadow.digest.get_or_init(|| digest);
        });
    }
}

impl Drop for Shadow {
    fn drop(&mut self) {
        let Some(request) = self.request.take() else { return };
        let mut source = self.source.get_mut().take();
        if let Some(ResponseSource::Origin(response)) = &mut source {
            response.digest = self.digest.get().copied();
            response.body_hash = self.body_hash.get().copied();
        }
        let headers = request.headers.iter().map(|(name, value)| name.as_str().len() + value.len());
        let target = request.target.path_and_query().map_or(0, |target| target.as_str().len());
        let size = OVERHEAD + target + headers.sum::<usize>();
        let mut queue = self.queue.lock();
        if queue.bytes + size > MAX_QUEUED_BYTES {
            queue.skipped += 1;
        } else {
            queue.bytes += size;
            queue.requests.push_back((request, source));
        }
    }
}
