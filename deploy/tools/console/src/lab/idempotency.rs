//! *Idempotency*: a response is lost, and the client orders again. With an idempotency key, only
//! one order is created.
//!
//! # Invariants
//! - The verdict compares the orders at the origin with those that clients intended. There is no
//!   verdict while the origin does not respond.
//! - Faults that others have injected at the origin are preserved, and are the only ones left at
//!   the end.

use std::time::Duration;

use bytes::Bytes;
use http::Request;
use meridian_control_node::problem::{Code, Problem};
use meridian_control_node::sys;
use meridian_lab::poll_until;
use meridian_lab::scenarios::ORDERS;
use meridian_report::cluster::{Node, Role};
use serde_json::{Value, json};

use crate::lab::cluster::{LabCluster, NodeResponse};
use crate::lab::experiment::{Experiment, StepFuture, unknown_step};
use crate::lab::faults::Faults;
use crate::lab::record::{Arrow, Cell, Outcome, Participant, ParticipantState, Record, Row, Step};
use crate::lab::undo::UndoAction;
use crate::nodes::{Nodes, send_as_client};

/// Timeout of one order, including the edge's retries.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Max time for a killed origin to restart.
const RESTART_TIMEOUT: Duration = Duration::from_secs(15);

const RETRY_INTERVAL: Duration = Duration::from_millis(300);

pub(crate) const NOTES: [&str; 4] = [
    "Without a key, reply lost",
    "With a key, reply lost",
    "The same key, another order",
    "Verdict",
];

#[derive(Debug)]
pub(crate) struct Idempotency {
    edge: Node,
    origin: Node,
    faults: Faults,
    /// Whether a fault of this experiment may be active at the origin.
    has_fault: bool,
    /// The last idempotency key that was used.
    key: Option<String>,
    /// Orders that clients meant to place.
    intended: u64,
    /// Orders created since the experiment started; `baseline` is the origin's count at that time.
    orders: u64,
    baseline: u64,
    /// Whether each key has created exactly one order.
    passed: Option<bool>,
}

/// Whether the origin of this cluster takes orders, as that of the sample site does.
pub(crate) async fn has_orders(nodes: &Nodes) -> bool {
    let cluster = nodes.cluster();
    let is_managed = |node: &&Node| node.role == Role::Origin && node.api.is_some();
    let Some(origin) = cluster.nodes.iter().find(is_managed) else { return false };
    // A site of the user may answer any GET, but only the order service allows POST.
    let Ok(request) = Request::options(ORDERS).body(Bytes::new()) else { return false };
    let response = send_as_client(origin, request, 1 << 16, TIMEOUT).await;
    response.is_ok_and(|response| {
        let allowed = response.headers().get(http::header::ALLOW);
        allowed.and_then(|methods| methods.to_str().ok()).is_some_and(|all| all.contains("POST"))
    })
}

impl Idempotency {
    pub(crate) async fn start(cluster: &LabCluster) -> Result<Self, Problem> {
        let edge = cluster.first_node(Role::Edge)?;
        let origin = cluster.first_node(Role::Origin)?;
        let faults = Faults::save(cluster, &origin).await?;
        let mut experiment = Self {
            edge,
            origin,
            faults,
            has_fault: false,
            key: None,
            intended: 0,
            orders: 0,
            baseline: 0,
            passed: None,
        };
        experiment.baseline = experiment.count_orders(cluster).await?;
        Ok(experiment)
    }

    /// Makes the origin process the next order, and drop its response.
    async fn lose_next_response(&mut self, cluster: &LabCluster) -> Result<(), Problem> {
        self.count_new_orders(cluster).await?; // orders from other clients must not be attributed to this step
        if !self.has_fault {
            self.faults = Faults::save(cluster, &self.origin).await?; // the origin's faults may have changed since the start
        }
        let fault = json!({ "path": ORDERS, "method": "POST", "first": 1, "lose_reply": true });
        self.has_fault = true; // before the call, whose response may get lost
        self.faults.set(cluster, &[fault]).await
    }

