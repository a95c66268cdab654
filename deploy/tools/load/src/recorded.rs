//! A visit that a browser has recorded: its requests to one site, without their credentials.

use std::sync::Arc;

use http::HeaderMap;
use http::uri::PathAndQuery;

/// The requests of one visitor, in order.
#[derive(Debug, Clone)]
pub struct RecordedVisit {
    /// The name of its file, for reports.
    pub name: String,
    /// Never empty.
    pub requests: Vec<RecordedRequest>,
}

/// A GET or a HEAD.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordedRequest {
    /// The path and the query.
    pub target: PathAndQuery,
    /// The headers that may select a response. Equal sets are shared.
    pub headers: Arc<HeaderMap>,
    /// It is a HEAD.
    pub is_head: bool,
    /// The browser has navigated to it.
    pub is_page: bool,
    /// The browser has revalidated a response in its cache.
    pub is_conditional: bool,
}
