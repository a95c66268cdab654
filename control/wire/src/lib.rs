//! Data exchanged between the control plane, edges, front doors and clients; nothing else.
//!
//! - this file: registration and pings of edges; views of edges and regions
//! - [`selector`], [`operation`], [`purge`]: purges as requested, logged and delivered; [`wait`]:
//!   which edges a purge waits for; [`tag`]: the syntax of tags
//! - [`plugin_purge`]: purges as plugins send them; [`pattern`]: their URL patterns;
//!   [`site_purge`]: their sites; [`typed_selector`]: selectors as users type them
//! - [`frame`]: the stream to an edge. [`cursor`]: an edge's position in it; [`lineage`]:
//!   positions across elections
//! - [`observation`]: the state of an edge as seen by single replicas
//! - [`front_tls`]: certificates of sites for front doors. [`front_report`]: what visitors get there
//! - [`peers`]: the edges that an edge fetches from, and the owner of a URL
//! - [`limits`]: the rate limit counters that the edges of a region share
//! - [`register`], [`site_history`], [`rollout`], [`seed`], [`steering`], [`pacelc`], [`members`],
//!   [`replica_status`]: other resources of the control API
//! - [`edge_status`], [`explain`], [`function`], [`edge_admin`]: the admin listener of an edge
//! - [`traffic`]: why requests miss, top lists and the tail. [`trial`]: a proposed site in live
//!   traffic
//! - [`series`]: the responses of an edge over time, for charts
//! - [`outage`]: what survives an origin outage, and rehearsals of one
//! - [`join`]: invitations, joined and removed nodes, and the list of replicas
//! - [`uncounted`]: the header that marks the console's requests
//! - [`endpoint`], [`openapi`]: the description of an API
//! - [`base_url`], [`secret`]: validated values
//! - [`drift`]: the clock drift that leases allow for
//! - [`reload`]: the result of a configuration reload; [`upgrade`]: the result of a binary upgrade
//! - [`site_change`]: where a site may be changed, and what a change purges
//! - [`problem`]: the body of an error. [`node_problem`]: the problems that a node reports
//!
//! It only checks syntax. The control plane decides who may register and whether an edge is alive.
//! Nodes are addressed by name, through their own tables; `url` and `admin` tell clients and
//! operators where to reach an edge.
//!
//! # Invariants
//! - Every deserialised value is within its limits; network data never causes a panic.
//! - Unknown fields are ignored, so that versions can be mixed; a missing field is an error unless
//!   stated otherwise.

// The reference is generated from these doc comments.
#![warn(missing_docs)]

pub mod base_url;
pub mod cursor;
pub mod drift;
pub mod edge_admin;
pub mod edge_status;
pub mod endpoint;
pub mod explain;
pub mod frame;
pub mod front_report;
pub mod front_tls;
pub mod function;
pub mod join;
pub mod limits;
pub mod lineage;
pub mod members;
pub mod node_problem;
pub mod observation;
pub mod openapi;
pub mod operation;
pub mod outage;
pub mod pacelc;
pub mod pattern;
pub mod peers;
pub mod plugin_purge;
pub mod problem;
pub mod purge;
pub mod register;
pub mod reload;
pub mod replica_status;
pub mod rollout;
pub mod secret;
pub mod seed;
pub mod selector;
pub mod series;
pub mod site_change;
pub mod site_history;
pub mod site_purge;
pub mod steering;
pub mod tag;
pub mod traffic;
pub mod trial;
pub mod typed_selector;
pub mod uncounted;
pub mod upgrade;
pub mod wait;

#[cfg(test)]
mod bytes_laws;

use std::time::Duration;

use meridian_config::shared::Location;
use meridian_config::units::{NodeName, Region};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, de};

use crate::base_url::BaseUrl;
use crate::cursor::Cursor;
use crate::node_problem::NodeProblem;
use crate::observation::Observers;
use crate::replica_status::EdgeCount;
use crate::secret::Secret;

pub use crate::observation::EdgeState;

/// The header in which a replica names itself to edges.
pub const REPLICA_NAME: &str = "meridian-replica";

/// Why a node is refused.
pub const TOO_OLD: &str = "the node is older than 0.8.0, which is not supported: upgrade it";

/// Max length of a city name, in bytes of UTF-8.
pub const MAX_CITY: usize = 128;

/// Max interval between heartbeats that a replica may request: one hour.
pub const MAX_HEARTBEAT_INTERVAL: Duration = Duration::from_hours(1);

