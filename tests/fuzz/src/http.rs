//! The included parser of request framing.

#[path = "../../../edge/http/src/http1_framing.rs"]
pub(crate) mod http1_framing;
