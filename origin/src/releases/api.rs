//! `/v1/releases` at the admin listener: the API for `meridian publish` and `rollback`.
//!
//! | request | response |
//! | --- | --- |
//! | `GET /v1/releases` | `{"current":NAME or null,"releases":[{"release","state","at",..}]}` |
//! | `GET /v1/releases/NAME` | its manifest |
//! | `POST /v1/releases`, a manifest | `{"release","missing":{SHA256: bytes received},"replayed"}` |
//! | `PUT /v1/releases/contents/SHA256`, a chunk with `Content-Range` | `{"received","complete"}` |
//! | `PUT /v1/releases/current {"release"}` | `{"release","switch","before","changed":[PATH],"replayed"}` |
//!
//! The release `null` is the origin's own content, whose changes are unknown. `before` is also
//! `null` if that release cannot be read, so that the changes since then are unknown.
//!
//! Changes need a token with the scope `publish`, and an `Idempotency-Key`; the key of a blob is
//! its hash.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use http::header::CONTENT_RANGE;
use http::{HeaderMap, Method, Request};
use meridian_config::units::{ByteSize, HumanDuration};
use meridian_control_node::problem::{Code, Problem};
use meridian_edge_http::client_body::ClientBody;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::task::spawn_blocking;

use crate::idempotency::parse_key;
use crate::manifest::{Manifest, is_digest};
use crate::releases::blob_store::{BlobStore, UploadStatus};
use crate::releases::format::LoadError;
use crate::releases::history::{ChangeMeta, History, KeyMismatch};
use crate::releases::{Releases, Snapshot, keep_count, missing_blobs, remove_unused};
use crate::request_body::read_body;
use crate::request_limits::to_usize;
use crate::timestamp::now_ms;

/// Twice what `meridian publish` sends.
const MAX_PIECE_SIZE: ByteSize = ByteSize::mib(8);

/// Path of the API.
pub(crate) const PATH: &str = "/v1/releases";

/// The body of `PUT /v1/releases/current`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SwitchRequest {
    #[serde(deserialize_with = "Option::deserialize")] // required, although it may be null
    release: Option<String>,
}

/// The result of a switch.
#[derive(Debug, Serialize)]
struct SwitchResponse {
    release: Option<String>,
    /// The sequence number of the switch. A retry returns the same number.
    switch: u64,
    before: Option<String>,
    /// Paths whose bytes have changed, without immutable ones.
    changed: Vec<String>,
    replayed: bool,
}

/// An authorised change.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Authorized<'a> {
    /// Name of the token.
    pub(crate) by: &'a str,
    /// The timeout for receiving a body.
    pub(crate) body_timeout: HumanDuration,
}

impl Releases {
    /// Handles `GET` for the list of releases.
    pub(crate) fn status(&self) -> Value {
        let snapshot = self.snapshot();
        let current = snapshot.current.as_ref().map(|(release, _)| release);
        json!({ "current": current, "releases": snapshot.summaries })
    }

    /// Handles `GET` for one release.
    pub(crate) async fn manifest(&self, release: &str) -> Result<Arc<Manifest>, Problem> {
        if !self.snapshot().summaries.iter().any(|summary| summary.release == release) {
            return Err(unknown_release(release));
        }
        let store = Arc::clone(&self.store);
        let release = release.to_owned();
        let result = spawn_blocking(move || {
            store.read_manifest(&release).map_err(|error| unreadable_manifest(&release, &error))
        });
        result.await.unwrap_or_else(|error| Err(io_problem(&io::Error::other(error))))
    }

    /// Handles `POST` and `PUT`.
    pub(crate) async fn handle_change(
        &self,
        request: Request<ClientBody>,
        auth: Authorized<'_>,
    ) -> Result<Value, Problem> {
        let (head, body) = request.into_parts();
        let path = head.uri.path().strip_prefix(PATH).unwrap_or_default();
        let (limit, size) = match (&head.method, path) {
            (&Method::POST, "") => ("releases.max_manifest", self.config.max_manifest),
            _ => ("the max size of a piece", MAX_PIECE_SIZE),
        };
        let _permit = self.uploads.try_acquire().map_err(|_full| {
            let detail = "too many uploads are in progress";
            Problem::new(Code::Overloaded, detail)
        })?;
        let body = read_body(body, limit, size, auth.body_timeout).await?;
        match (&head.method, path) {
            (&Method::POST, "") => self.prepare(change_meta(&head.headers, auth)?, &body).await,
            (&Method::PUT, "/current") => {
                self.switch(change_meta(&head.headers, auth)?, &body).await
            }
            (&Method::PUT, _) if path.starts_with("/contents/") => {
                let sha256 = path.strip_prefix("/contents/").unwrap_or_default();
                self.receive_chunk(sha256, &head.headers, body).await
            }
            (method, _) => Err(Problem::not_allowed(method, "GET, HEAD, POST, PUT")),
        }
    }

