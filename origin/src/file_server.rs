//! Serves a directory inside another process, for a site with `origin = "./public"`.
//!
//! # Invariants
//! - There is no listener: only the holder of a [`FileServer`] reaches the files. It also limits the
//!   number of requests and their time.
//! - Nothing is read ahead of the caller.
//! - The directory's `404.html` is not sent for other paths, because an access rule may protect it.

use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, Method, Response, StatusCode};
use http_body::Body as _;
use meridian_config::origin::Limits;
use meridian_control_node::problem::Problem;
use meridian_edge_http::file_server::{FileReader, FileResponse, FileServer};
use tokio_util::either::Either;

use crate::body::Body;
use crate::caching::CacheHeaders;
use crate::directory::Directory;
use crate::metrics::Metrics;
use crate::request_limits::to_usize;
use crate::response::ContentRequest;
use crate::serve::lookup_response;
use crate::target::Target;

struct Files {
    directory: Directory,
    caching: CacheHeaders,
}

/// Creates the server for the files below `root`. Does not block.
pub fn serve_directory(root: &Path) -> FileServer {
    let max_hashed_files = to_usize(Limits::default().max_hashed_files.get());
    let files = Arc::new(Files {
        directory: Directory::new(root, max_hashed_files, Arc::new(Metrics::new())),
        caching: CacheHeaders::default(),
    });
    Box::new(move |method, target, headers| {
        let files = Arc::clone(&files);
        let target = Target::parse(target);
        Box::pin(
            async move { frame_response(&method, files.respond(&method, &target, &headers).await) },
        )
    })
}

impl Files {
    async fn respond(
        &self,
        method: &Method,
        target: &Target,
        headers: &HeaderMap,
    ) -> Response<Body> {
        if *method != Method::GET && *method != Method::HEAD {
            return Problem::not_allowed(method, "GET, HEAD").to_response();
        }
        // Scripts and invalid paths are left to the application that may share these URLs.
        let lookup = self.directory.find_file(target).await;
        let now = SystemTime::now();
        let request = ContentRequest { method, headers, now };
        lookup_response(&self.caching, &request, target, lookup)
    }
}

/// Does the work of a connection: declares the length, and omits the body for HEAD.
fn frame_response(method: &Method, mut response: Response<Body>) -> FileResponse {
    if response.status() != StatusCode::NOT_MODIFIED {
        let length = response.body().size_hint().lower();
        response.headers_mut().entry(CONTENT_LENGTH).or_insert_with(|| length.into());
    }
    response.map(|body| {
        if *method == Method::HEAD {
            return Either::Left(Bytes::new());
        }
        if let Some(bytes) = body.to_bytes() {
            return Either::Left(bytes);
        }
        let reader: Box<dyn FileReader> = Box::new(body);
        Either::Right(reader)
    })
}
