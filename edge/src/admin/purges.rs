//! Purges that only this edge receives, and sweeps that count what purges have removed.

use std::sync::atomic::Ordering;

use http::{HeaderMap, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use meridian_config::shared::Scope;
use meridian_control_node::client_body::ClientBody;
use meridian_control_node::tokens::{Denied, Grant};
use meridian_control_wire::edge_admin::{EdgePurgeResult, SweepReceipt};
use meridian_control_wire::purge::PurgeOrder;
use meridian_control_wire::site_purge::{OwnSite, confine_order};
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::admin::handlers::{Admin, BODY_TIMEOUT, Change, as_json, denied};
use crate::downstream::body::Body;
use crate::respond::problem;
use crate::site::purge_selectors::has_site;

/// The longest purge: the selectors that the format allows, with every character escaped.
const MAX_ORDER: usize = 1 << 20;

impl Admin {
    /// `POST /v1/purges`.
    pub(super) async fn purge(self, change: Change) -> Response<Body> {
        let method = change.request.method().clone();
        let grant = match self.grant_purge(change.request.headers()) {
            Ok(grant) => grant,
            Err(denial) => return denied(&method, &denial),
        };
        let order: PurgeOrder = match order(change.request.into_body()).await {
            Ok(order) => order,
            Err(rule) => return problem(&method, StatusCode::BAD_REQUEST, "bad_request", &rule),
        };
        let order = match self.confine_purge(&grant, order) {
            Ok(order) => order,
            Err(denial) => return denied(&method, &denial),
        };
        let mut unmatched = order.selectors.clone();
        unmatched.retain(|selector| !has_site(&self.edge.sites.load(), selector));
        match self.edge.purge_alone(&order) {
            Ok(receipt) => {
                self.edge.journal.keep_own().await;
                tracing::info!(
                    by = grant.name,
                    epoch = receipt.epoch,
                    "purge applied at this edge only"
                );
                as_json(&EdgePurgeResult { receipt, unmatched })
            }
            Err(rule) => problem(&method, StatusCode::CONFLICT, "has_control_plane", rule),
        }
    }

    fn grant_purge(&self, headers: &HeaderMap) -> Result<Grant, Denied> {
        match self.authorize(headers, Scope::Purge) {
            Err(Denied::OtherSite { .. }) => {
                self.edge.settings().tokens.grant(headers, Scope::Purge).cloned()
            }
            other => other.map(|name| Grant { name, sites: None }),
        }
    }

    fn confine_purge(&self, grant: &Grant, order: PurgeOrder) -> Result<PurgeOrder, Denied> {
        let Some(names) = &grant.sites else { return Ok(order) };
        let sites = self.edge.sites.load();
        let own = names.iter().filter_map(|name| sites.named(name.as_str()));
        let own: Vec<_> =
            own.map(|site| OwnSite { name: &site.name, hosts: &site.config.hosts }).collect();
        let is_own = |host: &str| {
            sites
                .route(|| Some(host))
                .is_some_and(|site| own.iter().any(|own| own.name == site.name))
        };
        confine_order(order, &own, is_own).map_err(|why| grant.deny(&why))
    }

    /// `POST /v1/sweeps`.
    pub(super) async fn sweep(self, change: Change) -> Response<Body> {
        let method = change.request.method().clone();
        // It removes only what is purged already.
        if let Err(denial) = self.authorize(change.request.headers(), Scope::Operate) {
            return denied(&method, &denial);
        }
        if let Err(error) = self.edge.sweep(self.stop.clone()).await {
            tracing::error!(%error, "sweep failed");
            let status = StatusCode::INTERNAL_SERVER_ERROR;
            return problem(&method, status, "internal", "the sweep failed");
        }
        let swept = self.edge.purges.counters.swept.load(Ordering::Relaxed);
        let replaced = self.edge.store.replaced.load(Ordering::Relaxed);
        as_json(&SweepReceipt { removed: swept + replaced })
    }
}

/// Reads an order, which is JSON.
pub(super) async fn order<T: DeserializeOwned>(body: ClientBody) -> Result<T, String> {
    let body = timeout(BODY_TIMEOUT, Limited::new(body, MAX_ORDER).collect()).await;
    let body = body.map_err(|_elapsed| "the request body took too long".to_owned())?;
    let body = body.map_err(|error| error.to_string())?.to_bytes();
    serde_json::from_slice(&body).map_err(|error| error.to_string())
}
