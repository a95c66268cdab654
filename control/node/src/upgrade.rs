//! `POST /v1/upgrade`: asks this process to let a new one take over ([`crate::sys::handover`]), and tells the outcome.
//!
//! # Invariants
//! - A request names no program and no argument: the process decides what it starts.
//! - One order waits at most.

use std::sync::OnceLock;

use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderValue, Response};
use tokio::sync::{mpsc, oneshot};

use crate::problem::{Code, Problem};

static ORDERS: OnceLock<mpsc::Sender<Order>> = OnceLock::new();

/// A request for an upgrade.
#[derive(Debug)]
pub struct Order {
    /// The name of its token, for the log.
    pub by: String,
    /// Takes the id of the new process, or why this one goes on.
    pub outcome: oneshot::Sender<Result<u32, Problem>>,
}

/// The orders for this process. Only the first caller gets any.
pub fn orders() -> mpsc::Receiver<Order> {
    let (sender, orders) = mpsc::channel(1);
    let _first = ORDERS.set(sender);
    orders
}

/// Orders an upgrade, and answers when it is over.
pub async fn answer<B: From<Bytes>>(by: String) -> Response<B> {
    let process = match ordered(by).await {
        Ok(process) => process,
        Err(problem) => return problem.response(),
    };
    let mut response = Response::new(Bytes::from(format!(r#"{{"process":{process}}}"#)).into());
    let fields = response.headers_mut();
    fields.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    fields.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

async fn ordered(by: String) -> Result<u32, Problem> {
    let Some(orders) = ORDERS.get() else {
        return Err(Problem::new(Code::NotOffered, "this node does not run in its own process"));
    };
    let busy = || Problem::new(Code::NotReady, "another upgrade is in progress");
    let (outcome, told) = oneshot::channel();
    orders.try_send(Order { by, outcome }).map_err(|_full_or_closed| busy())?;
    told.await.map_err(|_dropped| busy())?
}
