//! Uploads files to edges, for content that the origin does not have yet.
//!
//! # Invariants
//! - The upload does not undo later purges: each file is sent with the purge cursor that the edge
//!   had at the start.
//! - It succeeds only if every edge has every file, verified by hash.

use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use indicatif::ProgressBar;
use meridian_config::text::{TextError, read_bytes};
use meridian_config::units::HumanDuration;
use meridian_control_wire::edge_admin::StoreView;
use meridian_control_wire::seed::{SeedFailure, SeedProgress, Timestamp};
use meridian_origin::media::content_type;
use meridian_report::client::{Client, encode_query};
use meridian_support::error::{CommandError, error_chain};
use meridian_support::target::EdgeAddress;
use serde::Serialize;
use sha2::{Digest as _, Sha256};
use tokio::task::{JoinSet, spawn_blocking};

use crate::commands::publish::site_dir::SiteDir;
use crate::commands::seed::retry::with_retries;
use crate::commands::seed::target::SeededEdge;

/// Concurrent uploads per edge.
const WORKERS_PER_EDGE: usize = 4;

/// Timeout of one upload. Enough for 64 MiB at 9 Mbit/s.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(60);

/// The header with the edge's purge cursor from before the content was read.
const FILL_CURSOR: HeaderName = HeaderName::from_static("meridian-fill-cursor");

/// The hash of the content (RFC 9530 §3).
const REPR_DIGEST: HeaderName = HeaderName::from_static("repr-digest");

/// The result of `--push`.
#[derive(Debug, Serialize)]
pub(super) struct PushResult {
    pub(super) urls: u64,
    pub(super) pin_until: Option<Timestamp>,
    pub(super) edges: Vec<SeedProgress>,
    pub(super) failures: Vec<SeedFailure>,
}

/// Settings for all files.
#[derive(Debug, Clone, Copy)]
pub(super) struct PushOptions {
    pub(super) ttl: HumanDuration,
    pub(super) pin_until: Option<Timestamp>,
}

/// An edge, and its purge cursor at the start of the upload.
#[derive(Debug, Clone)]
struct PushTarget {
    edge: EdgeAddress,
    admin: Client,
    cursor: Option<HeaderValue>,
    /// The size of its cache in memory, which no file can exceed.
    capacity: u64,
}

/// Files by path, and the index of the next one to upload.
#[derive(Debug)]
struct FileQueue {
    files: Arc<[(String, PathBuf)]>,
    next: AtomicUsize,
}

/// Uploads all files below `dir` to `edges`. Runs within a `LocalSet`.
pub(super) async fn push_dir(
    edges: Vec<SeededEdge>,
    dir: &Path,
    options: PushOptions,
    bar: &ProgressBar,
) -> Result<PushResult, CommandError> {
    let mut receivers = Vec::new();
    for SeededEdge { address: edge, admin } in edges {
        let store: StoreView = with_retries(async || admin.get("/v1/store").await).await?;
        let cursor = store.cursor.and_then(|cursor| HeaderValue::from_str(cursor.as_str()).ok());
        receivers.push(PushTarget {
            edge,
            admin: admin.with_timeout(UPLOAD_TIMEOUT).with_keep_alive(WORKERS_PER_EDGE),
            cursor,
            capacity: store.capacity,
        });
    }
    // Read the files after the purge cursors, so that no purge in between is missed.
    let files = SiteDir::read(dir)?.files.into_iter().map(|(path, (file, _))| (path, file));
    let files: Arc<[_]> = files.collect();
    bar.set_length(u64::try_from(files.len() * receivers.len()).unwrap_or(u64::MAX));

    let mut tasks = JoinSet::new();
    for receiver in receivers {
        let queue = Arc::new(FileQueue { files: Arc::clone(&files), next: AtomicUsize::new(0) });
        for _ in 0..WORKERS_PER_EDGE {
            let worker = upload_worker(receiver.clone(), Arc::clone(&queue), options, bar.clone());
            tasks.spawn_local(worker);
        }
    }
    let urls = u64::try_from(files.len()).unwrap_or(u64::MAX);
    let mut result =
        PushResult { urls, pin_until: options.pin_until, edges: vec![], failures: vec![] };
    while let Some(joined) = tasks.join_next().await {
        let (progress, failures) =
            joined.map_err(|error| CommandError::Failed(error.to_string()))?;
        result.failures.extend(failures);
        match result.edges.iter_mut().find(|edge| edge.edge == progress.edge) {
            Some(edge) => {
                edge.stored += progress.stored;
                edge.failed += progress.failed;
                edge.bytes += progress.bytes;
            }
            None => result.edges.push(progress),
        }
    }
    result.edges.sort_by(|one, other| one.edge.cmp(&other.edge));
    result.failures.sort_by(|one, other| (&one.url, &one.edge).cmp(&(&other.url, &other.edge)));
    Ok(result)
}

