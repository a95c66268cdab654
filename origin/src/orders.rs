//! `/v1/orders`: a small order book that demonstrates lost replies and idempotency keys.
//!
//! A POST with an `Idempotency-Key` has one effect, however often it is sent: later ones get the
//! first result, with `Idempotency-Replayed: true`. Without a key each request is a new order.
//!
//! | request | answer |
//! | --- | --- |
//! | `POST /v1/orders`, any JSON | 201, `Location`, `{"id","order","at","key_expires"}` |
//! | `GET /v1/orders?after=ID` | `{"count","orders":[...],"next":ID or null}`, the oldest first |
//! | `GET /v1/orders/ID` | the order |
//!
//! Errors: 422 `idempotency_mismatch`, 409 `idempotency_in_flight` (with `duplicates = "refuse"`),
//! 503 `overloaded` if the book is full or a duplicate waited too long, 503 `disk_full`.
//!
//! # Invariants
//! - An order and its key are on disk before it is answered.

pub(crate) mod book;
mod reopening;

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue, LOCATION, RETRY_AFTER};
use http::request::Parts;
use http::{Method, Response, StatusCode};
use meridian_config::hex;
use meridian_config::origin::{Duplicates, Limits, Orders as OrdersConfig};
use meridian_control_node::client_body::ClientBody;
use meridian_control_node::problem::{Code, Problem};
use serde::Serialize;
use serde_json::Value;
use sha2::{Digest, Sha256};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::body::Body;
use crate::idempotency::key;
use crate::metrics::{Metrics, Ordered};
use crate::moment::{now_ms, rfc3339};
use crate::orders::book::{Book, BookError, Order, Placed, Wish};
use crate::received::whole;
use crate::turns::{Turn, Turns};

/// Path of the API.
pub(crate) const PATH: &str = "/v1/orders";

/// Orders per page of the list.
const PAGE: usize = 1_000;

/// The order book and its settings.
#[derive(Debug)]
pub(crate) struct Orders {
    book: Arc<Book>,
    turns: Turns,
    config: OrdersConfig,
    limits: Limits,
    metrics: Arc<Metrics>,
}

/// An order in a response.
#[derive(Serialize)]
struct View {
    id: String,
    order: Value,
    /// RFC 3339, UTC.
    at: String,
    /// When its key expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_expires: Option<String>,
}

#[derive(Serialize)]
struct Page {
    count: u64,
    orders: Vec<View>,
    next: Option<String>,
}

impl Orders {
    /// Opens the book. Blocks.
    pub(crate) fn open(
        file: &Path,
        config: &OrdersConfig,
        limits: &Limits,
        metrics: &Arc<Metrics>,
    ) -> Result<Self, BookError> {
        let most = (u64::from(config.max_orders.get()), u64::from(config.max_keys.get()));
        Ok(Self {
            book: Arc::new(Book::open(file, most.0, most.1)?),
            turns: Turns::default(),
            config: config.clone(),
            limits: limits.clone(),
            metrics: Arc::clone(metrics),
        })
    }