/// `POST /v1/edges`: an edge registers, with a token of scope `edge`.
///
/// Registering a known name replaces its addresses and secret: the edge has restarted.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Registration {
    /// Its name, by which every node looks up its address.
    pub name: NodeName,
    /// Its region.
    pub region: Region,
    /// The city, for people; at most [`MAX_CITY`] bytes, no control characters, may be empty.
    #[serde(deserialize_with = "city")]
    pub city: String,
    /// Latitude (-90 to 90) and longitude (-180 to 180) in degrees.
    #[serde(deserialize_with = "location")]
    pub location: Location,
    /// The URL for clients.
    pub url: BaseUrl,
    /// The URL for clients that use HTTPS, if `url` is another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub https: Option<BaseUrl>,
    /// The URL of its admin listener, for nodes without an address for its name.
    pub admin: BaseUrl,
    /// The history of its disk, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskHistory>,
    /// It is still receiving sites and purges, and gets no clients until a heartbeat reports otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub catching_up: bool,
    /// The URL at which other edges reach its listener for clients: `http://host:port`. Only with
    /// `region_cache` or `shield`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer_url: Option<BaseUrl>,
    /// It is a member of its region's cache.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub region_cache: bool,
    /// It is a shield for the cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shield: bool,
}

/// What the control plane records about an edge's disk, to detect one that was restored from an
/// older copy: such a disk lacks the purges that only its edge applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DiskHistory {
    /// How often the edge has started with it.
    pub starts: u64,
    /// Purges that no replica knows, such as those by unsafe methods.
    pub own_purges: u64,
    /// A random number of the process.
    pub run: u32,
}

impl DiskHistory {
    /// Whether this disk is older than the history that the control plane has recorded.
    pub fn is_older_than(&self, recorded: &Self) -> bool {
        let is_later_start = recorded.starts == self.starts && recorded.run != self.run;
        recorded.own_purges > self.own_purges || recorded.starts > self.starts || is_later_start
    }

    /// Merges both histories.
    #[must_use]
    pub fn merge(self, later: Self) -> Self {
        let starts = self.starts.max(later.starts);
        let own_purges = self.own_purges.max(later.own_purges);
        // If two processes have the same start count, the second runs on a copy of the disk.
        // Keeping the first one's ID lets `is_older_than` detect the copy again.
        let run = if later.starts > self.starts { later.run } else { self.run };
        Self { starts, own_purges, run }
    }

    /// Returns the history after the edge has run without this disk. The next start with the disk
    /// then detects that it has missed purges.
    #[must_use]
    pub fn mark_unused(self) -> Self {
        if self.is_unused() {
            return self;
        }
        Self { starts: self.starts.saturating_add(1), run: 0, ..self }
    }

    /// Whether the edge's last run did not use this disk.
    pub fn is_unused(&self) -> bool {
        self.run == 0
    }
}

/// The response to a [`Registration`]: 201, or 200 if the name was known.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Registered")]
pub struct RegistrationResponse {
    /// The id of the edge in API paths: its name.
    pub id: NodeName,
    /// The secret for its heartbeats, as `Authorization: Bearer`. It replaces the previous one.
    pub secret: Secret,
    /// Requested interval between heartbeats, in milliseconds; 1 to 3,600,000.
    #[serde(deserialize_with = "beat_ms")]
    pub beat_ms: u64,
    /// What the control plane knew of its disk before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskHistory>,
}

impl RegistrationResponse {
    /// The heartbeat interval that the replica requests. It leaves a margin for lost heartbeats.
    pub const fn heartbeat_interval(&self) -> Duration {
        Duration::from_millis(self.beat_ms)
    }
}

