//! `/v1/releases` at the admin listener: the API for `meridian publish` and `rollback`.
//!
//! | request | answer |
//! | --- | --- |
//! | `GET /v1/releases` | `{"current":NAME or null,"releases":[{"release","state","at",..}]}` |
//! | `GET /v1/releases/NAME` | its manifest |
//! | `POST /v1/releases`, a manifest | `{"release","missing":{SHA256: bytes that are here},"replayed"}` |
//! | `PUT /v1/releases/contents/SHA256`, with `Content-Range` a piece | `{"received","complete"}` |
//! | `PUT /v1/releases/current {"release"}` | `{"release","switch","before","changed":[PATH],"replayed"}` |
//!
//! The release `null` is the origin's own content, of which it does not know the changes. `before`
//! is `null`, too, if the changes since that release are not known because it cannot be read.
//!
//! Changes need a token with the scope `publish`, and an `Idempotency-Key`; a content's key is its
//! hash.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use http::header::CONTENT_RANGE;
use http::{HeaderMap, Method, Request};
use meridian_config::units::HumanDuration;
use meridian_control_node::client_body::ClientBody;
use meridian_control_node::problem::{Code, Problem};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::task::spawn_blocking;

use crate::bounds::count;
use crate::idempotency::key;
use crate::manifest::{Manifest, is_digest};
use crate::moment::now_ms;
use crate::received::whole;
use crate::releases::format::Unreadable;
use crate::releases::history::{History, Mismatch, Signed};
use crate::releases::shelf::{Received, Shelf};
use crate::releases::{Releases, Serving, keep, missing, sweep};

/// Path of the API.
pub(crate) const PATH: &str = "/v1/releases";

/// `PUT /v1/releases/current`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Wish {
    #[serde(deserialize_with = "Option::deserialize")] // required, although it may be null
    release: Option<String>,
}

/// The result of a switch.
#[derive(Debug, Serialize)]
struct Switched {
    release: Option<String>,
    /// Number of the switch; a repetition returns the same number.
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
    /// Time limit for receiving a body.
    pub(crate) patience: HumanDuration,
}

impl Releases {
    /// Answers `GET`.
    pub(crate) fn status(&self) -> Value {
        let serving = self.serving();
        let current = serving.current.as_ref().map(|(release, _)| release);
        json!({ "current": current, "releases": serving.known })
    }

    /// Answers `GET` for one release.
    pub(crate) async fn manifest(&self, release: &str) -> Result<Manifest, Problem> {
        if !self.serving().known.iter().any(|known| known.release == release) {
            return Err(unknown(release));
        }
        let (shelf, release) = (Arc::clone(&self.shelf), release.to_owned());
        let read = spawn_blocking(move || {
            shelf.manifest(&release).map_err(|error| unreadable(&release, &error))
        });
        read.await.unwrap_or_else(|error| Err(failed(&io::Error::other(error))))
    }

    /// Answers requests that change something.
    pub(crate) async fn change(
        &self,
        request: Request<ClientBody>,
        who: Authorized<'_>,
    ) -> Result<Value, Problem> {
        let (head, body) = request.into_parts();
        let path = head.uri.path().strip_prefix(PATH).unwrap_or_default();
        let (limit, size) = match (&head.method, path) {
            (&Method::POST, "") => ("releases.max_manifest", self.config.max_manifest),
            _ => ("releases.max_piece", self.config.max_piece),
        };
        let _place = self.uploads.try_acquire().map_err(|_full| {
            let detail = "limit of releases.max_uploads reached";
            Problem::new(Code::Overloaded, detail)
        })?;
        let body = whole(body, limit, size, who.patience).await?;
        match (&head.method, path) {
            (&Method::POST, "") => self.prepare(signed(&head.headers, who)?, &body).await,
            (&Method::PUT, "/current") => self.switch(signed(&head.headers, who)?, &body).await,
            (&Method::PUT, _) if path.starts_with("/contents/") => {
                let sha256 = path.strip_prefix("/contents/").unwrap_or_default();
                self.receive(sha256, &head.headers, body).await
            }
            (method, _) => Err(Problem::not_allowed(method, "GET, HEAD, POST, PUT")),
        }
    }

