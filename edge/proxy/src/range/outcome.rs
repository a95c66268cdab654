//! The next step after an attempt to serve a range request.

use http::Response;

use crate::downstream::body::Body;

pub(crate) enum RangeOutcome {
    Done(Box<Response<Body>>),
    /// Forward the unchanged request for this client alone.
    Pass,
    /// Fetch the complete response.
    FetchFull,
}

impl RangeOutcome {
    pub(crate) fn done(response: Response<Body>) -> Self {
        Self::Done(Box::new(response))
    }
}
