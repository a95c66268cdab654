//! The included HTTP/1 client codec.

#[path = "../../../edge/http/src/http1/body.rs"]
pub(crate) mod body;
#[path = "../../../edge/http/src/http1/head.rs"]
pub(crate) mod head;
#[path = "../../../edge/http/src/http1/limits.rs"]
pub(crate) mod limits;
