//! The callback through which subrequests re-enter [`crate::request`], which depends on this
//! module.

use std::pin::Pin;
use std::sync::Arc;

use http::{Request, Response};
use meridian_edge_http::client_body::ClientBody;

use crate::access_rules::progress::AccessContext;
use crate::downstream::body::Body;
use crate::downstream::request_state::RequestState;
use crate::site::Site;
use crate::state::Core;

pub(crate) type SubrequestFuture = Pin<Box<dyn Future<Output = Response<Body>> + Send>>;

/// Runs the request phases for a subrequest: access rules and cache on the function's own site, all
/// phases on another site.
pub(crate) type SubrequestHandler = fn(
    &Arc<Core>,
    &Arc<Site>,
    Request<ClientBody>,
    RequestState<'static>,
    AccessContext,
) -> SubrequestFuture;
