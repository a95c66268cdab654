//! `POST /v1/upgrade`: asks this process to let a new one take over ([`crate::sys::handover`]), and
//! reports the outcome.
//!
//! # Invariants
//! - A request names no program and no argument: the process decides what it starts.
//! - At most one request is queued.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderValue, Response};
use tokio::sync::{mpsc, oneshot};

use crate::problem::{Code, Problem};

/// Timeout for the new process to become ready; it may have to wait for a slow disk.
pub const START_TIMEOUT: Duration = Duration::from_secs(60);

static REQUESTS: OnceLock<mpsc::Sender<UpgradeRequest>> = OnceLock::new();
static IS_RESTARTING: AtomicBool = AtomicBool::new(false);

/// Whether this process runs the binary on disk once it has drained. Replicas upgrade that way,
/// because only one process can open their data.
pub fn is_restarting() -> bool {
    IS_RESTARTING.load(Ordering::Relaxed)
}

pub fn set_restarting(is_restarting: bool) {
    IS_RESTARTING.store(is_restarting, Ordering::Relaxed);
}

/// A request for an upgrade.
#[derive(Debug)]
pub struct UpgradeRequest {
    /// The name of the requester's token, for the log.
    pub by: String,
    /// Receives the ID of the new process, or the reason why this one keeps running.
    pub outcome: oneshot::Sender<Result<u32, Problem>>,
}

/// The upgrade requests for this process. Only the first caller receives any.
pub fn take_requests() -> mpsc::Receiver<UpgradeRequest> {
    let (sender, requests) = mpsc::channel(1);
    let _first = REQUESTS.set(sender);
    requests
}

/// Requests an upgrade, and responds when it has finished.
pub async fn handle_upgrade<B: From<Bytes>>(by: String) -> Response<B> {
    let process = match request_upgrade(by).await {
        Ok(process) => process,
        Err(problem) => return problem.to_response(),
    };
    let restarting = if is_restarting() { r#","restarting":true"# } else { "" };
    let body = format!(r#"{{"process":{process}{restarting}}}"#);
    let mut response = Response::new(Bytes::from(body).into());
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

async fn request_upgrade(by: String) -> Result<u32, Problem> {
    let Some(requests) = REQUESTS.get() else {
        return Err(Problem::new(Code::NotOffered, "this node does not run in its own process"));
    };
    let busy = || Problem::new(Code::NotReady, "another upgrade is in progress");
    let (outcome, receiver) = oneshot::channel();
    requests.try_send(UpgradeRequest { by, outcome }).map_err(|_full_or_closed| busy())?;
    receiver.await.map_err(|_dropped| busy())?
}