/// `POST /v1/edge/{id}/beat`: a heartbeat with the edge's load; 204. The edge sends it to every
/// replica, so that each can judge by itself.
///
/// `POST /v1/edge/{id}/ping`, to one replica: a heartbeat that also asks for the current log
/// position. Answered by a `Pong`. Heartbeats and pings have separate sequence numbers.
///
/// 401 `unknown_edge` asks it to register again; 403 means that the secret is not the latest.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Ping {
    /// Client requests that are being answered.
    pub active_requests: u64,
    /// Client requests since its start.
    pub requests_total: u64,
    /// Those that needed no fetch of their own.
    pub hits_total: u64,
    /// Those answered by a stale response.
    pub stale_total: u64,
    /// Those answered with a status of 500 or more.
    pub errors_total: u64,
    /// Requests to origins, each attempt counted.
    pub attempts_total: u64,
    /// Origins whose breaker is open.
    pub breakers_open: u32,
    /// Origins whose breaker lets single requests through, to see whether they succeed.
    pub breakers_half_open: u32,
    /// Bytes of cached responses.
    pub store_bytes: u64,
    /// Cached responses.
    pub store_entries: u64,
    /// It is still receiving sites and purges, as it reported in its registration.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub catching_up: bool,
    /// Capacity of the cache in bytes; 0 if unknown.
    #[serde(default)]
    pub store_capacity: u64,
    /// Additional capacity for pinned responses, in bytes.
    #[serde(default)]
    pub pin_capacity: u64,
    /// Grows with each heartbeat under one secret. Others are late duplicates and are ignored: they
    /// must not make a dead edge look alive.
    pub sequence: u64,
    /// The edge's position, as in an acknowledgement, so that a new leader knows it before the next
    /// change. `None` if it has none yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<Cursor>,
    /// Which of its routes stop using cached responses when the lease ends.
    #[serde(default)]
    pub fail_closed: FailClosed,
    /// The leader that granted its lease. Statements about leases apply only to this leader, so
    /// that a late duplicate does not mislead the next one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_by: Option<u64>,
    /// The history of its disk, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskHistory>,
    /// A summary of its problems.
    pub problems: Vec<NodeProblem>,
    /// The running rollouts.
    pub rollouts: Vec<rollout::RolloutReport>,
    /// Whether it is drained and has moved its cache to other edges; absent if it cannot move it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handed_over: Option<bool>,
    /// The result of its probes of an origin; absent while it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin_probe: Option<OriginProbe>,
    /// Only written: replicas of 0.8.0 refuse purges with `except_immutable` without it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_immutable: bool,
}

/// Whether an edge gets responses from an origin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OriginProbe {
    /// The origin's name.
    pub origin: String,
    /// `false`: neither requests nor probes get a response. `true`: several probes in a row got one.
    pub reachable: bool,
}

/// Whether routes of an edge are `fail_closed`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FailClosed {
    /// None: it needs no lease.
    #[default]
    None,
    /// Some.
    Some,
    /// All: after its lease it serves no cached response that a purge could affect.
    All,
}

/// `GET /v1/edges`: the registered edges, by name.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Edges {
    /// Every registered edge, healthy or not.
    pub edges: Vec<EdgeView>,
    /// How many replicas observe the edges. Absent for a single replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observers: Option<Observers>,
    /// The replica has just started, and does not have all its data again: registered edges may be
    /// missing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub recovering: bool,
    /// Edges whose registration was refused in the last seconds, by the names that they claim. They get no purges.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refused: Vec<NodeName>,
}

/// One registered edge, as a replica sees it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EdgeView {
    /// The id of the edge in API paths: its name.
    pub id: NodeName,
    /// Its name.
    pub name: NodeName,
    /// Its region.
    pub region: Region,
    /// The city, for people; may be empty.
    #[serde(deserialize_with = "city")]
    pub city: String,
    /// Latitude and longitude in degrees.
    #[serde(deserialize_with = "location")]
    pub location: Location,
    /// The URL for clients.
    pub url: BaseUrl,
    /// The URL for clients that use HTTPS, if `url` is another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub https: Option<BaseUrl>,
    /// The URL of its admin listener.
    pub admin: BaseUrl,
    /// The URL at which other edges reach its listener for clients: `http://host:port`. Only with
    /// `region_cache` or `shield`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer_url: Option<BaseUrl>,
    /// It is a member of its region's cache.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub region_cache: bool,
    /// It is a shield for the cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shield: bool,
    /// Its state, by its heartbeats and `unreachable_origin`.
    pub state: EdgeState,
    /// Milliseconds since its last heartbeat. `null` if this replica has just started and does not
    /// know yet: then keep the previous information.
    pub heard_ms_ago: Option<u64>,
    /// The operator's intent for it or its region.
    pub intent: Intent,
    /// Client requests that it was answering at its last heartbeat.
    pub active_requests: u64,
    /// Client requests since its start, at its last heartbeat.
    pub requests_total: u64,
    /// Those that needed no fetch of their own. This count and the following are absent until the
    /// replica has received a heartbeat.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hits_total: Option<u64>,
    /// Those answered by a stale response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stale_total: Option<u64>,
    /// Those answered with a status of 500 or more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub errors_total: Option<u64>,
    /// Requests to origins, each attempt counted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempts_total: Option<u64>,
    /// Origins whose breaker is open.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub breakers_open: Option<u32>,
    /// Origins whose breaker lets single requests through, to see whether they succeed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub breakers_half_open: Option<u32>,
    /// Bytes of cached responses at its last heartbeat.
    pub store_bytes: u64,
    /// Cached responses at its last heartbeat.
    pub store_entries: u64,
    /// Purges that only this edge has made, at its last heartbeat; absent if it has no disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub own_purges: Option<u64>,
    /// As in its last heartbeat: whether it is drained and has moved its cache to other edges.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handed_over: Option<bool>,
    /// An origin that another edge reaches, and this one does not. That makes it unhealthy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreachable_origin: Option<String>,
}

