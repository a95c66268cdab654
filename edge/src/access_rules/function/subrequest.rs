//! How the requests of a function come back to the steps of [`crate::request`], which are above this module.

use std::pin::Pin;
use std::sync::Arc;

use http::{Request, Response};
use meridian_control_node::client_body::ClientBody;

use crate::access_rules::progress::Clearance;
use crate::downstream::body::Body;
use crate::downstream::request_state::RequestState;
use crate::site::Site;
use crate::state::Core;

/// A response on its way.
pub(crate) type Answering = Pin<Box<dyn Future<Output = Response<Body>> + Send>>;

/// Takes a subrequest through the steps of a request. On the function's own site these are the access rules and the
/// cache, on another site all of them.
pub(crate) type SubrequestHandler =
    fn(&Arc<Core>, &Arc<Site>, Request<ClientBody>, RequestState<'static>, Clearance) -> Answering;