    async fn prepare(&self, signed: Signed, body: &[u8]) -> Result<Value, Problem> {
        let bad = |detail: String| Problem::new(Code::BadRequest, detail);
        let manifest: Manifest = serde_json::from_slice(body).map_err(|e| bad(e.to_string()))?;
        let most = self.config.max_files.get();
        if manifest.files.len() > count(most) {
            let detail = format!("the release has more than releases.max_files = {most} files");
            return Err(Problem::new(Code::TooLarge, detail));
        }
        manifest.check(self.config.max_file.get()).map_err(bad)?;
        self.ordered(move |order| {
            let release = manifest.name();
            order.contradiction(&manifest)?;
            order.shelf.write_manifest(&release, &manifest).map_err(|e| failed(&e))?;
            let replayed = order.history.prepare(&release, signed).map_err(mismatch)?;
            let missing = missing(order.shelf, &manifest).map_err(|e| failed(&e))?;
            Ok(json!({ "release": release, "missing": missing, "replayed": replayed }))
        })
        .await
    }

    async fn switch(&self, signed: Signed, body: &[u8]) -> Result<Value, Problem> {
        let wish: Wish = serde_json::from_slice(body)
            .map_err(|error| Problem::new(Code::BadRequest, error.to_string()))?;
        let Some(release) = wish.release else { return self.withdraw(signed).await };
        self.ordered(move |order| {
            if !order.history.kept(order.keep).contains(release.as_str()) {
                return Err(unknown(&release));
            }
            let manifest = order.shelf.manifest(&release).map_err(|e| unreadable(&release, &e))?;
            let missing: BTreeMap<_, _> =
                missing(order.shelf, &manifest).map_err(|e| failed(&e))?;
            if !missing.is_empty() {
                let files = missing.len();
                let detail = format!(
                    "{files} contents of {release} are missing or damaged: publish it again"
                );
                return Err(Problem::new(Code::Conflict, detail));
            }
            let by = signed.by.clone();
            let (switch, replayed) =
                order.history.switch(Some(&release), signed).map_err(mismatch)?;
            let number = switch.number;
            let (before, changed) = order.changes(&manifest, switch.before);
            tracing::info!(by, release, switch = number, replayed, "published a release");
            Ok(Switched { release: Some(release), switch: number, before, changed, replayed })
        })
        .await
        .map(|switched| json!(switched))
    }

    async fn withdraw(&self, signed: Signed) -> Result<Value, Problem> {
        self.ordered(move |order| {
            let by = signed.by.clone();
            let (switch, replayed) = order.history.switch(None, signed).map_err(mismatch)?;
            let (number, before) = (switch.number, switch.before);
            tracing::info!(by, switch = number, replayed, "serving the content, not a release");
            Ok(Switched { release: None, switch: number, before, changed: Vec::new(), replayed })
        })
        .await
        .map(|switched| json!(switched))
    }

    async fn receive(
        &self,
        sha256: &str,
        headers: &HeaderMap,
        piece: Bytes,
    ) -> Result<Value, Problem> {
        let size = self.serving().sizes.get(sha256).copied().filter(|_| is_digest(sha256));
        let size = size.ok_or_else(|| {
            let detail = format!("no release has a content {sha256:?}: POST its manifest first");
            Problem::new(Code::NotFound, detail)
        })?;
        let at = start(headers)?;
        // Two concurrent uploads of one content would overwrite each other.
        let turn = self.pieces.wait(sha256).await;
        let (shelf, sha256) = (Arc::clone(&self.shelf), sha256.to_owned());
        let received = spawn_blocking(move || {
            let _turn = turn; // held even if the client has left
            shelf.receive(&sha256, size, at, &piece)
        });
        match received.await.map_err(io::Error::other).flatten().map_err(|e| failed(&e))? {
            Received::Whole => Ok(json!({ "received": size, "complete": true })),
            Received::Part(here) => Ok(json!({ "received": here, "complete": false })),
            Received::Elsewhere(here) => {
                let detail =
                    format!("{here} bytes of it were received: continue there, not at {at}");
                Err(Problem::new(Code::Conflict, detail))
            }
            Received::Other => {
                let detail =
                    "the upload has a different hash or size; send it again from the start";
                Err(Problem::new(Code::BadRequest, detail))
            }
        }
    }