impl EdgeView {
    /// Whether the edge may get clients: it is healthy, and neither it nor its region is drained.
    pub fn is_usable(&self) -> bool {
        self.state == EdgeState::Healthy && self.intent == Intent::Active
    }
}

/// `DELETE /v1/edges/{id}` by the edge itself, which stops: an optional body.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Leaving")]
pub struct LeaveRequest {
    /// The last state of its disk, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskHistory>,
}

/// An operator's intent for a region. It overrides health.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Intent {
    /// Accepts clients.
    #[default]
    Active,
    /// Accepts no new clients.
    Drained,
}

impl Intent {
    /// Its name in JSON, logs and metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Drained => "drained",
        }
    }
}

/// `GET /v1/regions`: every region with an edge or an intent, by label.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Regions {
    /// The regions.
    pub regions: Vec<RegionView>,
}

/// One region, as a replica sees it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RegionView {
    /// Its label.
    pub region: Region,
    /// The city, for people; may be empty.
    #[serde(deserialize_with = "city")]
    pub city: String,
    /// Latitude and longitude in degrees; `null` if it has no edge and is not in the built-in table.
    #[serde(deserialize_with = "maybe_location")]
    pub location: Option<Location>,
    /// Its state, by its edges and the intent; the intent wins.
    pub state: RegionState,
    /// The operator's intent.
    pub intent: Intent,
    /// Its edges.
    pub edges: EdgeCount,
}

/// State of a region.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RegionState {
    /// Every edge is healthy.
    Active,
    /// Some edges are healthy, some are not.
    Degraded,
    /// No edge is healthy.
    Down,
    /// Drained by an operator, whatever the state of its edges.
    Drained,
}

impl RegionState {
    /// Its name in JSON, logs and metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Degraded => "degraded",
            Self::Down => "down",
            Self::Drained => "drained",
        }
    }
}

/// `PUT /v1/regions/{region}/intent`: with a token of scope `operate`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)] // a misspelt field must not be ignored
#[schemars(rename = "IntentOrder")]
pub struct IntentRequest {
    /// The new intent.
    pub state: Intent,
}

fn city<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    let text = String::deserialize(from)?;
    if text.len() <= MAX_CITY && !text.chars().any(char::is_control) {
        Ok(text)
    } else {
        let rule = format!("city must be at most {MAX_CITY} bytes without control characters");
        Err(de::Error::custom(rule))
    }
}

fn location<'de, D: Deserializer<'de>>(from: D) -> Result<Location, D::Error> {
    let place = Location::deserialize(from)?;
    check_coordinates(place)
}

fn maybe_location<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Location>, D::Error> {
    Option::<Location>::deserialize(from)?.map(check_coordinates).transpose()
}

fn check_coordinates<E: de::Error>(place: Location) -> Result<Location, E> {
    if place.is_valid() {
        Ok(place)
    } else {
        Err(E::custom("location must be [latitude, longitude], within 90 and 180 degrees of zero"))
    }
}

fn beat_ms<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    let beat = u64::deserialize(from)?;
    if (1..=MAX_HEARTBEAT_INTERVAL.as_secs() * 1_000).contains(&beat) {
        Ok(beat)
    } else {
        Err(de::Error::custom("beat_ms must be between 1 and 3600000"))
    }
}

#[cfg(test)]
mod tests {
    use super::{DiskHistory, Edges, IntentRequest, Ping, Registration, RegistrationResponse};

