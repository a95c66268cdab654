//! The content of an origin, found by path.
//!
//! [`crate::response`] decides which part is sent, and under which conditions.

use http::header::{HOST, HeaderMap};
use meridian_control_node::problem::Problem;

use crate::directory::Directory;
use crate::listing::Listing;
use crate::representation::Lookup;
use crate::sample::Sample;
use crate::target::Target;
use crate::trace::Trace;

/// The source of the served content.
#[derive(Debug)]
pub(crate) enum Content {
    Directory(Directory),
    Trace(Trace),
    Sample(Sample),
}

impl Content {
    /// Finds the content of `target`. Disk access runs on other threads.
    pub(crate) async fn find(&self, target: &Target, headers: &HeaderMap) -> Lookup {
        match self {
            Self::Directory(dir) => dir.find(target).await,
            Self::Trace(trace) => {
                trace.find(target, headers.get(HOST).and_then(|host| host.to_str().ok()))
            }
            Self::Sample(sample) => sample.find(target),
        }
    }

    /// One batch of the path listing, starting after the path `after`. Disk access runs on other
    /// threads.
    pub(crate) async fn list(&self, after: Option<String>) -> Result<Listing, Problem> {
        match self {
            Self::Directory(dir) => dir.list(after).await,
            Self::Trace(trace) => Ok(trace.list(after.as_deref())),
            Self::Sample(sample) => Ok(sample.list(after.as_deref())),
        }
    }

    /// The reason if the content cannot be served now, for `/readyz`.
    pub(crate) async fn readiness_error(&self) -> Option<String> {
        match self {
            Self::Directory(dir) => dir.readiness_error().await,
            Self::Trace(_) | Self::Sample(_) => None,
        }
    }
}
