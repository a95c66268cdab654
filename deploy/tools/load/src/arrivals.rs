//! Sends requests at a fixed rate without waiting for responses, or as one burst.
//!
//! This is an open loop: like real users, requests do not wait for each other. Latency is measured
//! from the scheduled time, so a late sender hides no delay.
//!
//! # Invariants
//! - At most `max_in_flight` requests are in flight; further due requests are counted, but not
//!   sent.
//! - Every request ends at most `timeout` after it was sent.

use std::sync::Arc;
use std::time::Duration;

use http::header::HeaderValue;
use http::uri::PathAndQuery;
use rand::rngs::ChaCha8Rng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::cache_status::CacheClaim;
use crate::client::{Client, RequestError};
use crate::client_stats::{PathKind, SharedStats};
use crate::endpoint::Endpoint;
use crate::error::LoadError;

/// Parameters of an open-loop run.
#[derive(Debug, Clone)]
pub struct ArrivalOptions {
    /// Target servers, one chosen at random for each request. Not empty.
    pub servers: Vec<Endpoint>,
    /// Paths that the servers have cached. Not empty.
    pub cached: Vec<PathAndQuery>,
    /// Base path for cache misses: each such request adds a unique query.
    pub unique: PathAndQuery,
    /// Share of requests with unique paths.
    pub unique_share: f64,
    /// Requests per second.
    pub rate: f64,
    /// Max requests in flight.
    pub max_in_flight: usize,
    /// Request timeout.
    pub timeout: Duration,
    /// Determines all random choices, and the unique paths.
    pub seed: u64,
}

/// A server and its idle connections.
struct Server {
    endpoint: Endpoint,
    host: HeaderValue,
    idle: Vec<Client>,
}

fn build_servers(endpoints: &[Endpoint]) -> Result<Vec<Server>, LoadError> {
    let server = |endpoint: &Endpoint| {
        let host = HeaderValue::try_from(endpoint.host());
        let host = host.map_err(|error| LoadError::Options { rule: error.to_string() })?;
        Ok(Server { endpoint: endpoint.clone(), host, idle: Vec::new() })
    };
    endpoints.iter().map(server).collect()
}

fn options_error(rule: String) -> LoadError {
    LoadError::Options { rule }
}

/// `path` with a unique query for `number`.
fn unique_path(path: &PathAndQuery, seed: u64, number: u64) -> Result<PathAndQuery, LoadError> {
    let text = format!("{}?unique={seed:x}-{number}", path.path());
    PathAndQuery::try_from(text).map_err(|error| options_error(error.to_string()))
}

/// Sends requests until `stop` is cancelled, then waits for those in flight.
pub async fn run_open_loop(
    options: &ArrivalOptions,
    stats: &Arc<SharedStats>,
    stop: &CancellationToken,
) -> Result<(), LoadError> {
    let ArrivalOptions { cached, max_in_flight, timeout, seed, .. } = options;
    if options.servers.is_empty() || cached.is_empty() {
        return Err(options_error("there are no clients or no objects to request".to_owned()));
    }
    let mut servers = build_servers(&options.servers)?;
    let mut random = ChaCha8Rng::seed_from_u64(*seed);
    let mut in_flight: JoinSet<(usize, Client)> = JoinSet::new();
    let started_at = Instant::now();
    let mut number = 0_u64;
    loop {
        let due = started_at + Duration::from_secs_f64(number as f64 / options.rate);
        tokio::select! { // cancel safe
            () = stop.cancelled() => break,
            Some(Ok((index, client))) = in_flight.join_next(), if !in_flight.is_empty() => {
                if let Some(server) = servers.get_mut(index) {
                    server.idle.push(client);
                }
                continue;
            }
            () = sleep_until(due) => {}
        }
        number += 1;
        let is_unique = random.random::<f64>() < options.unique_share;
        if in_flight.len() >= *max_in_flight {
            stats.lock().unsent += 1;
            continue;
        }
        let (kind, path) = if is_unique {
            (PathKind::Unique, unique_path(&options.unique, *seed, number)?)
        } else {
            let index = random.random_range(0..cached.len());
            (PathKind::Cached, cached.get(index).unwrap_or(&options.unique).clone())
        };
        let index = random.random_range(0..servers.len());
        let Some(server) = servers.get_mut(index) else { continue };
        let reused = server.idle.pop();
        let new = || Client::new(&server.endpoint, &server.host, *timeout);
        let client = reused.unwrap_or_else(new);
        in_flight.spawn(send_request(client, path, kind, due, Arc::clone(stats), index));
    }
    while in_flight.join_next().await.is_some() {}
    Ok(())
}

async fn send_request(
    mut client: Client,
    path: PathAndQuery,
    kind: PathKind,
    due: Instant,
    stats: Arc<SharedStats>,
    index: usize,
) -> (usize, Client) {
    let outcome = client.get(&path).await;
    stats.lock().record(kind, &outcome, due.elapsed());
    (index, client)
}

/// The result of one request of a burst.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientResult {
    /// The status, if the response was complete.
    pub status: Option<u16>,
    /// The response reports that it was collapsed into another request's fetch.
    pub is_collapsed: bool,
    /// The request timed out.
    pub timed_out: bool,
    /// Latency from the scheduled time.
    pub elapsed: Duration,
}

/// Sends one request from each of `clients` clients, spread evenly over `duration`, each on its own
/// connection. Servers and paths are assigned round-robin.
pub async fn run_burst(
    endpoints: &[Endpoint],
    paths: &[PathAndQuery],
    clients: usize,
    duration: Duration,
    timeout: Duration,
) -> Result<Vec<ClientResult>, LoadError> {
    let servers = build_servers(endpoints)?;
    let mut tasks = JoinSet::new();
    let started_at = Instant::now();
    for ((number, server), path) in
        (0..clients).zip(servers.iter().cycle()).zip(paths.iter().cycle())
    {
        let mut client = Client::new(&server.endpoint, &server.host, timeout);
        let path = path.clone();
        let due = started_at + duration.mul_f64(number as f64 / clients as f64);
        tasks.spawn(async move {
            sleep_until(due).await;
            let outcome = client.get(&path).await;
            let elapsed = due.elapsed();
            let timed_out = matches!(outcome, Err(RequestError::Timeout));
            let response = outcome.ok();
            let is_collapsed = response
                .as_ref()
                .is_some_and(|response| matches!(response.claim, CacheClaim::Collapsed(_)));
            let status = response.map(|response| response.status.as_u16());
            ClientResult { status, is_collapsed, timed_out, elapsed }
        });
    }
    Ok(tasks.join_all().await)
}

/// `count` unique paths, derived from `path`.
pub fn unique_paths(
    path: &PathAndQuery,
    seed: u64,
    count: usize,
) -> Result<Vec<PathAndQuery>, LoadError> {
    (0..count as u64).map(|number| unique_path(path, seed, number)).collect()
}

#[cfg(test)]
mod tests;
