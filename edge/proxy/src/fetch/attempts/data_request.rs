//! A script's request for data gets the origin's 404, and not the page of a single-page app.

use http::header::VARY;
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use meridian_edge_semantics::script_request::asks_for_data;
use meridian_edge_site::try_files::Candidate;
use meridian_edge_upstream::body::UpstreamBody;

pub(super) struct DataRequest {
    /// The 404 for the request's own path, which may be the message of an API.
    first: Option<Box<Response<UpstreamBody>>>,
}

impl DataRequest {
    /// `None`: `request` gets all `candidates`.
    pub(super) fn remove_app_page(
        candidates: &mut Vec<Candidate>,
        request: &HeaderMap,
    ) -> Option<Self> {
        candidates.pop_if(|last| last.is_app_page && asks_for_data(request))?;
        Some(Self { first: None })
    }

    pub(super) fn keep_first(&mut self, missing: Response<UpstreamBody>) {
        // An unread body would hold a connection that the next candidate may need.
        if self.first.is_none() && matches!(missing.body(), UpstreamBody::Complete(_)) {
            self.first = Some(Box::new(missing));
        }
    }

    pub(super) fn select_response(self, last: Response<UpstreamBody>) -> Response<UpstreamBody> {
        if last.status() != StatusCode::NOT_FOUND {
            return last;
        }
        let mut response = self.first.map_or(last, |first| *first);
        // Keep the 404 out of the cache: a navigation has the same cache key, and must get the
        // page.
        response.headers_mut().insert(VARY, HeaderValue::from_static("*"));
        response
    }
}
