//! Clients place orders, and the responses get lost. With an idempotency key a repeated order
//! exists once; without a key it exists once per attempt.

use std::time::{Duration, Instant};

use bytes::Bytes;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::client::Client;
use crate::client::error::ClientError;
use crate::demo::stage::{Setup, Stage, StageRef, random_key};
use crate::demo::story::{Bound, Story};
use crate::demo::wait::{TIMEOUT, connect};
use crate::error::CommandError;

/// Clients that place an order at once.
const CLIENTS: usize = 100;

/// The longest random pause before a retry of a client.
const PAUSE: Duration = Duration::from_millis(600);

const ORDERS: &str = "/v1/orders";

/// The result of all clients' orders.
#[derive(Debug, Default)]
struct Placed {
    /// Responses with the number of the order.
    answers: Vec<Value>,
    /// Retries of clients.
    repeats: u32,
    /// Attempts at the origin.
    attempts: u64,
    /// New orders.
    orders: u64,
}

impl Placed {
    /// Number of different orders in the responses.
    fn different(&self) -> usize {
        let mut ids: Vec<&str> =
            self.answers.iter().filter_map(|answer| text(answer, "id")).collect();
        ids.sort_unstable();
        ids.dedup();
        ids.len()
    }

    /// Attempts at the origin whose response got lost.
    fn lost(&self) -> u64 {
        self.attempts.saturating_sub(self.answers.len() as u64)
    }
}

fn text<'a>(value: &'a Value, name: &str) -> Option<&'a str> {
    value.get(name).and_then(Value::as_str)
}

/// Runs the demo.
pub(crate) async fn play(running: Option<&Stage>, story: &mut Story) -> Result<(), CommandError> {
    let drops_keys =
        || json!({ "rule": [{ "name": "demo", "request_remove": ["Idempotency-Key"] }] });
    let regions = story.regions(&["fra", "iad", "nrt"], 2);
    let setup = Setup { site: story.broken.then(drops_keys), ..Setup::new(regions) };
    let stage = StageRef::of(running, &setup).await?;
    let edges = stage.cluster.edges.len();
    let lossy = json!([{ "path": ORDERS, "method": "POST", "share": 0.3, "lose_reply": true }]);
    stage.faults(&lossy).await?;
    story.narrate(
        "loss",
        "From now on, the origin processes each order, but three of ten connections break before \
         the response: a client cannot distinguish a lost response from a failed order.",
    )?;

    story.narrate(
        "with a key",
        &format!(
            "{CLIENTS} clients send the same order through {edges} edges at once, with one \
             Idempotency-Key. Edges and clients retry without a response."
        ),
    )?;
    let keyed = order(&stage, Some(random_key())).await?;
    print_orders(story, &keyed)?;

    story.narrate(
        "without a key",
        &format!(
            "The same without a key. Edges must not retry such orders, so the clients do, because \
             they assume a failure: each of {CLIENTS} wants one order."
        ),
    )?;
    let bare = order(&stage, None).await?;
    print_orders(story, &bare)?;
    stage.faults(&json!([])).await?;

    let clients = CLIENTS as f64;
    let one = Bound::Exactly(1.0);
    story.count("with a key: new orders", keyed.orders as f64, "", one);
    let answers = keyed.answers.len() as f64;
    story.count("with a key: clients with a response", answers, "", Bound::Exactly(clients));
    story.count(
        "with a key: different orders in their responses",
        keyed.different() as f64,
        "",
        one,
    );
    let lost = keyed.lost() as f64;
    story.count("with a key: lost responses", lost, "", Bound::AtLeast(1.0));
    let more = Bound::AtLeast(clients + 1.0);
    story.count("without a key: new orders, including duplicates", bare.orders as f64, "", more);
    Ok(())
}

fn print_orders(story: &Story, placed: &Placed) -> Result<(), CommandError> {
    story.show(&format!(
        "  {} responses; {} were lost, and clients retried {} times: {} new orders",
        placed.answers.len(),
        placed.lost(),
        placed.repeats,
        placed.orders,
    ))
}

/// All clients place an order.
async fn order(stage: &Stage, key: Option<String>) -> Result<Placed, CommandError> {
    let before = (stage.pulse().await.attempts, book(stage).await?);
    let mut clients = JoinSet::new();
    for (_, edge) in (0..CLIENTS).zip(stage.cluster.edges.iter().cycle()) {
        let client = connect(&edge.url, None)?;
        let key = key.clone();
        clients.spawn(async move { insist(&client, key.as_deref()).await });
    }
    let mut placed = Placed::default();
    while let Some(ended) = clients.join_next().await {
        let ended = ended.map_err(|error| CommandError::Failed(error.to_string()))?;
        let (answer, repeats) = ended?;
        placed.answers.extend(answer);
        placed.repeats += repeats;
    }
    placed.attempts = stage.pulse().await.attempts - before.0;
    placed.orders = book(stage).await? - before.1;
    Ok(placed)
}

/// Sends an order until there is a response. Returns the response and the number of retries.
async fn insist(client: &Client, key: Option<&str>) -> Result<(Option<Value>, u32), ClientError> {
    let wish = json!({ "book": "RFC 9111", "count": 1 });
    let (deadline, mut repeats) = (Instant::now() + TIMEOUT * 2, 0);
    while Instant::now() < deadline {
        let answer = match key {
            Some(key) => {
                let body = Bytes::from(wish.to_string());
                client.post_once::<Value>(ORDERS, body, key).await
            }
            None => client.post::<Value>(ORDERS, &wish).await,
        };
        match answer {
            Ok(answer) => return Ok((Some(answer), repeats)),
            Err(error) if error.may_pass() => sleep(PAUSE.mul_f64(rand::random())).await,
            Err(error) => return Err(error),
        }
        repeats += 1;
    }
    Ok((None, repeats))
}

/// The number of orders at the origin.
async fn book(stage: &Stage) -> Result<u64, CommandError> {
    let none = || CommandError::Usage("this cluster has no origin".to_owned());
    let origin = stage.cluster.origins.first().ok_or_else(none)?;
    let book: Value = connect(&origin.url, None)?.get(ORDERS).await?;
    Ok(book.get("count").and_then(Value::as_u64).unwrap_or_default())
}
