//! Client for one origin: uploads the missing files and switches the release.
//!
//! # Invariants
//! - Retries are safe: changes have an idempotency key, and files are addressed by hash.
//! - Bytes that the origin has received are not sent again, even after a broken connection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use indicatif::ProgressBar;
use meridian_origin::manifest::Manifest;
use meridian_report::client::Client;
use meridian_report::client::error::ClientError;
use meridian_support::error::CommandError;
use meridian_support::purging::random_key;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::commands::publish::upload::Upload;

/// Upload chunk size that every origin accepts.
const CHUNK_SIZE: u64 = 4 << 20;
/// Max concurrent uploads; below the origin's own limit.
const MAX_CONCURRENT: usize = 6;
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Timeout of one request. Long enough for a full chunk over a slow connection.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// A client for an origin's admin listener.
#[derive(Debug, Clone)]
pub(crate) struct OriginClient {
    pub(crate) url: String,
    client: Client,
}

/// The releases of an origin.
#[derive(Debug, Deserialize)]
pub(crate) struct ReleaseList {
    pub(crate) current: Option<String>,
    pub(crate) releases: Vec<ReleaseInfo>,
}

#[derive(Debug, Clone, Deserialize, Serialize)]
pub(crate) struct ReleaseInfo {
    pub(crate) release: String,
    pub(crate) state: String,
    pub(crate) at: String,
    pub(crate) by: String,
    pub(crate) files: u64,
    pub(crate) bytes: u64,
    /// The reason why the release cannot be served, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) unreadable: Option<String>,
}

/// The missing files of a release at an origin.
#[derive(Debug, Deserialize)]
struct MissingFiles {
    /// Bytes received so far, by SHA-256.
    missing: BTreeMap<String, u64>,
}

/// The result of switching an origin to a release.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct SwitchResult {
    /// The release that is now active; `None` for the origin's own content.
    pub(crate) release: Option<String>,
    pub(crate) switch: u64,
    pub(crate) before: Option<String>,
    pub(crate) changed: Vec<String>,
}

/// The amount of uploaded data.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub(crate) struct UploadStats {
    pub(crate) contents: u64,
    pub(crate) bytes: u64,
}

impl OriginClient {
    pub(crate) fn new(url: &str, token: Option<String>) -> Result<Self, ClientError> {
        let client = Client::new(url, token)?.with_timeout(REQUEST_TIMEOUT);
        let client = client.with_keep_alive(MAX_CONCURRENT);
        Ok(Self { url: url.to_owned(), client })
    }

    pub(crate) async fn list_releases(&self) -> Result<ReleaseList, ClientError> {
        self.client.get("/v1/releases").await
    }

    pub(crate) async fn fetch_manifest(&self, release: &str) -> Result<Manifest, ClientError> {
        self.client.get(&format!("/v1/releases/{release}")).await
    }

    /// Uploads the missing files until none is left.
    pub(crate) async fn upload(
        &self,
        upload: &Arc<Upload>,
        bar: &ProgressBar,
        deadline: Instant,
    ) -> Result<UploadStats, CommandError> {
        let key = random_key();
        let mut sent = UploadStats::default();
        let manifest = serde_json::to_vec(&upload.manifest)
            .map_err(|error| CommandError::Failed(error.to_string()))?;
        let manifest = Bytes::from(manifest);
        let prepare = async || self.client.post_once("/v1/releases", manifest.clone(), &key).await;
        loop {
            let prepared: MissingFiles = retry_until(deadline, &prepare).await?;
            let outcome = self.upload_missing(upload, prepared.missing, bar, &mut sent).await;
            match outcome {
                Ok(()) => return Ok(sent),
                // The next list of missing files has the offsets to resume from.
                Err(CommandError::Client(error))
                    if is_resumable(&error) && Instant::now() < deadline =>
                {
                    sleep(RETRY_DELAY).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    async fn upload_missing(
        &self,
        upload: &Arc<Upload>,
        missing: BTreeMap<String, u64>,
        bar: &ProgressBar,
        sent: &mut UploadStats,
    ) -> Result<(), CommandError> {
        let mut tasks = JoinSet::new();
        let mut missing = missing.into_iter();
        loop {
            while tasks.len() < MAX_CONCURRENT
                && let Some((sha256, from)) = missing.next()
            {
                let client = self.client.clone();
                let upload = Arc::clone(upload);
                let bar = bar.clone();
                tasks
                    .spawn(async move { upload_file(&client, &upload, &sha256, from, &bar).await });
            }
            let Some(joined) = tasks.join_next().await else { return Ok(()) };
            let bytes = joined.map_err(|error| CommandError::Failed(error.to_string()))??;
            sent.contents += 1;
            sent.bytes += bytes;
        }
    }

    /// Switches to `release`, or to the origin's own content.
    pub(crate) async fn switch_release(
        &self,
        release: Option<&str>,
        deadline: Instant,
    ) -> Result<SwitchResult, CommandError> {
        let body = json!({ "release": release });
        let key = random_key();
        retry_until(deadline, async || {
            self.client.put_once("/v1/releases/current", &body, &key).await
        })
        .await
    }
}

/// Uploads a file, starting at the offset `from`.
async fn upload_file(
    client: &Client,
    upload: &Arc<Upload>,
    sha256: &str,
    from: u64,
    bar: &ProgressBar,
) -> Result<u64, CommandError> {
    let target = format!("/v1/releases/contents/{sha256}");
    let file = upload.files.get(sha256);
    let file = file.ok_or_else(|| {
        CommandError::Failed(format!("an origin requests {sha256}, which is not in the release"))
    })?;
    let mut offset = from;
    loop {
        // The file was just hashed, so this rarely waits, and another thread would cost more.
        let chunk = file.read_chunk(offset, CHUNK_SIZE).map_err(|error| {
            CommandError::Failed(format!("cannot read {:?} any more: {error}", file.source))
        })?;
        let length = u64::try_from(chunk.len()).unwrap_or_default();
        let last = (offset + length).saturating_sub(1);
        let range = format!("bytes {offset}-{last}/{}", file.size);
        client.put_range(&target, chunk, &range).await?;
        bar.inc(length);
        offset += length;
        if offset >= file.size {
            return Ok(offset - from);
        }
    }
}

/// Retries after transient errors until `deadline`.
async fn retry_until<T>(
    deadline: Instant,
    call: impl AsyncFn() -> Result<T, ClientError>,
) -> Result<T, CommandError> {
    loop {
        match call().await {
            Err(error) if error.is_retryable() && Instant::now() < deadline => {
                sleep(RETRY_DELAY).await
            }
            result => return Ok(result?),
        }
    }
}

/// Whether the upload can continue after this error: the connection broke, or the origin has more
/// bytes than expected.
fn is_resumable(error: &ClientError) -> bool {
    let is_conflict =
        matches!(error, ClientError::Rejected { code: Some(code), .. } if code == "conflict");
    error.is_retryable() || is_conflict
}