    async fn prepare(&self, meta: ChangeMeta, body: &[u8]) -> Result<Value, Problem> {
        let bad = |detail: String| Problem::new(Code::BadRequest, detail);
        let manifest: Arc<Manifest> =
            serde_json::from_slice(body).map_err(|e| bad(e.to_string()))?;
        let max = self.config.max_files.get();
        if manifest.files.len() > to_usize(max) {
            let detail = format!("the release has more than releases.max_files = {max} files");
            return Err(Problem::new(Code::TooLarge, detail));
        }
        manifest.check(self.config.max_file.get()).map_err(bad)?;
        self.transact(move |tx| {
            let release = manifest.name();
            tx.check_conflicts(&manifest)?;
            tx.store.write_manifest(&release, &manifest).map_err(|e| io_problem(&e))?;
            let replayed = tx.history.prepare(&release, meta).map_err(key_mismatch)?;
            let missing = missing_blobs(tx.store, &manifest).map_err(|e| io_problem(&e))?;
            Ok(json!({ "release": release, "missing": missing, "replayed": replayed }))
        })
        .await
    }

    async fn switch(&self, meta: ChangeMeta, body: &[u8]) -> Result<Value, Problem> {
        let request: SwitchRequest = serde_json::from_slice(body)
            .map_err(|error| Problem::new(Code::BadRequest, error.to_string()))?;
        let Some(release) = request.release else { return self.withdraw(meta).await };
        self.transact(move |tx| {
            if !tx.history.retained(tx.keep).contains(release.as_str()) {
                return Err(unknown_release(&release));
            }
            let manifest =
                tx.store.read_manifest(&release).map_err(|e| unreadable_manifest(&release, &e))?;
            let missing: BTreeMap<_, _> =
                missing_blobs(tx.store, &manifest).map_err(|e| io_problem(&e))?;
            if !missing.is_empty() {
                let files = missing.len();
                let detail = format!(
                    "{files} contents of {release} are missing or damaged: publish it again"
                );
                return Err(Problem::new(Code::Conflict, detail));
            }
            tx.store.sync_blobs().map_err(|e| io_problem(&e))?;
            let by = meta.by.clone();
            let (switch, replayed) =
                tx.history.switch(Some(&release), meta).map_err(key_mismatch)?;
            let number = switch.number;
            let (before, changed) = tx.changed_paths(&manifest, switch.before);
            tracing::info!(by, release, switch = number, replayed, "published a release");
            Ok(SwitchResponse { release: Some(release), switch: number, before, changed, replayed })
        })
        .await
        .map(|response| json!(response))
    }

    async fn withdraw(&self, meta: ChangeMeta) -> Result<Value, Problem> {
        self.transact(move |tx| {
            let by = meta.by.clone();
            let (switch, replayed) = tx.history.switch(None, meta).map_err(key_mismatch)?;
            let number = switch.number;
            let before = switch.before;
            tracing::info!(by, switch = number, replayed, "serving the content, not a release");
            Ok(SwitchResponse {
                release: None,
                switch: number,
                before,
                changed: Vec::new(),
                replayed,
            })
        })
        .await
        .map(|response| json!(response))
    }

    async fn receive_chunk(
        &self,
        sha256: &str,
        headers: &HeaderMap,
        chunk: Bytes,
    ) -> Result<Value, Problem> {
        let size = self.snapshot().sizes.get(sha256).copied().filter(|_| is_digest(sha256));
        let size = size.ok_or_else(|| {
            let detail = format!("no release has a content {sha256:?}: POST its manifest first");
            Problem::new(Code::NotFound, detail)
        })?;
        let offset = parse_offset(headers)?;
        // Two concurrent uploads of one blob would overwrite each other.
        let guard = self.blob_locks.lock(sha256).await;
        let store = Arc::clone(&self.store);
        let sha256 = sha256.to_owned();
        let received = spawn_blocking(move || {
            let _guard = guard; // held even if the client disconnects
            store.append_chunk(&sha256, size, offset, &chunk)
        });
        match received.await.map_err(io::Error::other).flatten().map_err(|e| io_problem(&e))? {
            UploadStatus::Complete => Ok(json!({ "received": size, "complete": true })),
            UploadStatus::Partial(len) => Ok(json!({ "received": len, "complete": false })),
            UploadStatus::WrongOffset(len) => {
                let detail =
                    format!("{len} bytes of it were received: continue there, not at {offset}");
                Err(Problem::new(Code::Conflict, detail))
            }
            UploadStatus::HashMismatch => {
                let detail =
                    "the upload has a different hash or size; send it again from the start";
                Err(Problem::new(Code::BadRequest, detail))
            }
        }
    }

