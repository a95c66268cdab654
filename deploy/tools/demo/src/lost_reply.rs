//! Clients place orders, and the responses get lost. With an idempotency key a repeated order
//! exists once; without a key it exists once per attempt.

use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_lab::scenarios::ORDERS;
use meridian_report::client::Client;
use meridian_report::client::error::ClientError;
use meridian_support::error::CommandError;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::cluster::{ClusterOptions, DemoCluster, random_key};
use crate::report::{Bound, Report};
use crate::wait::{TIMEOUT, connect};

/// Clients that place an order concurrently.
const CLIENTS: usize = 100;

const MAX_RETRY_DELAY: Duration = Duration::from_millis(600);

#[derive(Debug, Default)]
struct OrderStats {
    /// Responses that contain an order id.
    responses: Vec<Value>,
    /// Attempts at the origin.
    attempts: u64,
    /// New orders.
    orders: u64,
}

impl OrderStats {
    fn show(&self, report: &mut Report, phase: &'static str) {
        report.show(phase, "replies lost", self.lost_responses());
        report.show(phase, "orders created", self.orders);
    }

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

pub(crate) async fn run(dir: Option<&Path>, report: &mut Report) -> Result<(), CommandError> {
    let drops_keys =
        || json!({ "rule": [{ "name": "demo", "request_remove": ["Idempotency-Key"] }] });
    let regions = report.regions(&["fra", "iad", "nrt"], 2);
    let options =
        ClusterOptions { site: report.broken.then(drops_keys), ..ClusterOptions::new(regions) };
    let cluster = DemoCluster::open(dir, &options).await?;
    let lossy = json!([{ "path": ORDERS, "method": "POST", "share": 0.3, "lose_reply": true }]);
    cluster.set_faults(&lossy).await?;
    report.begin_phase("loss", "The origin takes each order, but three in ten replies are lost.");

    let text = format!("{CLIENTS} clients place one order each, and retry until they get a reply.");
    report.begin_phase("without a key", &text);
    let unkeyed = place_orders(&cluster, |client| (client, None)).await?;
    report.begin_phase("with a key", "The same orders, each with its own Idempotency-Key.");
    let keyed = place_orders(&cluster, |client| (client, Some(random_key()))).await?;
    let text = format!("One order with one key arrives {CLIENTS} times at once.");
    report.begin_phase("at once", &text);
    let key = random_key();
    let concurrent = place_orders(&cluster, |_| (0, Some(key.clone()))).await?;
    cluster.set_faults(&json!([])).await?;

    let column = if report.broken { "with the key removed" } else { "with an idempotency key" };
    report.column = "without a key";
    unkeyed.show(report, "100 orders");
    report.column = column;
    keyed.show(report, "100 orders");
    concurrent.show(report, "1 order, sent 100 times");
    let rest = format!(
        "orders were created for {CLIENTS} customers {column}, and {} without a key",
        unkeyed.orders
    );
    report.set_answer(keyed.orders, &rest);
    let clients = CLIENTS as f64;
    let claim = "without a key: new orders, including duplicates";
    report.check_count(claim, unkeyed.orders as f64, Bound::AtLeast(clients + 1.0));
    for (phase, wanted, stats) in [("with a key", CLIENTS, &keyed), ("at once", 1, &concurrent)] {
        let wanted = Bound::Exactly(wanted as f64);
        for (claim, value, bound) in [
            ("new orders", stats.orders as f64, wanted),
            ("lost responses", stats.lost_responses() as f64, Bound::AtLeast(1.0)),
            ("clients with a response", stats.responses.len() as f64, Bound::Exactly(clients)),
            ("different orders in their responses", stats.distinct_orders() as f64, wanted),
        ] {
            report.check_count(&format!("{phase}: {claim}"), value, bound);
        }
    }
    Ok(())
}

/// `choose_order` gives each client the number and the idempotency key of its order.
async fn place_orders(
    cluster: &DemoCluster,
    choose_order: impl Fn(usize) -> (usize, Option<String>),
) -> Result<OrderStats, CommandError> {
    let attempts_before = cluster.edge_stats().await.attempts;
    let orders_before = count_orders(cluster).await?;
    let mut clients = JoinSet::new();
    for (index, edge) in (0..CLIENTS).zip(cluster.info.edges.iter().cycle()) {
        let client = connect(&edge.url, None)?;
        let (number, key) = choose_order(index);
        clients.spawn(async move { order_with_retries(&client, number, key.as_deref()).await });
    }
    let mut stats = OrderStats::default();
    while let Some(result) = clients.join_next().await {
        let result = result.map_err(|error| CommandError::Failed(error.to_string()))?;
        stats.responses.extend(result?);
    }
    stats.attempts = cluster.edge_stats().await.attempts - attempts_before;
    stats.orders = count_orders(cluster).await? - orders_before;
    Ok(stats)
}

/// Sends an order until there is a response. `None` if there never is one.
async fn order_with_retries(
    client: &Client,
    number: usize,
    key: Option<&str>,
) -> Result<Option<Value>, ClientError> {
    let order = json!({ "customer": number, "book": "RFC 9111", "count": 1 });
    let deadline = Instant::now() + TIMEOUT * 2;
    while Instant::now() < deadline {
        let response = match key {
            Some(key) => {
                let body = Bytes::from(order.to_string());
                client.post_once::<Value>(ORDERS, body, key).await
            }
            None => client.post::<Value>(ORDERS, &order).await,
        };
        match response {
            Ok(response) => return Ok(Some(response)),
            Err(error) if error.is_retryable() => {
                sleep(MAX_RETRY_DELAY.mul_f64(rand::random())).await
            }
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

async fn count_orders(cluster: &DemoCluster) -> Result<u64, CommandError> {
    let missing = || CommandError::Usage("this cluster has no origin".to_owned());
    let origin = cluster.info.origins.first().ok_or_else(missing)?;
    let summary: Value = connect(&origin.url, None)?.get(ORDERS).await?;
    Ok(summary.get("count").and_then(Value::as_u64).unwrap_or_default())
}
