//! The included parser of request framing.

#[path = "../../../control/node/src/http1_framing.rs"]
pub(crate) mod http1_framing;
