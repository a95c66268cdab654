//! *Ordered twice*: a reply is lost, and the client orders again. With an idempotency key there is one order.
//!
//! # Invariants
//! - The verdict compares the orders in the book with the wishes of clients. Nothing is said of a book that does not
//!   answer.
//! - The faults of others at the origin stay, and only these are left at the end.

use std::time::Duration;

use http::Method;
use meridian_control_node::problem::{Code, Problem};
use meridian_control_node::sys;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::cluster::{Node, Role};
use crate::lab::experiment::{Doing, Experiment, no_step};
use crate::lab::faults::Faults;
use crate::lab::record::{Arrow, Cell, Head, Kind, Line, Record, Row, Step, words};
use crate::lab::remedies::Remedy;
use crate::lab::stage::{Stage, Told, request};

/// Where orders are made.
const ORDERS: &str = "/v1/orders";

/// Time limit of an order, with the repetitions of the edge.
const PATIENCE: Duration = Duration::from_secs(15);

/// Time for an origin that was killed to come back.
const BACK_WITHIN: Duration = Duration::from_secs(15);

/// Pause of a client before it tries again.
const PAUSE: Duration = Duration::from_millis(300);

/// Rows of the notes.
pub(crate) const NOTES: [&str; 5] = [
    "With a key, reply lost",
    "Without a key, reply lost",
    "The same key, another order",
    "Intended and actual orders",
    "Verdict",
];

/// See the module.
#[derive(Debug)]
pub(crate) struct OrderedTwice {
    edge: Node,
    origin: Node,
    faults: Faults,
    /// A fault of this experiment may be at the origin.
    is_faulty: bool,
    /// Of the last order with one.
    key: Option<String>,
    /// Orders that clients want.
    wishes: u64,
    /// Orders in the book since the beginning.
    orders: u64,
    before: u64,
    /// The promise: with a key there is one order for one wish.
    is_kept: Option<bool>,
}

impl OrderedTwice {
    pub(crate) async fn begin(stage: &Stage) -> Result<Self, Problem> {
        let (edge, origin) = (stage.first(Role::Edge)?, stage.first(Role::Origin)?);
        let faults = Faults::of(stage, &origin).await?;
        let mut lab = Self {
            edge,
            origin,
            faults,
            is_faulty: false,
            key: None,
            wishes: 0,
            orders: 0,
            before: 0,
            is_kept: None,
        };
        lab.before = lab.count(stage).await?;
        Ok(lab)
    }

    /// The origin makes the next order, and its reply is lost.
    async fn lose_next(&mut self, stage: &Stage) -> Result<(), Problem> {
        self.look(stage).await?; // what others have ordered is no order of this step
        if !self.is_faulty {
            self.faults = Faults::of(stage, &self.origin).await?; // others may have changed them
        }
        let fault = json!({ "path": ORDERS, "method": "POST", "first": 1, "lose_reply": true });
        self.is_faulty = true; // also if only the answer is lost
        self.faults.set(stage, &[fault]).await
    }

    async fn keyed(&mut self, stage: &Stage, record: &Record) -> Result<(), Problem> {
        self.lose_next(stage).await?;
        // A key of its own for each time that people click.
        let key = format!("lab-{:016x}", sys::random_u64());
        self.wishes += 1;
        let (one, other) = tokio::join!(self.insist(stage, &key), self.insist(stage, &key));
        self.key = Some(key);
        let new = self.look(stage).await?;
        self.restore(stage).await?;
        let are_answered = one.is_done() && other.is_done();
        let same = are_answered && id(&one) == id(&other);
        let (first, second) = (words(one.took), words(other.took));
        let more = format!("{} and {}, after {first} and {second}", told(&one), told(&other));
        let kind = if same { Kind::Done } else { Kind::Refused };
        let say = "orders twice at once, with one key".to_owned();
        self.add(record, "client", Row { kind, say, more, arrows: way(), ..Row::default() });
        let say = format!("{new} new {}", if new == 1 { "order" } else { "orders" });
        let more = if same { "both clients know its number" } else { "" };
        self.add(record, "book", Row { say, more: more.to_owned(), ..Row::default() });
        if are_answered || new > 1 {
            self.is_kept = Some(self.is_kept.unwrap_or(true) && new == 1 && same);
        }
        let cell = Cell::verdict(new == 1, "1 order", &format!("{new} orders"));
        record.note("With a key, reply lost", cell);
        Ok(())
    }

    async fn bare(&mut self, stage: &Stage, record: &Record) -> Result<(), Problem> {
        self.lose_next(stage).await?;
        self.wishes += 1;
        let first = self.order(stage, "book", None).await;
        let made = self.look(stage).await?;
        let more = if made > 0 { "the order was made" } else { "no order was made" }.to_owned();
        let say = format!("orders without a key: {}", told(&first));
        let kind = if first.is_done() { Kind::Done } else { Kind::Refused };
        self.add(record, "client", Row { kind, say, more, arrows: way(), ..Row::default() });
        let again = self.order(stage, "book", None).await;
        let new = made + self.look(stage).await?;
        self.restore(stage).await?;
        let say = format!("tries again: {}", told(&again));
        self.add(record, "client", Row { say, arrows: way(), ..Row::default() });
        let say = format!("{new} new orders instead of one");
        let kind = if new == 1 { Kind::Done } else { Kind::Old };
        self.add(record, "book", Row { kind, say, ..Row::default() });
        let cell =
            if new == 1 { Cell::done("1 order") } else { Cell::old(format!("{new} orders")) };
        record.note("Without a key, reply lost", cell);
        Ok(())
    }