    async fn order_with_key(
        &mut self,
        cluster: &LabCluster,
        record: &Record,
    ) -> Result<(), Problem> {
        self.lose_next_response(cluster).await?;
        let key = format!("lab-{:016x}", sys::random_u64());
        self.intended += 1;
        self.add_row(record, "client", order_row(Outcome::Done, "orders a book", "with a key"));
        // The origin may have been killed. The key makes these retries safe too.
        let send = || self.send_order(cluster, "book", Some(&key));
        let response =
            poll_until(RESTART_TIMEOUT, RETRY_INTERVAL, send, NodeResponse::is_success).await;
        self.key = Some(key);
        let new = self.count_new_orders(cluster).await?;
        self.restore(cluster).await?;
        if response.is_replayed {
            self.add_lost_reply(record);
            let row = Row::new(Outcome::Done, "sends it again", "with the same key");
            self.add_row(record, "edge", Row { arrows: vec![Arrow::new("edge", "book")], ..row });
        }
        if response.is_success() || new > 1 {
            self.passed = Some(self.passed.unwrap_or(true) && new == 1);
        }
        let cell = self.add_result(record, new, &response);
        record.set_note("With a key, reply lost", cell);
        Ok(())
    }

    async fn order_without_key(
        &mut self,
        cluster: &LabCluster,
        record: &Record,
    ) -> Result<(), Problem> {
        self.lose_next_response(cluster).await?;
        self.intended += 1;
        self.add_row(record, "client", order_row(Outcome::Done, "orders a book", "without a key"));
        let first = self.send_order(cluster, "book", None).await;
        let created = self.count_new_orders(cluster).await?;
        if created > 0 && !first.is_success() {
            self.add_lost_reply(record);
        }
        let detail = format!("after it got {}", describe_order(&first));
        self.add_row(record, "client", order_row(Outcome::Done, "orders again", detail));
        let retried = self.send_order(cluster, "book", None).await;
        let new = created + self.count_new_orders(cluster).await?;
        self.restore(cluster).await?;
        let cell = self.add_result(record, new, &retried);
        record.set_note("Without a key, reply lost", cell);
        Ok(())
    }

    fn add_lost_reply(&self, record: &Record) {
        let arrows = vec![Arrow { stopped: true, ..Arrow::new("book", "edge") }];
        let row = Row::new(Outcome::Refused, "the reply is lost", "but the order was created");
        self.add_row(record, "book", Row { arrows, ..row });
    }

    /// Draws the last reply to an order that was created `new` times. Returns its note.
    fn add_result(&self, record: &Record, new: u64, response: &NodeResponse) -> Cell {
        let cell = Cell::verdict(new == 1, "1 order", &format!("{new} orders instead of 1"));
        let detail = format!("the client gets {}", describe_order(response));
        let mut row = Row::new(cell.kind, &cell.text, detail);
        if response.is_success() {
            row.arrows = vec![Arrow::new("book", "edge"), Arrow::new("edge", "client")];
        }
        self.add_row(record, "book", row);
        cell
    }

    async fn reuse_key(&mut self, cluster: &LabCluster, record: &Record) -> Result<(), Problem> {
        self.count_new_orders(cluster).await?;
        let response = self.send_order(cluster, "another book", self.key.as_deref()).await;
        let new = self.count_new_orders(cluster).await?;
        let is_rejected = response.status == 422 && new == 0;
        let suffix = if is_rejected { " is refused" } else { "" };
        let title = format!("another order with this key{suffix}");
        self.add_row(
            record,
            "client",
            order_row(Outcome::Refused, title, describe_order(&response)),
        );
        if is_rejected || response.is_success() {
            let cell = Cell::verdict(is_rejected, "refused", "accepted");
            record.set_note("The same key, another order", cell);
        }
        Ok(())
    }

    async fn send_order(
        &self,
        cluster: &LabCluster,
        item: &str,
        key: Option<&str>,
    ) -> NodeResponse {
        let mut head = Request::post(ORDERS);
        if let Some(key) = key {
            head = head.header("idempotency-key", format!("\"{key}\""));
        }
        cluster.send_as_client(&self.edge, head, Some(&json!({ "item": item })), TIMEOUT).await
    }

    /// Returns the number of orders created since the last call.
    async fn count_new_orders(&mut self, cluster: &LabCluster) -> Result<u64, Problem> {
        let orders = self.count_orders(cluster).await?.saturating_sub(self.baseline);
        let new = orders.saturating_sub(self.orders);
        self.orders = orders;
        Ok(new)
    }

