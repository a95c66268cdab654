//! Serves a directory inside another process, for a site with `origin = "./public"`.
//!
//! # Invariants
//! - There is no listener: only the holder of a [`Connector`] reaches the files. It also limits the
//!   number of connections and their time.
//! - The directory's `404.html` is not sent for other paths, because an access rule may protect it.

use std::convert::Infallible;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use http::request::Parts;
use http::{Method, Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use meridian_config::origin::Limits;
use meridian_control_node::problem::Problem;
use parking_lot::Mutex;
use tokio::net::UnixStream;
use tokio::task::{JoinSet, spawn_blocking};

use crate::body::{Body, Source};
use crate::caching::CacheHeaders;
use crate::directory::{Directory, to_problem};
use crate::metrics::Metrics;
use crate::representation::{Lookup, Representation};
use crate::request_limits::to_usize;
use crate::response::ContentRequest;
use crate::serve::lookup_response;
use crate::target::Target;

/// Above the highest limits of an edge, which has already checked the request.
const MAX_HEADERS: usize = 1_200;
const MAX_HEAD_SIZE: usize = 2 << 20;

/// PHP applications keep their source code and passwords among their public files.
const SCRIPT_EXTENSIONS: [&str; 3] = ["php", "phtml", "phar"];
const SCRIPT_TAG: &[u8] = b"<?php";

/// Opens an HTTP/1.1 connection, which the calling runtime serves. Dropping the connector closes
/// all its connections.
pub type Connector = Box<dyn Fn() -> io::Result<UnixStream> + Send + Sync>;

struct FileServer {
    directory: Directory,
    caching: CacheHeaders,
    max_ranges: usize,
}

/// Creates the server for the files below `root`. Does not block.
pub fn serve_directory(root: &Path) -> Connector {
    let limits = Limits::default();
    let max_hashed_files = to_usize(limits.max_hashed_files.get());
    let server = Arc::new(FileServer {
        directory: Directory::new(root, max_hashed_files, Arc::new(Metrics::new())),
        caching: CacheHeaders::default(),
        max_ranges: to_usize(limits.max_ranges.get()),
    });
    let connections = Mutex::new(JoinSet::new());
    Box::new(move || {
        let (client, stream) = UnixStream::pair()?;
        let mut connections = connections.lock();
        while let Some(ended) = connections.try_join_next() {
            if let Err(error) = ended {
                tracing::error!(%error, "internal error: file server task failed");
            }
        }
        connections.spawn(Arc::clone(&server).serve_connection(stream));
        Ok(client)
    })
}

impl FileServer {
    async fn serve_connection(self: Arc<Self>, stream: UnixStream) {
        let service = service_fn(|request: Request<Incoming>| {
            let server = Arc::clone(&self);
            async move { Ok::<_, Infallible>(server.respond(&request.into_parts().0).await) }
        });
        let serving = http1::Builder::new()
            .header_read_timeout(None)
            .max_headers(MAX_HEADERS)
            .max_buf_size(MAX_HEAD_SIZE)
            .serve_connection(TokioIo::new(stream), service);
        if let Err(error) = serving.await {
            tracing::debug!(%error, "connection broke");
        }
    }

    async fn respond(&self, head: &Parts) -> Response<Body> {
        let method = &head.method;
        if *method != Method::GET && *method != Method::HEAD {
            return Problem::not_allowed(method, "GET, HEAD").to_response();
        }
        let target = Target::from_uri(&head.uri);
        let lookup = self.find_public_file(&target).await;
        let request = ContentRequest {
            method,
            headers: &head.headers,
            max_ranges: self.max_ranges,
            now: SystemTime::now(),
        };
        lookup_response(&self.caching, &request, &target, lookup)
    }

    async fn find_public_file(&self, target: &Target) -> Lookup {
        if is_script(&target.path) {
            return Lookup::Missing(None);
        }
        let lookup = self.directory.find_file(target).await.unwrap_or_else(Lookup::Failed);
        let Lookup::Found(Representation { source: Source::File(file, _), .. }) = &lookup else {
            return lookup;
        };
        let file = Arc::clone(file);
        match spawn_blocking(move || has_script_tag(&file))
            .await
            .map_err(io::Error::other)
            .flatten()
        {
            Ok(false) => lookup,
            Ok(true) => Lookup::Missing(None),
            Err(error) => Lookup::Failed(to_problem(&error)),
        }
    }
}

/// Whether the decoded `path` names a script, or a copy such as `config.php.bak`, `config.php_old` or
/// `config.phpsave`. `logo.pharmacy.png` is none.
fn is_script(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or_default().to_ascii_lowercase();
    let mut extensions = name.match_indices('.').filter_map(|(dot, _)| name.get(dot + 1..));
    extensions.any(|extension| {
        let mut rests =
            SCRIPT_EXTENSIONS.iter().filter_map(|script| extension.strip_prefix(script));
        rests.any(|rest| !rest.contains('.') || !rest.starts_with(char::is_alphabetic))
    })
}

/// Whether `file` starts like PHP, as a copy named `config.old` does. Blocks.
fn has_script_tag(file: &File) -> io::Result<bool> {
    let mut start = [0; 64];
    let length = file.read_at(&mut start, 0)?;
    let start = start.get(..length).unwrap_or_default();
    let text = start.strip_prefix("\u{feff}".as_bytes()).unwrap_or(start).trim_ascii_start();
    Ok(text.get(..SCRIPT_TAG.len()).is_some_and(|tag| tag.eq_ignore_ascii_case(SCRIPT_TAG)))
}
