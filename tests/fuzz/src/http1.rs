//! The included HTTP/1 client codec.

#[path = "../../../control/node/src/http1/body.rs"]
pub(crate) mod body;
#[path = "../../../control/node/src/http1/head.rs"]
pub(crate) mod head;
#[path = "../../../control/node/src/http1/limits.rs"]
pub(crate) mod limits;