    const REGISTRATION: &str = r#"{"name":"fra-1","region":"fra","city":"Frankfurt",
        "location":[50.03,8.57],"url":"http://127.0.0.1:8083","admin":"http://127.0.0.1:8084"}"#;

    #[test]
    fn registrations_have_a_fixed_format() {
        let read: Registration = serde_json::from_str(REGISTRATION).unwrap();
        let golden: String = REGISTRATION.lines().map(str::trim).collect();
        assert_eq!(serde_json::to_string(&read).unwrap(), golden);
    }

    #[test]
    fn rejects_registrations_outside_the_limits() {
        let rows = [
            (r#""fra-1""#, r#""Fra 1""#, "must be 1-63 of a-z"),
            (r#""fra-1""#, r#""../fra""#, "must be 1-63 of a-z"),
            (r#""fra""#, r#""""#, "must be 1-63 of a-z"),
            ("50.03", "90.1", "location"),
            ("8.57", "-180.5", "location"),
            ("[50.03,8.57]", "[50.03]", "length 1"),
            ("Frankfurt", "Frank\\nfurt", "city"),
            ("http://127.0.0.1:8083", "http://a/b", "http://host[:port]"),
            ("http://127.0.0.1:8084", "gopher://a", "http://host[:port]"),
            (r#""admin":"#, r#""adnim":"#, "missing field `admin`"),
        ];
        for (from, to, want) in rows {
            let text = REGISTRATION.replacen(from, to, 1);
            let error = serde_json::from_str::<Registration>(&text).unwrap_err().to_string();
            assert!(error.contains(want), "{to}: {error}");
        }
        let city = |n: usize| REGISTRATION.replacen("Frankfurt", &"x".repeat(n), 1);
        assert!(serde_json::from_str::<Registration>(&city(super::MAX_CITY)).is_ok());
        assert!(serde_json::from_str::<Registration>(&city(super::MAX_CITY + 1)).is_err());
    }

    #[test]
    fn ignores_unknown_fields_except_in_orders() {
        let text = REGISTRATION.replacen('{', r#"{"later":1,"#, 1);
        assert!(serde_json::from_str::<Registration>(&text).is_ok());
        assert!(serde_json::from_str::<IntentRequest>(r#"{"state":"drained"}"#).is_ok());
        assert!(serde_json::from_str::<IntentRequest>(r#"{"state":"drained","later":1}"#).is_err());
        assert!(serde_json::from_str::<IntentRequest>(r#"{"state":"asleep"}"#).is_err());
    }

    #[test]
    fn disks_from_older_copies_are_noticed() {
        let known = DiskHistory { starts: 5, own_purges: 9, run: 1 };
        let rows = [
            // starts, own purges, run: is it older
            ((6, 9, 2), false),
            ((5, 9, 1), false), // it registers again
            ((5, 9, 2), true),  // another process has started from the same copy
            ((4, 9, 2), true),
            ((6, 8, 2), true),
            ((1, 0, 2), true), // a new disk; it has nothing to lose
        ];
        for ((starts, own_purges, run), is_older) in rows {
            let disk = DiskHistory { starts, own_purges, run };
            assert_eq!(disk.is_older_than(&known), is_older, "{disk:?}");
            let joined = known.merge(disk);
            assert_eq!((joined.starts, joined.own_purges), (starts.max(5), 9));
            // An answer may get lost: the next one has to say the same.
            assert!(!is_older || disk.is_older_than(&joined));
        }
        let next = DiskHistory { starts: 6, own_purges: 9, run: 2 };
        assert!(!next.is_older_than(&known) && next.is_older_than(&known.mark_unused()));
        assert_eq!(known.mark_unused().mark_unused(), known.mark_unused());
    }

    #[test]
    fn rejects_impossible_heartbeat_intervals() {
        let answer = |beat: u64| {
            let text = format!(r#"{{"id":"a","secret":"0123456789abcdef","beat_ms":{beat}}}"#);
            serde_json::from_str::<RegistrationResponse>(&text)
        };
        assert_eq!(answer(250).unwrap().heartbeat_interval().as_millis(), 250);
        assert!(answer(1).is_ok() && answer(3_600_000).is_ok());
        assert!(answer(0).is_err() && answer(3_600_001).is_err());
    }

    #[test]
    fn rejects_negative_and_fractional_counts() {
        let ping = |n: &str| {
            let text = serde_json::to_string(&Ping::default()).unwrap();
            let count = format!(r#""active_requests":{n}"#);
            serde_json::from_str::<Ping>(&text.replace(r#""active_requests":0"#, &count))
        };
        assert_eq!(ping("7").unwrap().active_requests, 7);
        assert!(ping("-1").is_err() && ping("1.5").is_err() && ping("1e400").is_err());
    }

    #[test]
    fn edges_without_heartbeats_are_marked() {
        let text = r#"{"edges":[{"id":"a","name":"a","region":"r","city":"","location":[0.0,0.0],
            "url":"http://a","admin":"http://a:1","state":"unhealthy","heard_ms_ago":null,
            "intent":"active","active_requests":0,"requests_total":0,"store_bytes":0,
            "store_entries":0}]}"#;
        let read: Edges = serde_json::from_str(text).unwrap();
        assert_eq!(read.edges[0].heard_ms_ago, None);
        assert!(!read.edges[0].is_usable());
        let golden: String = text.lines().map(str::trim).collect();
        assert_eq!(serde_json::to_string(&read).unwrap(), golden);
    }
}
