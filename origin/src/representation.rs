//! The result of a lookup: a representation (RFC 9110 §3.2), or why there is none.

use http::header::HeaderValue;
use meridian_control_node::problem::Problem;
use meridian_edge_semantics::validate::Validators;

use crate::body::Source;

/// The result of a lookup.
#[derive(Debug)]
pub(crate) enum Lookup {
    Found(Representation),
    /// A directory that was requested without a trailing slash, or a file with repeated slashes.
    Redirect,
    /// Not found, with an optional error page.
    Missing(Option<Representation>),
    /// Not available for the given reason.
    Failed(Problem),
}

/// A representation (RFC 9110 §3.2) that can be sent completely or in part.
#[derive(Debug, Clone)]
pub(crate) struct Representation {
    /// `date` is unset here: it is filled in with the time of the response.
    pub(crate) validators: Validators,
    pub(crate) content_type: HeaderValue,
    /// The TTL in seconds, if known. A rule for the path takes precedence.
    pub(crate) ttl: Option<u32>,
    /// The playlist of a live stream.
    pub(crate) is_live: bool,
    /// A file that is being written. It may be half of an upload, so no cache may keep it.
    pub(crate) is_growing: bool,
    pub(crate) length: u64,
    pub(crate) source: Source,
}