/// Uploads files until none is left.
async fn upload_worker(
    to: PushTarget,
    queue: Arc<FileQueue>,
    options: PushOptions,
    bar: ProgressBar,
) -> (SeedProgress, Vec<SeedFailure>) {
    let edge = to.edge.name.clone();
    let region = to.edge.region.clone();
    let stored = 0;
    let fetched = 0;
    let failed = 0;
    let left = 0;
    let bytes = 0;
    let heard = true;
    let mut progress = SeedProgress { edge, region, stored, fetched, failed, left, bytes, heard };
    let mut failures = Vec::new();
    while let Some((path, file)) = queue.files.get(queue.next.fetch_add(1, Ordering::Relaxed)) {
        match upload_file(&to, path, file, options).await {
            Ok(size) => {
                progress.stored += 1;
                progress.bytes += size;
            }
            Err(error) => {
                progress.failed += 1;
                let edge = progress.edge.clone();
                let url = url_for(path).to_owned();
                let why = error_chain(&error);
                failures.push(SeedFailure { edge, url, why });
            }
        }
        bar.inc(1);
    }
    (progress, failures)
}

/// The URL path for a file. An `index.html` gets the URL of its directory.
fn url_for(path: &str) -> &str {
    path.strip_suffix("index.html").filter(|dir| dir.ends_with('/')).unwrap_or(path)
}

fn read_file(path: &Path, limit: u64) -> Result<Vec<u8>, TextError> {
    let file = File::open(path).map_err(TextError::Read)?;
    let size = file.metadata().map_err(TextError::Read)?.len();
    read_bytes(Box::new(BufReader::new(file)), size, limit)
}

async fn upload_file(
    to: &PushTarget,
    path: &str,
    file: &Path,
    options: PushOptions,
) -> Result<u64, CommandError> {
    let read = file.to_owned();
    let capacity = to.capacity;
    let read = spawn_blocking(move || read_file(&read, capacity)).await;
    let body = read.map_err(|error| TextError::Read(error.into())).flatten().map_err(|error| {
        let key = if matches!(error, TextError::Read(_)) { "" } else { " (cache.capacity)" };
        CommandError::Failed(format!("{} {error}{key}", file.display()))
    })?;
    let size = body.len() as u64;
    let content_type = content_type(path, &body, size);
    let body = bytes::Bytes::from(body);
    let header = |text: String| {
        HeaderValue::try_from(text).map_err(|error| CommandError::Failed(error.to_string()))
    };
    let mut headers = HeaderMap::new();
    headers.insert(CONTENT_TYPE, content_type);
    headers.insert(CACHE_CONTROL, header(format!("max-age={}", options.ttl.get().as_secs()))?);
    let digest = STANDARD.encode(Sha256::digest(&body));
    headers.insert(REPR_DIGEST, header(format!("sha-256=:{digest}:"))?);
    headers.extend(to.cursor.iter().map(|cursor| (FILL_CURSOR, cursor.clone())));
    let mut target = format!("/v1/stored?url={}", encode_query(url_for(path)));
    if let Some(until) = options.pin_until {
        target.push_str(&format!("&pin_until={}", encode_query(&until.to_string())));
    }
    let put = async || to.admin.put_content(&target, body.clone(), &headers).await;
    with_retries(put).await?;
    Ok(size)
}

#[cfg(test)]
mod tests {
    use super::url_for;

    #[test]
    fn index_pages_have_the_url_of_their_folder() {
        let rows = [
            ("/index.html", "/"),
            ("/a/index.html", "/a/"),
            ("/a/b-index.html", "/a/b-index.html"),
        ];
        for (path, want) in rows {
            assert_eq!(url_for(path), want);
        }
    }
}
