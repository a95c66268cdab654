//! The included parts of `edge/src/http` and `control/node`.

#[path = "../../../edge/src/http/field_limits.rs"]
pub(crate) mod field_limits;
#[path = "../../../control/node/src/http1_framing.rs"]
pub(crate) mod http1_framing;

pub(crate) mod message_writer {
    use http::header::{CONTENT_LENGTH, HeaderMap, HeaderValue};

    include!(concat!(env!("OUT_DIR"), "/message_writer.rs"));
}
