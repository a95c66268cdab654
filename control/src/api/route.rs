//! The type of the rows in the table of routes.

use std::net::IpAddr;
use std::pin::Pin;
use std::time::{Duration, Instant};

use http::header::ALLOW;
use http::{HeaderValue, Method, Request};
use meridian_config::control::Control;
use meridian_config::control::consistency::{Consistency, DataClass, Engine};
use meridian_control_node::response::ApiResponse;
use meridian_control_node::upgrade::START_TIMEOUT;
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::endpoint::Endpoint;
use meridian_control_wire::problem::ErrorCode;
use meridian_edge_http::client_body::ClientBody;

use crate::api::consistency::Level;
use crate::api::input;
use crate::context::Context;

/// An endpoint and its handler.
#[derive(Debug)]
pub(super) struct Route {
    /// The endpoint's description for the OpenAPI document, including its access rules.
    pub(super) endpoint: Endpoint,
    /// The metric label, shared by the endpoints of one path.
    pub(super) resource: &'static str,
    pub(super) data: RouteData,
    pub(super) served_by: ServedBy,
    pub(super) levels: Levels,
    pub(super) handler: Handler,
}

pub(super) type Handler = for<'c> fn(Call<'c>) -> HandlerFuture<'c>;

pub(super) type HandlerFuture<'c> =
    Pin<Box<dyn Future<Output = Result<ApiResponse, ApiError>> + Send + 'c>>;

/// A request with its context.
pub(super) struct Call<'c> {
    pub(super) context: &'c Context,
    /// The value of the path parameter, or empty.
    pub(super) name: &'c str,
    pub(super) request: Request<ClientBody>,
    /// The address of the client.
    pub(super) client_ip: IpAddr,
    /// When the request arrived.
    pub(super) started_at: Instant,
    /// The requested consistency, if that can be chosen.
    pub(super) level: Level,
}

/// The data that an endpoint uses. Its engine determines which replica serves a request, and the
/// available consistency levels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RouteData {
    Purges,
    Config,
    Health,
    /// Any data class that is in `cp` mode, if there is one.
    Cp,
    /// Purges and registers: in `ap` mode, two purges with one `Idempotency-Key` are in conflict.
    Conflicts,
    /// The endpoint changes both registers and purges, so it needs the leader if either is in `cp`
    /// mode.
    ConfigAndPurges,
}

/// Which replica serves a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ServedBy {
    /// The replica that receives the request.
    Any,
    /// The leader. Other replicas forward to it, because it alone changes data and has all
    /// heartbeats.
    Leader,
    /// The leader if the query has one of these parameters, otherwise any replica.
    LeaderWith(&'static [&'static str]),
}

/// The levels of `Consistency` that a request may choose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Levels {
    None,
    /// Levels for reading edge states; with `local` any replica serves the request.
    Edges,
    /// Levels for reading and changing the log.
    Log,
}

impl ServedBy {
    /// Whether any replica may serve a request with this query.
    pub(super) fn is_any(self, query: Option<&str>) -> bool {
        match self {
            Self::Any => true,
            Self::Leader => false,
            Self::LeaderWith(names) => {
                names.iter().all(|name| input::query_param(query, name).is_none())
            }
        }
    }
}

impl RouteData {
    pub(super) fn class(self, classes: Consistency) -> DataClass {
        match self {
            Self::Purges => DataClass::Purges,
            Self::Config => DataClass::Config,
            Self::Health => DataClass::Health,
            Self::Cp => {
                let is_cp = |class: &DataClass| classes.engine(*class) == Engine::Cp;
                [DataClass::Config, DataClass::Health]
                    .into_iter()
                    .find(is_cp)
                    .unwrap_or(DataClass::Purges)
            }
            Self::Conflicts if classes.is_ap_with_cp_purges(DataClass::Config) => DataClass::Config,
            Self::ConfigAndPurges if classes.config == Engine::Cp => DataClass::Config,
            Self::Conflicts | Self::ConfigAndPurges => DataClass::Purges,
        }
    }
}

impl Route {
    /// The request timeout, excluding waits for edges. Calls that transfer a complete log or start
    /// a program get a longer one.
    pub(super) fn timeout(&self, config: &Control) -> Duration {
        match self.endpoint.path {
            "/raft/{rpc}" | "/ap/copy" => config.raft.snapshot_timeout.get(),
            "/v1/upgrade" => config.limits.call_timeout.get() + START_TIMEOUT,
            _ => config.limits.call_timeout.get(),
        }
    }
}

impl AsRef<Endpoint> for Route {
    fn as_ref(&self) -> &Endpoint {
        &self.endpoint
    }
}

/// The error for a method that the path does not support (RFC 9110 §15.5.6).
pub(super) fn method_not_allowed(method: &Method, allowed: &str) -> ApiError {
    let detail = format!("{method} is not allowed here, only {allowed}");
    let error = ApiError::new(ErrorCode::MethodNotAllowed, detail);
    match HeaderValue::from_str(allowed) {
        Ok(allowed) => error.with_header(ALLOW, allowed),
        Err(_never_for_methods) => error,
    }
}
