//! `/v1/orders`: a small order service that demonstrates lost responses and idempotency keys.
//!
//! A POST with an `Idempotency-Key` has one effect, however often it is sent: later ones get the
//! first result, with `Idempotency-Replayed: true`. Without a key each request is a new order.
//!
//! | request | response |
//! | --- | --- |
//! | `POST /v1/orders`, any JSON | 201, `Location`, `{"id","order","at","key_expires"}` |
//! | `GET /v1/orders?after=ID` | `{"count","orders":[...],"next":ID or null}`, the oldest first |
//! | `GET /v1/orders/ID` | the order |
//!
//! Errors: 422 `idempotency_mismatch`, 409 `idempotency_in_flight` (with `duplicates = "refuse"`),
//! 503 `overloaded` if the store is full or a duplicate waited too long, 503 `disk_full`.
//!
//! # Invariants
//! - An order and its key are on disk before the response is sent.

mod database;
pub(crate) mod store;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue, LOCATION, RETRY_AFTER};
use http::request::Parts;
use http::{Method, Response, StatusCode};
use meridian_config::hex;
use meridian_config::origin::{Duplicates, Limits, Orders as OrdersConfig};
use meridian_control_node::problem::{Code, Problem};
use meridian_edge_http::client_body::ClientBody;
use serde::Serialize;
use serde_json::Value;
use sha2::{Digest, Sha256};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::body::Body;
use crate::idempotency::parse_key;
use crate::key_locks::{KeyGuard, KeyLocks};
use crate::metrics::{Metrics, OrderResult};
use crate::orders::store::{Order, OrderRequest, OrderStore, OrderStoreError, PlaceResult};
use crate::request_body::read_body;
use crate::timestamp::{now_ms, rfc3339};

/// Path of the API.
pub(crate) const PATH: &str = "/v1/orders";

/// Orders per page of the list.
const PAGE_SIZE: usize = 1_000;
/// How long an idempotency key is remembered: a day, as by common payment APIs.
const KEY_TTL_MS: u64 = 86_400_000;
/// How long a duplicate waits for the first request: less than the first-byte timeout of edges.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// The order store and its settings.
#[derive(Debug)]
pub(crate) struct OrderService {
    store: Arc<OrderStore>,
    locks: KeyLocks,
    config: OrdersConfig,
    limits: Limits,
    metrics: Arc<Metrics>,
}

/// An order in a response.
#[derive(Serialize)]
struct OrderView {
    id: String,
    order: Value,
    /// When the order was placed: RFC 3339, UTC.
    at: String,
    /// When the order's idempotency key expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_expires: Option<String>,
}

#[derive(Serialize)]
struct Page {
    count: u64,
    orders: Vec<OrderView>,
    next: Option<String>,
}

impl OrderService {
    /// Opens the store. Blocks.
    pub(crate) fn open(
        file: &Path,
        config: &OrdersConfig,
        limits: &Limits,
        metrics: &Arc<Metrics>,
    ) -> Result<Self, OrderStoreError> {
        let max = (u64::from(config.max_orders.get()), u64::from(config.max_keys.get()));
        Ok(Self {
            store: Arc::new(OrderStore::open(file, max.0, max.1)?),
            locks: KeyLocks::default(),
            config: config.clone(),
            limits: limits.clone(),
            metrics: Arc::clone(metrics),
        })
    }

