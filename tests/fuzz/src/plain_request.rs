//! The parser in `edge/http/src/plain_request.rs`, copied by the build script.

#[path = "../../../edge/http/src/header_pool.rs"]
mod header_pool;

use std::cell::RefCell;
use std::mem::MaybeUninit;

use bytes::{Bytes, BytesMut};
use http::header::{self, CONTENT_LENGTH, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Request, Uri};
use httparse::Status;

use self::header_pool::take_map;
use crate::http1::limits::HeadLimits;

pub(crate) enum ClientBody {
    None,
    Whole(Bytes),
}

impl ClientBody {
    fn from_bytes(bytes: Bytes) -> Self {
        Self::Whole(bytes)
    }
}

include!(concat!(env!("OUT_DIR"), "/writer.rs"));
include!(concat!(env!("OUT_DIR"), "/plain_request.rs"));