    /// Whether `path` belongs to the order book.
    pub(crate) fn has(path: &str) -> bool {
        path.strip_prefix(PATH).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    /// Answers a request to the order book.
    pub(crate) async fn answer(&self, head: &Parts, body: ClientBody) -> Response<Body> {
        let path = head.uri.path().strip_prefix(PATH).unwrap_or_default();
        let answer = match (&head.method, path.strip_prefix('/')) {
            (&Method::POST, None) => self.post(head, body).await,
            (&Method::GET | &Method::HEAD, None) => self.list(head.uri.query()).await,
            (&Method::GET | &Method::HEAD, Some(id)) => self.order(id).await,
            (method, _) => Err(Problem::not_allowed(method, "GET, HEAD, POST")),
        };
        answer.unwrap_or_else(|problem| {
            let mut response = problem.to_response();
            if problem.code == Code::IdempotencyInFlight {
                response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
            }
            response
        })
    }

    async fn post(&self, head: &Parts, body: ClientBody) -> Result<Response<Body>, Problem> {
        let key = key(&head.headers)?;
        let body =
            whole(body, "limits.body_size", self.limits.body_size, self.limits.header_timeout)
                .await?;
        let order = order_in(&body)?;
        let expiry = u64::try_from(self.config.key_expiry.get().as_millis()).unwrap_or(u64::MAX);
        let fingerprint = hex::encode(&Sha256::digest(&body));
        let wish = Wish { key, fingerprint, order, now_ms: now_ms(), key_lasts_ms: expiry };
        let placed = self.place(wish).await?;
        let (order, kind) = match placed {
            Placed::Now(order) => (order, Ordered::Placed),
            Placed::Before(order) => (order, Ordered::Replayed),
            Placed::Mismatch => {
                self.metrics.ordered(Ordered::Refused);
                let detail = "this Idempotency-Key was used with a different order";
                return Err(Problem::new(Code::IdempotencyMismatch, detail));
            }
            Placed::Full(limit) => {
                self.metrics.ordered(Ordered::Refused);
                let detail = format!("the order book is full: {limit}");
                return Err(Problem::new(Code::Overloaded, detail));
            }
        };
        self.metrics.ordered(kind);
        let location = format!("{PATH}/{}", order.number);
        let mut response = json(StatusCode::CREATED, &View::of(order))?;
        let fields = response.headers_mut();
        if let Ok(location) = HeaderValue::from_str(&location) {
            fields.insert(LOCATION, location);
        }
        if kind == Ordered::Replayed {
            fields.insert("idempotency-replayed", HeaderValue::from_static("true"));
        }
        Ok(response)
    }

    /// Adds the order, unless its key was used before. Requests with the same key run one after the
    /// other.
    async fn place(&self, wish: Wish) -> Result<Placed, Problem> {
        let Some(key) = wish.key.clone() else { return self.work(wish).await };
        let (wish, before) = self.recorded(wish).await?;
        if let Some(before) = before {
            return Ok(before);
        }
        let _turn = self.turn(&key).await?;
        match self.recorded(wish).await? {
            (_, Some(before)) => Ok(before), // by an earlier request
            (wish, None) => self.work(wish).await,
        }
    }

    async fn recorded(&self, wish: Wish) -> Result<(Wish, Option<Placed>), Problem> {
        let wish = wish.at(now_ms());
        self.with_book(move |book| book.recorded(&wish).map(|before| (wish, before))).await
    }

    async fn work(&self, wish: Wish) -> Result<Placed, Problem> {
        sleep(self.config.work.get()).await;
        let wish = wish.at(now_ms());
        self.with_book(move |book| book.place(wish)).await
    }

    /// Waits for other requests with `key`, or refuses, as configured.
    async fn turn(&self, key: &str) -> Result<Turn, Problem> {
        match self.config.duplicates {
            Duplicates::Refuse => self.turns.take(key).map_err(|_busy| {
                self.metrics.ordered(Ordered::Refused);
                let detail = "an order with this Idempotency-Key is in progress";
                Problem::new(Code::IdempotencyInFlight, detail)
            }),
            Duplicates::Wait => {
                let most = self.config.max_wait.get();
                timeout(most, self.turns.wait(key)).await.map_err(|_elapsed| {
                    self.metrics.ordered(Ordered::Refused);
                    let detail =
                        format!("the first order with this key has taken more than {most:?}");
                    Problem::new(Code::Overloaded, detail)
                })
            }
        }
    }

    async fn list(&self, query: Option<&str>) -> Result<Response<Body>, Problem> {
        let after = match query.map(|query| query.strip_prefix("after=").map(str::parse)) {
            None => 0,
            Some(Some(Ok(after))) => after,
            Some(_) => {
                let detail = "the only parameter is after=ID, with the number of an order";
                return Err(Problem::new(Code::BadRequest, detail));
            }
        };
        let (count, orders) = self.with_book(move |book| book.list(after, PAGE)).await?;
        let last = orders.last().filter(|_| orders.len() == PAGE);
        let next = last.map(|order| order.number.to_string());
        let orders = orders.into_iter().map(View::of).collect();
        json(StatusCode::OK, &Page { count, orders, next })
    }

    async fn order(&self, id: &str) -> Result<Response<Body>, Problem> {
        let nothing = || Problem::new(Code::NotFound, "there is no such order");
        let number = id.parse().map_err(|_not_a_number| nothing())?;
        let order = self.with_book(move |book| book.order(number)).await?;
        json(StatusCode::OK, &View::of(order.ok_or_else(nothing)?))
    }

    /// Runs `work` on a blocking thread. It continues even if the client leaves.
    async fn with_book<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Book) -> Result<T, BookError> + Send + 'static,
    ) -> Result<T, Problem> {
        let book = Arc::clone(&self.book);
        let done = spawn_blocking(move || work(&book)).await;
        match done {
            Ok(Ok(done)) => Ok(done),
            Ok(Err(BookError::DiskFull)) => {
                tracing::error!("order refused: the disk of orders.file is full");
                let detail = "the disk of orders.file is full; nothing was ordered";
                Err(Problem::new(Code::DiskFull, detail))
            }
            Ok(Err(error)) => {
                tracing::error!(%error, "order book failed");
                Err(Problem::new(Code::Internal, "order book failed; see the log"))
            }
            Err(error) => {
                tracing::error!(%error, "order book task panicked");
                Err(Problem::new(Code::Internal, "order book failed; see the log"))
            }
        }
    }
}

impl View {
    fn of(order: Order) -> Self {
        Self {
            id: order.number.to_string(),
            order: order.order,
            at: rfc3339(order.at_ms),
            key_expires: order.key_ends_ms.map(rfc3339),
        }
    }
}

fn json(status: StatusCode, value: &impl Serialize) -> Result<Response<Body>, Problem> {
    let text = serde_json::to_vec(value)
        .map_err(|error| Problem::new(Code::Internal, format!("cannot be written: {error}")))?;
    let mut response = Response::new(Body::of(text));
    *response.status_mut() = status;
    let fields = response.headers_mut();
    fields.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    fields.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

fn order_in(body: &Bytes) -> Result<Value, Problem> {
    serde_json::from_slice(body)
        .map_err(|error| Problem::new(Code::BadRequest, format!("the order is not JSON: {error}")))
}
