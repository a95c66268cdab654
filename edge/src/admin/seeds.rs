//! `/v1/seeds` of an edge without a control plane. It answers like a control replica.

use http::{Method, Request, Response, StatusCode};
use meridian_config::shared::Scope;
use meridian_control_node::query::parse_params;
use meridian_control_wire::seed::{SeedOrder, SeedView, Seeds, TOTAL};
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_proxy::downstream::body::Body;
use meridian_edge_proxy::tls::unix_time;
use xxhash_rust::xxh3::xxh3_128;

use crate::admin::handlers::{Admin, AsyncCall, SyncCall, auth_error_response};
use crate::admin::purges::{MAX_JSON_BODY, read_json};
use crate::admin::traffic::{AdminError, bad_request, into_response};
use crate::local_seeds::{LocalSeeds, StartError};

/// The default of `seeds.max_urls` at a replica.
const MAX_URLS: usize = 10_000;

impl Admin {
    /// `POST /v1/seeds`.
    pub(super) async fn create_seed(self, call: AsyncCall) -> Response<Body> {
        let by = match self.authorize(call.request.headers(), Scope::Publish) {
            Ok(by) => by,
            Err(denial) => return auth_error_response(&Method::POST, &denial),
        };
        let mut response = into_response(&Method::POST, self.start_seed(call.request, by).await);
        if response.status() == StatusCode::OK {
            *response.status_mut() = StatusCode::ACCEPTED;
        }
        response
    }

    async fn start_seed(
        &self,
        request: Request<ClientBody>,
        by: String,
    ) -> Result<SeedView, AdminError> {
        let seeds = self.find_seeds()?;
        let key = request.headers().get("idempotency-key");
        let id = format!("{:032x}", key.map_or_else(rand::random, |key| xxh3_128(key.as_bytes())));
        let total = read_total(request.uri().query().unwrap_or_default())?;
        let order: SeedOrder = read_json(request.into_body()).await.map_err(bad_request)?;
        order.check(MAX_URLS, unix_time(self.edge.clock.now().wall)).map_err(bad_request)?;
        if let Some(region) = order.regions.iter().find(|region| **region != seeds.worker.region) {
            return Err(bad_request(format!("regions: this edge is not in {region}")));
        }
        self.check_capacity(&order, order.min_memory().max(total))?;
        seeds.start_seed(&id, order, by).map_err(|error| match error {
            StartError::OtherOrder => {
                (StatusCode::UNPROCESSABLE_ENTITY, "invalid_value", error.to_string())
            }
            StartError::TooMany => (StatusCode::TOO_MANY_REQUESTS, "no_room", error.to_string()),
        })
    }

    fn check_capacity(&self, order: &SeedOrder, needed: u64) -> Result<(), AdminError> {
        let settings = self.edge.settings();
        let (capacity, key) = match order.pin_until {
            Some(_) => (settings.pin_capacity, "seeding.pinned"),
            None => (settings.cache.capacity.get(), "cache.capacity"),
        };
        let Some(rule) = order.explain_excess(needed, capacity) else { return Ok(()) };
        let detail = format!("the seed was not started: this edge {rule} ({key})");
        Err((StatusCode::UNPROCESSABLE_ENTITY, "invalid_value", detail))
    }

    /// `GET /v1/seeds`.
    pub(super) fn list_seeds(&self, call: &SyncCall<'_>) -> Response<Body> {
        let shorten = |view| SeedView { failures: Vec::new(), differing: Vec::new(), ..view };
        let listed = self.find_seeds().map(|seeds| Seeds {
            seeds: seeds.list_seeds().into_iter().map(shorten).collect(),
            max_urls: Some(MAX_URLS),
            max_size: Some(MAX_JSON_BODY),
            repeat_after_ms: None,
        });
        into_response(call.method, listed)
    }

    /// `GET` and `DELETE /v1/seeds/{id}`.
    pub(super) fn handle_seed(&self, call: &SyncCall<'_>) -> Response<Body> {
        let id = call.name;
        let is_cancel = *call.method == Method::DELETE;
        if is_cancel && let Err(denial) = self.authorize(call.headers, Scope::Publish) {
            return auth_error_response(call.method, &denial);
        }
        let found = self.find_seeds().and_then(|seeds| {
            let view = if is_cancel { seeds.cancel_seed(id) } else { seeds.find_seed(id) };
            view.ok_or_else(|| (StatusCode::NOT_FOUND, "not_found", format!("unknown seed {id}")))
        });
        into_response(call.method, found)
    }

    fn find_seeds(&self) -> Result<&LocalSeeds, AdminError> {
        let detail = "this edge has a control plane, which seeds all edges: use --control URL";
        let refusal = || (StatusCode::CONFLICT, "has_control_plane", detail.to_owned());
        self.seeds.as_deref().ok_or_else(refusal)
    }
}

fn read_total(query: &str) -> Result<u64, AdminError> {
    let Some(param) = parse_params(query).find(|param| param.name == TOTAL.name) else {
        return Ok(0);
    };
    let total = param.raw.split_once('=').and_then(|(_, bytes)| bytes.parse().ok());
    total.ok_or_else(|| bad_request(format!("{} must be a number of bytes", TOTAL.name)))
}