    /// Whether `path` belongs to the order API.
    pub(crate) fn is_order_path(path: &str) -> bool {
        path.strip_prefix(PATH).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    /// Handles a request to the order API.
    pub(crate) async fn handle(&self, head: &Parts, body: ClientBody) -> Response<Body> {
        let path = head.uri.path().strip_prefix(PATH).unwrap_or_default();
        let result = match (&head.method, path.strip_prefix('/')) {
            (&Method::POST, None) => self.post(head, body).await,
            (&Method::GET | &Method::HEAD, None) => self.list(head.uri.query()).await,
            (&Method::GET | &Method::HEAD, Some(id)) => self.get_order(id).await,
            (method, _) => Err(Problem::not_allowed(method, "GET, HEAD, POST")),
        };
        result.unwrap_or_else(|problem| {
            let mut response = problem.to_response();
            if problem.code == Code::IdempotencyInFlight {
                response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
            }
            response
        })
    }

    async fn post(&self, head: &Parts, body: ClientBody) -> Result<Response<Body>, Problem> {
        let key = parse_key(&head.headers)?;
        let body =
            read_body(body, "limits.body_size", self.limits.body_size, self.limits.header_timeout)
                .await?;
        let order = parse_order(&body)?;
        let fingerprint = hex::encode(&Sha256::digest(&body));
        let request =
            OrderRequest { key, fingerprint, order, now_ms: now_ms(), key_ttl_ms: KEY_TTL_MS };
        let placed = self.place(request).await?;
        let (order, kind) = match placed {
            PlaceResult::Created(order) => (order, OrderResult::Placed),
            PlaceResult::Replayed(order) => (order, OrderResult::Replayed),
            PlaceResult::Mismatch => {
                self.metrics.record_order(OrderResult::Rejected);
                let detail = "this Idempotency-Key was used with a different order";
                return Err(Problem::new(Code::IdempotencyMismatch, detail));
            }
            PlaceResult::Full(limit) => {
                self.metrics.record_order(OrderResult::Rejected);
                let detail = format!("the order book is full: {limit}");
                return Err(Problem::new(Code::Overloaded, detail));
            }
        };
        self.metrics.record_order(kind);
        let location = format!("{PATH}/{}", order.number);
        let mut response = json_response(StatusCode::CREATED, &OrderView::new(order))?;
        let headers = response.headers_mut();
        if let Ok(location) = HeaderValue::from_str(&location) {
            headers.insert(LOCATION, location);
        }
        if kind == OrderResult::Replayed {
            headers.insert("idempotency-replayed", HeaderValue::from_static("true"));
        }
        Ok(response)
    }

    /// Adds the order, unless its key was used before. Requests with the same key run one after the
    /// other.
    async fn place(&self, request: OrderRequest) -> Result<PlaceResult, Problem> {
        let Some(key) = request.key.clone() else { return self.process(request).await };
        let (request, earlier) = self.find_earlier(request).await?;
        if let Some(earlier) = earlier {
            return Ok(earlier);
        }
        let _guard = self.lock_key(&key).await?;
        match self.find_earlier(request).await? {
            (_, Some(earlier)) => Ok(earlier), // placed while this request waited
            (request, None) => self.process(request).await,
        }
    }

    async fn find_earlier(
        &self,
        request: OrderRequest,
    ) -> Result<(OrderRequest, Option<PlaceResult>), Problem> {
        let request = request.with_time(now_ms());
        self.with_store(move |store| store.find_earlier(&request).map(|earlier| (request, earlier)))
            .await
    }

    async fn process(&self, request: OrderRequest) -> Result<PlaceResult, Problem> {
        sleep(self.config.work.get()).await;
        let request = request.with_time(now_ms());
        self.with_store(move |store| store.place(request)).await
    }

    /// Locks `key`. If another request holds the lock, waits or rejects, as configured.
    async fn lock_key(&self, key: &str) -> Result<KeyGuard, Problem> {
        match self.config.duplicates {
            Duplicates::Refuse => self.locks.try_lock(key).map_err(|_busy| {
                self.metrics.record_order(OrderResult::Rejected);
                let detail = "an order with this Idempotency-Key is in progress";
                Problem::new(Code::IdempotencyInFlight, detail)
            }),
            Duplicates::Wait => timeout(MAX_WAIT, self.locks.lock(key)).await.map_err(|_elapsed| {
                self.metrics.record_order(OrderResult::Rejected);
                let detail =
                    format!("the first order with this key has taken more than {MAX_WAIT:?}");
                Problem::new(Code::Overloaded, detail)
            }),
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
        let (count, orders) = self.with_store(move |store| store.list(after, PAGE_SIZE)).await?;
        let last = orders.last().filter(|_| orders.len() == PAGE_SIZE);
        let next = last.map(|order| order.number.to_string());
        let orders = orders.into_iter().map(OrderView::new).collect();
        json_response(StatusCode::OK, &Page { count, orders, next })
    }

    async fn get_order(&self, id: &str) -> Result<Response<Body>, Problem> {
        let not_found = || Problem::new(Code::NotFound, "there is no such order");
        let number = id.parse().map_err(|_not_a_number| not_found())?;
        let order = self.with_store(move |store| store.get(number)).await?;
        json_response(StatusCode::OK, &OrderView::new(order.ok_or_else(not_found)?))
    }

    /// Runs `work` on a blocking thread. It continues even if the client disconnects.
    async fn with_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&OrderStore) -> Result<T, OrderStoreError> + Send + 'static,
    ) -> Result<T, Problem> {
        let store = Arc::clone(&self.store);
        let result = spawn_blocking(move || work(&store)).await;
        match result {
            Ok(Ok(result)) => Ok(result),
            Ok(Err(OrderStoreError::DiskFull)) => {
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

impl OrderView {
    fn new(order: Order) -> Self {
        Self {
            id: order.number.to_string(),
            order: order.order,
            at: rfc3339(order.at_ms),
            key_expires: order.key_ends_ms.map(rfc3339),
        }
    }
}

fn json_response(status: StatusCode, value: &impl Serialize) -> Result<Response<Body>, Problem> {
    let text = serde_json::to_vec(value)
        .map_err(|error| Problem::new(Code::Internal, format!("cannot be written: {error}")))?;
    let mut response = Response::new(Body::from_bytes(text));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

fn parse_order(body: &Bytes) -> Result<Value, Problem> {
    serde_json::from_slice(body)
        .map_err(|error| Problem::new(Code::BadRequest, format!("the order is not JSON: {error}")))
}
