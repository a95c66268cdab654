//! Clients place orders, and the responses get lost. With an idempotency key a repeated order
//! exists once; without a key it exists once per attempt.

use std::time::{Duration, Instant};

use bytes::Bytes;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::client::Client;
use crate::client::error::ClientError;
use crate::commands::demo::cluster::{ClusterOptions, ClusterRef, DemoCluster, random_key};
use crate::commands::demo::report::{Bound, Report};
use crate::commands::demo::wait::{TIMEOUT, connect};
use crate::error::CommandError;

/// Clients that place an order concurrently.
const CLIENTS: usize = 100;

const MAX_RETRY_DELAY: Duration = Duration::from_millis(600);

const ORDERS: &str = "/v1/orders";

#[derive(Debug, Default)]
struct OrderStats {
    /// Responses that contain an order id.
    responses: Vec<Value>,
    /// Retries by clients, not by edges.
    retries: u32,
    /// Attempts at the origin.
    attempts: u64,
    /// New orders.
    orders: u64,
}

impl OrderStats {
    fn distinct_orders(&self) -> usize {
        let mut ids: Vec<&str> =
            self.responses.iter().filter_map(|response| response.get("id")?.as_str()).collect();
        ids.sort_unstable();
        ids.dedup();
        ids.len()
    }

    /// Attempts at the origin whose response got lost.
    fn lost_responses(&self) -> u64 {
        self.attempts.saturating_sub(self.responses.len() as u64)
    }
}

pub(crate) async fn run(
    running: Option<&DemoCluster>,
    report: &mut Report,
) -> Result<(), CommandError> {
    let drops_keys =
        || json!({ "rule": [{ "name": "demo", "request_remove": ["Idempotency-Key"] }] });
    let regions = report.regions(&["fra", "iad", "nrt"], 2);
    let options =
        ClusterOptions { site: report.broken.then(drops_keys), ..ClusterOptions::new(regions) };
    let cluster = ClusterRef::reuse_or_start(running, &options).await?;
    let edges = cluster.info.edges.len();
    let lossy = json!([{ "path": ORDERS, "method": "POST", "share": 0.3, "lose_reply": true }]);
    cluster.set_faults(&lossy).await?;
    report.begin_phase(
        "loss",
        "From now on, the origin processes each order, but three of ten connections break before \
         the response: a client cannot distinguish a lost response from a failed order.",
    )?;

    report.begin_phase(
        "with a key",
        &format!(
            "{CLIENTS} clients send the same order through {edges} edges at once, with one \
             Idempotency-Key. Edges and clients retry without a response."
        ),
    )?;
    let keyed = place_orders(&cluster, Some(random_key())).await?;
    print_orders(report, &keyed)?;

    report.begin_phase(
        "without a key",
        &format!(
            "The same without a key. Edges must not retry such orders, so the clients do, because \
             they assume a failure: each of {CLIENTS} wants one order."
        ),
    )?;
    let unkeyed = place_orders(&cluster, None).await?;
    print_orders(report, &unkeyed)?;
    cluster.set_faults(&json!([])).await?;

    let clients = CLIENTS as f64;
    let one = Bound::Exactly(1.0);
    report.check_count("with a key: new orders", keyed.orders as f64, one);
    let responses = keyed.responses.len() as f64;
    report.check_count("with a key: clients with a response", responses, Bound::Exactly(clients));
    report.check_count(
        "with a key: different orders in their responses",
        keyed.distinct_orders() as f64,
        one,
    );
    let lost = keyed.lost_responses() as f64;
    report.check_count("with a key: lost responses", lost, Bound::AtLeast(1.0));
    let more = Bound::AtLeast(clients + 1.0);
    report.check_count(
        "without a key: new orders, including duplicates",
        unkeyed.orders as f64,
        more,
    );
    Ok(())
}

fn print_orders(report: &Report, stats: &OrderStats) -> Result<(), CommandError> {
    report.print(&format!(
        "  {} responses; {} were lost, and clients retried {} times: {} new orders",
        stats.responses.len(),
        stats.lost_responses(),
        stats.retries,
        stats.orders,
    ))
}

async fn place_orders(
    cluster: &DemoCluster,
    key: Option<String>,
) -> Result<OrderStats, CommandError> {
    let attempts_before = cluster.edge_stats().await.attempts;
    let orders_before = count_orders(cluster).await?;
    let mut clients = JoinSet::new();
    for (_, edge) in (0..CLIENTS).zip(cluster.info.edges.iter().cycle()) {
        let client = connect(&edge.url, None)?;
        let key = key.clone();
        clients.spawn(async move { order_with_retries(&client, key.as_deref()).await });
    }
    let mut stats = OrderStats::default();
    while let Some(result) = clients.join_next().await {
        let result = result.map_err(|error| CommandError::Failed(error.to_string()))?;
        let (response, retries) = result?;
        stats.responses.extend(response);
        stats.retries += retries;
    }
    stats.attempts = cluster.edge_stats().await.attempts - attempts_before;
    stats.orders = count_orders(cluster).await? - orders_before;
    Ok(stats)
}

/// Sends an order until there is a response. Returns the response and the number of retries.
async fn order_with_retries(
    client: &Client,
    key: Option<&str>,
) -> Result<(Option<Value>, u32), ClientError> {
    let order = json!({ "book": "RFC 9111", "count": 1 });
    let deadline = Instant::now() + TIMEOUT * 2;
    let mut retries = 0;
    while Instant::now() < deadline {
        let response = match key {
            Some(key) => {
                let body = Bytes::from(order.to_string());
                client.post_once::<Value>(ORDERS, body, key).await
            }
            None => client.post::<Value>(ORDERS, &order).await,
        };
        match response {
            Ok(response) => return Ok((Some(response), retries)),
            Err(error) if error.is_retryable() => {
                sleep(MAX_RETRY_DELAY.mul_f64(rand::random())).await
            }
            Err(error) => return Err(error),
        }
        retries += 1;
    }
    Ok((None, retries))
}

async fn count_orders(cluster: &DemoCluster) -> Result<u64, CommandError> {
    let missing = || CommandError::Usage("this cluster has no origin".to_owned());
    let origin = cluster.info.origins.first().ok_or_else(missing)?;
    let summary: Value = connect(&origin.url, None)?.get(ORDERS).await?;
    Ok(summary.get("count").and_then(Value::as_u64).unwrap_or_default())
}