    /// Fetches the origin's order count. Waits for the origin if it is restarting.
    async fn count_orders(&self, cluster: &LabCluster) -> Result<u64, Problem> {
        let send = || cluster.send_as_client(&self.origin, Request::get(ORDERS), None, TIMEOUT);
        let is_up = |response: &NodeResponse| !response.is_unavailable();
        let response = poll_until(RESTART_TIMEOUT, RETRY_INTERVAL, send, is_up).await;
        response.body.get("count").and_then(Value::as_u64).ok_or_else(|| {
            let detail = format!("the order book does not answer: {}", response.describe_error());
            Problem::new(Code::Conflict, detail)
        })
    }

    fn add_row(&self, record: &Record, on: &str, row: Row) {
        let head = |value: String, note: &str| ParticipantState {
            value,
            note: note.to_owned(),
            ..ParticipantState::default()
        };
        let heads = vec![
            head(self.intended.to_string(), "orders wanted"),
            head(String::new(), "retries requests with a key"),
            head(self.orders.to_string(), "orders created"),
        ];
        record.add_row(Row { on: on.to_owned(), heads, ..row });
    }

    /// Removes the fault that a step injected. Faults set by others stay, including new ones.
    async fn restore(&mut self, cluster: &LabCluster) -> Result<(), Problem> {
        if self.has_fault {
            self.faults.restore(cluster).await?;
            self.has_fault = false;
        }
        Ok(())
    }
}

impl Experiment for Idempotency {
    fn participants(&self) -> Vec<Participant> {
        let edge = Participant::new("edge", self.edge.name.as_str());
        vec![Participant::new("client", "Client"), edge, Participant::new("book", "Order book")]
    }

    fn steps(&self) -> Vec<Step> {
        let command = "meridian demo lost-reply";
        vec![
            Step::new("bare", "Order without a key", true).with_command(command),
            Step::new("keyed", "Order with an idempotency key", true).with_command(command),
            Step::new("other", "Another order with the same key", self.key.is_some()),
        ]
    }

    fn show_initial_state<'a>(
        &'a mut self,
        _cluster: &'a LabCluster,
        record: &'a Record,
    ) -> StepFuture<'a> {
        let row =
            Row::new(Outcome::Done, "the order book is open", "orders are counted from now on");
        self.add_row(record, "book", row);
        Box::pin(std::future::ready(Ok(())))
    }

    fn run_step<'a>(
        &'a mut self,
        cluster: &'a LabCluster,
        record: &'a Record,
        step: &'a str,
    ) -> StepFuture<'a> {
        Box::pin(async move {
            match step {
                "keyed" => self.order_with_key(cluster, record).await?,
                "bare" => self.order_without_key(cluster, record).await?,
                "other" => self.reuse_key(cluster, record).await?,
                _ => return Err(unknown_step(step)),
            }
            if let Some(passed) = self.passed {
                let yes = "with a key: once";
                let no = "ordered twice in spite of the key";
                record.set_note("Verdict", Cell::verdict(passed, yes, no));
            }
            Ok(())
        })
    }

    fn undo<'a>(&'a mut self, cluster: &'a LabCluster) -> StepFuture<'a> {
        Box::pin(self.restore(cluster))
    }

    fn undo_actions(&self) -> Vec<UndoAction> {
        vec![self.faults.undo_action()]
    }
}

/// A row with the path of an order from the client to the origin.
fn order_row(kind: Outcome, title: impl Into<String>, detail: impl Into<String>) -> Row {
    let arrows = vec![Arrow::new("client", "edge"), Arrow::new("edge", "book")];
    Row { arrows, ..Row::new(kind, title, detail) }
}

fn order_id(response: &NodeResponse) -> Option<String> {
    let id = response.body.get("id")?;
    Some(id.as_str().map_or_else(|| Value::to_string(id), str::to_owned))
}

/// The order number or the error, for example `order 7` or `502`.
fn describe_order(response: &NodeResponse) -> String {
    match order_id(response).filter(|_| response.is_success()) {
        Some(id) => format!("order {id}"),
        None => response.describe_error(),
    }
}