    /// Runs `work` as a transaction, one at a time. When this returns, the result is on disk and
    /// being served.
    async fn transact<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Transaction<'_>) -> Result<T, Problem> + Send + 'static,
    ) -> Result<T, Problem> {
        let store = Arc::clone(&self.store);
        let history = Arc::clone(&self.history);
        let snapshot = Arc::clone(&self.snapshot);
        let keep = keep_count(&self.config);
        let result = spawn_blocking(move || {
            let mut current = history.lock();
            let mut next = current.clone();
            let result = work(&mut Transaction { store: &store, history: &mut next, keep })?;
            if next != *current {
                let loaded = Snapshot::load(&store, &next, keep);
                store.write_history(&next).map_err(|e| io_problem(&e))?; // the commit point
                remove_unused(&store, &next, &loaded, keep);
                *current = next;
                *snapshot.write() = Arc::new(loaded);
            }
            Ok(result)
        });
        result.await.unwrap_or_else(|error| Err(io_problem(&io::Error::other(error))))
    }
}

/// The state that a change works on.
struct Transaction<'o> {
    store: &'o BlobStore,
    history: &'o mut History,
    keep: usize,
}

impl Transaction<'_> {
    /// Rejects a release if one of its immutable paths has different content in another release,
    /// because clients cache those paths for a year.
    fn check_conflicts(&self, manifest: &Manifest) -> Result<(), Problem> {
        for release in self.history.retained(self.keep) {
            let Ok(other) = self.store.read_manifest(release) else { continue }; // already logged
            if let Some(path) = manifest.find_conflict(&other) {
                let detail = format!(
                    "{path} is immutable but has different content in release {release}, which \
                     clients keep for a year: use another name"
                );
                return Err(Problem::new(Code::Conflict, detail));
            }
        }
        Ok(())
    }

    /// Returns `before` and the paths that have changed since that release. The name is `None` if
    /// the changes are unknown.
    fn changed_paths(
        &self,
        manifest: &Manifest,
        before: Option<String>,
    ) -> (Option<String>, Vec<String>) {
        let Some(name) = before else {
            return (None, manifest.changed_paths(&Manifest::default()));
        };
        match self.store.read_manifest(&name) {
            Ok(old) => (Some(name), manifest.changed_paths(&old)),
            Err(_) => {
                // A late retry may refer to a release that is no longer retained.
                let is_late = !self.history.retained(self.keep).contains(name.as_str());
                (is_late.then_some(name), manifest.changed_paths(&Manifest::default()))
            }
        }
    }
}

fn change_meta(headers: &HeaderMap, auth: Authorized<'_>) -> Result<ChangeMeta, Problem> {
    let key = parse_key(headers)?.ok_or_else(|| {
        Problem::new(Code::BadRequest, "an Idempotency-Key is required to recognise repetitions")
    })?;
    Ok(ChangeMeta { key, by: auth.by.to_owned(), at_ms: now_ms() })
}

/// The offset of a chunk (RFC 9110 §14.5); 0 without `Content-Range`.
fn parse_offset(headers: &HeaderMap) -> Result<u64, Problem> {
    let Some(header) = headers.get(CONTENT_RANGE) else { return Ok(0) };
    let range = header.to_str().ok().and_then(|text| text.strip_prefix("bytes "));
    let start = range.and_then(|range| range.split_once('-')?.0.parse().ok());
    start.ok_or_else(|| {
        let detail = "Content-Range must be \"bytes FIRST-LAST/LENGTH\"";
        Problem::new(Code::BadRequest, detail)
    })
}

fn unknown_release(release: &str) -> Problem {
    let detail = format!("there is no release {release:?}; GET {PATH} lists them");
    Problem::new(Code::NotFound, detail)
}

fn unreadable_manifest(release: &str, error: &LoadError) -> Problem {
    let detail = format!("release {release}: its manifest {error}; publish it again");
    Problem::new(Code::Conflict, detail)
}

fn key_mismatch(_: KeyMismatch) -> Problem {
    let detail = "this Idempotency-Key was used with a different order";
    Problem::new(Code::IdempotencyMismatch, detail)
}

fn io_problem(error: &io::Error) -> Problem {
    tracing::error!(%error, "could not access the folder of releases");
    Problem::new(
        Code::Internal,
        "could not access the folder of releases; the origin's log says why",
    )
}