    /// Executes orders sequentially. The result is on disk and served when this returns.
    async fn ordered<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Ordering<'_>) -> Result<T, Problem> + Send + 'static,
    ) -> Result<T, Problem> {
        let (shelf, history) = (Arc::clone(&self.shelf), Arc::clone(&self.history));
        let (serving, keep) = (Arc::clone(&self.serving), keep(&self.config));
        let done = spawn_blocking(move || {
            let mut held = history.lock();
            let mut next = held.clone();
            let done = work(&mut Ordering { shelf: &shelf, history: &mut next, keep })?;
            if next != *held {
                let read = Serving::read(&shelf, &next, keep);
                shelf.write_history(&next).map_err(|e| failed(&e))?; // takes effect here
                sweep(&shelf, &next, &read, keep);
                *held = next;
                *serving.write() = Arc::new(read);
            }
            Ok(done)
        });
        done.await.unwrap_or_else(|error| Err(failed(&io::Error::other(error))))
    }
}

/// State for executing an order.
struct Ordering<'o> {
    shelf: &'o Shelf,
    history: &'o mut History,
    keep: usize,
}

impl Ordering<'_> {
    /// Refuses a release if one of its immutable paths has other bytes elsewhere, because clients
    /// keep those for a year.
    fn contradiction(&self, manifest: &Manifest) -> Result<(), Problem> {
        for release in self.history.kept(self.keep) {
            let Ok(other) = self.shelf.manifest(release) else { continue }; // reported already
            if let Some(path) = manifest.contradiction(&other) {
                let detail = format!(
                    "{path} is immutable but has different content in release {release}, which \
                     clients keep for a year: use another name"
                );
                return Err(Problem::new(Code::Conflict, detail));
            }
        }
        Ok(())
    }

    /// The changed paths since the release `before`, and that release if they are all known.
    fn changes(
        &self,
        manifest: &Manifest,
        before: Option<String>,
    ) -> (Option<String>, Vec<String>) {
        let Some(name) = before else { return (None, manifest.changes(&Manifest::default())) };
        match self.shelf.manifest(&name) {
            Ok(old) => (Some(name), manifest.changes(&old)),
            Err(_) => {
                // A late repetition: its release is not kept any more.
                let is_late = !self.history.kept(self.keep).contains(name.as_str());
                (is_late.then_some(name), manifest.changes(&Manifest::default()))
            }
        }
    }
}

fn signed(headers: &HeaderMap, who: Authorized<'_>) -> Result<Signed, Problem> {
    let key = key(headers)?.ok_or_else(|| {
        Problem::new(Code::BadRequest, "an Idempotency-Key is required to recognise repetitions")
    })?;
    Ok(Signed { key, by: who.by.to_owned(), at_ms: now_ms() })
}

/// The start of a piece (RFC 9110 §14.5); 0 without `Content-Range`.
fn start(headers: &HeaderMap) -> Result<u64, Problem> {
    let Some(field) = headers.get(CONTENT_RANGE) else { return Ok(0) };
    let range = field.to_str().ok().and_then(|text| text.strip_prefix("bytes "));
    let start = range.and_then(|range| range.split_once('-')?.0.parse().ok());
    start.ok_or_else(|| {
        let detail = "Content-Range must be \"bytes FIRST-LAST/LENGTH\"";
        Problem::new(Code::BadRequest, detail)
    })
}

fn unknown(release: &str) -> Problem {
    let detail = format!("there is no release {release:?}; GET {PATH} lists them");
    Problem::new(Code::NotFound, detail)
}

fn unreadable(release: &str, error: &Unreadable) -> Problem {
    let detail = format!("release {release}: its manifest {error}; publish it again");
    Problem::new(Code::Conflict, detail)
}

fn mismatch(_: Mismatch) -> Problem {
    let detail = "this Idempotency-Key was used with a different order";
    Problem::new(Code::IdempotencyMismatch, detail)
}

fn failed(error: &io::Error) -> Problem {
    tracing::error!(%error, "could not access the folder of releases");
    Problem::new(
        Code::Internal,
        "could not access the folder of releases; the origin's log says why",
    )
}