    async fn other(&mut self, stage: &Stage, record: &Record) -> Result<(), Problem> {
        self.look(stage).await?;
        let answer = self.order(stage, "another book", self.key.as_deref()).await;
        let new = self.look(stage).await?;
        let is_refused = answer.status == 422 && new == 0;
        let is = if is_refused { " is refused" } else { "" };
        let (say, more) = (format!("another order with this key{is}"), told(&answer));
        let kind = Kind::Refused;
        self.add(record, "client", Row { kind, say, more, arrows: way(), ..Row::default() });
        if is_refused || answer.is_done() {
            let cell = Cell::verdict(is_refused, "refused", "accepted");
            record.note("The same key, another order", cell);
        }
        Ok(())
    }

    async fn order(&self, stage: &Stage, item: &str, key: Option<&str>) -> Told {
        let key = key.map(|key| format!("\"{key}\""));
        let fields: Vec<_> = key.iter().map(|key| ("idempotency-key", key.as_str())).collect();
        match request(Method::POST, ORDERS, &fields, Some(&json!({ "item": item }))) {
            Ok(request) => stage.visit(&self.edge, request, PATIENCE).await,
            Err(_) => Told::default(),
        }
    }

    /// Orders until an answer comes, which does no harm with a key: the origin may have been killed.
    async fn insist(&self, stage: &Stage, key: &str) -> Told {
        let began = sys::now();
        loop {
            let told = self.order(stage, "book", Some(key)).await;
            let took = sys::now().saturating_duration_since(began);
            if told.is_done() || took > BACK_WITHIN {
                return Told { took, ..told };
            }
            sleep(PAUSE).await;
        }
    }

    /// Counts the new orders.
    async fn look(&mut self, stage: &Stage) -> Result<u64, Problem> {
        let orders = self.count(stage).await?.saturating_sub(self.before);
        let new = orders.saturating_sub(self.orders);
        self.orders = orders;
        Ok(new)
    }

    /// The orders in the book, which may have to start again first.
    async fn count(&self, stage: &Stage) -> Result<u64, Problem> {
        let began = sys::now();
        loop {
            let told =
                stage.visit(&self.origin, request(Method::GET, ORDERS, &[], None)?, PATIENCE);
            let told = told.await;
            if let Some(count) = told.body.get("count").and_then(Value::as_u64) {
                return Ok(count);
            }
            if !told.is_silent() || sys::now().saturating_duration_since(began) > BACK_WITHIN {
                let detail = format!("the order book does not answer: {}", told.refusal());
                return Err(Problem::new(Code::Conflict, detail));
            }
            sleep(PAUSE).await;
        }
    }

    fn add(&self, record: &Record, on: &str, row: Row) {
        let head =
            |value: String, note: &str| Head { value, note: note.to_owned(), ..Head::default() };
        let heads = vec![
            head(self.wishes.to_string(), "wishes"),
            head(String::new(), "retries requests with a key"),
            head(self.orders.to_string(), "orders"),
        ];
        record.add(Row { on: on.to_owned(), heads, ..row });
    }

    /// Takes the fault of a step away. Those of others stay, also new ones.
    async fn restore(&mut self, stage: &Stage) -> Result<(), Problem> {
        if self.is_faulty {
            self.faults.restore(stage).await?;
            self.is_faulty = false;
        }
        Ok(())
    }
}

impl Experiment for OrderedTwice {
    fn lines(&self) -> Vec<Line> {
        let edge = Line::new("edge", self.edge.name.as_str());
        vec![Line::new("client", "Client"), edge, Line::new("book", "Order book")]
    }

    fn steps(&self) -> Vec<Step> {
        let same = "meridian demo lost-reply";
        vec![
            Step::new("keyed", "Order twice at once, with one key", true).like(same),
            Step::new("bare", "Order without a key, and again", true).like(same),
            Step::new("other", "Another order with the same key", self.key.is_some()),
        ]
    }

    fn introduce<'a>(&'a mut self, _stage: &'a Stage, record: &'a Record) -> Doing<'a> {
        let (say, more) = ("the order book is open", "orders are counted from now on");
        let (say, more) = (say.to_owned(), more.to_owned());
        self.add(record, "book", Row { say, more, ..Row::default() });
        Box::pin(std::future::ready(Ok(())))
    }

    fn act<'a>(&'a mut self, stage: &'a Stage, record: &'a Record, step: &'a str) -> Doing<'a> {
        Box::pin(async move {
            match step {
                "keyed" => self.keyed(stage, record).await?,
                "bare" => self.bare(stage, record).await?,
                "other" => self.other(stage, record).await?,
                _ => return Err(no_step(step)),
            }
            let both = format!("{} and {}", self.wishes, self.orders);
            record.note("Intended and actual orders", Cell::done(both));
            if let Some(kept) = self.is_kept {
                let (yes, no) = ("with a key: once", "ordered twice in spite of the key");
                record.note("Verdict", Cell::verdict(kept, yes, no));
            }
            Ok(())
        })
    }

    fn heal<'a>(&'a mut self, stage: &'a Stage) -> Doing<'a> {
        Box::pin(self.restore(stage))
    }

    fn remedies(&self) -> Vec<Remedy> {
        vec![self.faults.remedy()]
    }
}

/// An order on its way to the book.
fn way() -> Vec<Arrow> {
    vec![Arrow::new("client", "edge"), Arrow::new("edge", "book")]
}

fn id(answer: &Told) -> Option<String> {
    let id = answer.body.get("id")?;
    Some(id.as_str().map_or_else(|| Value::to_string(id), str::to_owned))
}

/// An answer to an order in few words.
fn told(answer: &Told) -> String {
    match id(answer).filter(|_| answer.is_done()) {
        Some(id) => format!("order {id}"),
        None => answer.refusal(),
    }
}
