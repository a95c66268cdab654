//! The parser in `edge/src/request/fast_path.rs`, copied by the build script.

use std::cell::{Cell, RefCell};
use std::mem::MaybeUninit;

use bytes::BytesMut;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Request, Uri};
use meridian_config::edge::Accept;

pub(crate) enum ClientBody {
    None,
}

include!(concat!(env!("OUT_DIR"), "/fast_path.rs"));
