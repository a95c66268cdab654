//! The type of the rows in the table of routes.

use std::net::IpAddr;
use std::pin::Pin;
use std::time::{Duration, Instant};

use http::header::ALLOW;
use http::{HeaderValue, Method, Request};
use meridian_config::control::Control;
use meridian_config::control::consistency::{DataClass, Consistency, Engine};
use meridian_control_front::refusal::Refusal;
use meridian_control_node::client_body::ClientBody;
use meridian_control_node::response::Answer;
use meridian_control_wire::endpoint::Endpoint;
use meridian_control_wire::problem::ErrorCode;

use crate::api::input;
use crate::api::levels::Level;
use crate::context::Context;

/// An endpoint and its handler.
#[derive(Debug)]
pub(super) struct Route {
    /// Its public description.
    pub(super) endpoint: Endpoint,
    /// Its label in metrics, shared by the endpoints of one path.
    pub(super) resource: &'static str,
    pub(super) data: Data,
    pub(super) answered_by: AnsweredBy,
    pub(super) levels: Levels,
    pub(super) handler: Handler,
}

pub(super) type Handler = for<'c> fn(Call<'c>) -> Answering<'c>;

/// The future of an answer.
pub(super) type Answering<'c> = Pin<Box<dyn Future<Output = Result<Answer, Refusal>> + Send + 'c>>;

/// A request with its context.
pub(super) struct Call<'c> {
    pub(super) context: &'c Context,
    /// The value of the path parameter, or empty.
    pub(super) name: &'c str,
    pub(super) request: Request<ClientBody>,
    /// The address of the client.
    pub(super) from: IpAddr,
    /// Time of its arrival.
    pub(super) begun: Instant,
    /// The requested consistency, if that can be chosen.
    pub(super) level: Level,
}

/// The data of an endpoint. The engine of that data determines who answers, and the available
/// levels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Data {
    Purges,
    Config,
    Health,
    /// The classes in `cp` mode, if any.
    Agreed,
    /// Purges and registers: in `ap` mode, two purges with one `Idempotency-Key` are in conflict.
    Conflicts,
    /// Both are changed, which needs the leader if either is in `cp` mode.
    ConfigAndPurges,
}

/// The replica that answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AnsweredBy {
    /// The one that receives the request.
    Any,
    /// The leader. Other replicas forward to it, because it alone changes data and has all
    /// heartbeats.
    Leader,
    /// The leader if the query has one of these parameters, else any.
    LeaderWith(&'static [&'static str]),
}

/// The levels of `Consistency` that a request may choose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Levels {
    None,
    /// Levels for reading edge states; with `local` any replica answers.
    Edges,
    /// Levels for reading and changing the log.
    Log,
}

impl AnsweredBy {
    /// Whether any replica may answer a request with this query.
    pub(super) fn is_any(self, query: Option<&str>) -> bool {
        match self {
            Self::Any => true,
            Self::Leader => false,
            Self::LeaderWith(names) => {
                names.iter().all(|name| input::parameter(query, name).is_none())
            }
        }
    }
}

impl Data {
    pub(super) fn class(self, classes: Consistency) -> DataClass {
        match self {
            Self::Purges => DataClass::Purges,
            Self::Config => DataClass::Config,
            Self::Health => DataClass::Health,
            Self::Agreed => {
                let agreed = |class: &DataClass| classes.engine(*class) == Engine::Cp;
                [DataClass::Config, DataClass::Health].into_iter().find(agreed).unwrap_or(DataClass::Purges)
            }
            Self::Conflicts if classes.is_ap_with_cp_purges(DataClass::Config) => DataClass::Config,
            Self::ConfigAndPurges if classes.config == Engine::Cp => DataClass::Config,
            Self::Conflicts | Self::ConfigAndPurges => DataClass::Purges,
        }
    }
}

impl Route {
    /// The time limit of an answer, without waits for edges. Calls with a whole log have a longer
    /// one.
    pub(super) fn limit(&self, config: &Control) -> Duration {
        match self.endpoint.path {
            "/raft/{rpc}" | "/ap/copy" => config.raft.snapshot_timeout.get(),
            _ => config.limits.call_timeout.get(),
        }
    }
}

impl AsRef<Endpoint> for Route {
    fn as_ref(&self) -> &Endpoint {
        &self.endpoint
    }
}

/// The path does not have this method (RFC 9110 §15.5.6).
pub(super) fn other_methods(method: &Method, allowed: &str) -> Refusal {
    let detail = format!("{method} is not allowed here, only {allowed}");
    let refusal = Refusal::new(ErrorCode::MethodNotAllowed, detail);
    match HeaderValue::from_str(allowed) {
        Ok(allowed) => refusal.with(ALLOW, allowed),
        Err(_never_for_methods) => refusal,
    }
}
