//! The table of routes: a new endpoint needs a row here and a handler.

use std::future::ready;

use http::StatusCode;
use meridian_config::shared::Scope;
use meridian_control_node::response::{json, text};
use meridian_control_wire::endpoint::{Access, Endpoint, Parameter};
use meridian_control_wire::explain::Explanation;
use meridian_control_wire::front_tls::LocalHosts;
use meridian_control_wire::limits::{LimitReport, LimitResponse};
use meridian_control_wire::members::{MemberChange, Members, TransferLeader};
use meridian_control_wire::observation::Observations;
use meridian_control_wire::openapi;
use meridian_control_wire::operation::{Ack, Pong};
use meridian_control_wire::pacelc::ConsistencyCosts;
use meridian_control_wire::peers::PeerList;
use meridian_control_wire::purge::{PurgeHistory, PurgeReceipt, PurgeSpec, PurgeView};
use meridian_control_wire::register::{Conflicts, NewValue, Register, Registers};
use meridian_control_wire::reload::ReloadReceipt;
use meridian_control_wire::replica_status::ReplicaStatus;
use meridian_control_wire::seed;
use meridian_control_wire::seed::{SeedOrder, SeedReport, SeedView, SeedWork, Seeds};
use meridian_control_wire::steering::{QueryPolicies, Steering};
use meridian_control_wire::upgrade::UpgradeReceipt;
use meridian_control_wire::{
    Edges, IntentRequest, Ping, RegionView, Regions, Registration, RegistrationResponse,
};
use serde_json::Value;

use crate::api::admin::{backup, certificates, joins, nodes, targets};
use crate::api::exchange::ExchangeKind;
use crate::api::registers::{rollouts, sites};
use crate::api::route::{Levels, Route, RouteData, ServedBy};
use crate::api::{
    admin, conflicts, consistency_cost, edges, exchange, purges, query_policies, regions,
    registers, seeds, status, steer, tls,
};

/// The metric label of requests for unknown paths.
pub(super) const UNKNOWN: &str = "unknown";

const PURGE: &[Access] = &[Access::Token(Scope::Purge)];
const PUBLISH: &[Access] = &[Access::Token(Scope::Publish)];
const CONFIG: &[Access] = &[Access::Token(Scope::Config)];
const OPERATE: &[Access] = &[Access::Token(Scope::Operate)];
const REGISTER_EDGE: &[Access] = &[Access::Token(Scope::Edge)];
const EDGE: &[Access] = &[Access::Edge];
const OPERATE_OR_EDGE: &[Access] = &[Access::Token(Scope::Operate), Access::Edge];
const REPLICA: &[Access] = &[Access::Replica];
const KEY_PROOF: &[Access] = &[Access::EncryptionKey];
const FRONT: &[Access] = &[Access::Front];

const CONSISTENCY: Parameter = Parameter::header(
    "Consistency",
    "linearizable, lease, bounded=250ms, local, one or quorum for reads; committed, one, quorum or \
     all for changes",
);
const IDEMPOTENCY_KEY: Parameter =
    Parameter::header("Idempotency-Key", "Requests with the same key take effect once");
const RESTORE: Parameter = Parameter::query(
    "restore",
    "true: the value is from a backup, so a site is checked as a stored one",
);
const IF_MATCH: Parameter = Parameter::header("If-Match", "The ETag of the value to replace, or *");
const IF_NONE_MATCH: Parameter =
    Parameter::header("If-None-Match", "*: only if there is no value yet");
const URL: Parameter = Parameter::query("url", "A URL, or a path of the default site");

const OCTET_STREAM: &str = "application/octet-stream";

/// The OpenAPI document of the control API.
pub(crate) fn openapi_document() -> Value {
    let endpoints = Vec::from_iter(ROUTES.iter().map(|route| route.endpoint.with_read_access()));
    openapi::build_document("Meridian control API", &endpoints)
}

/// The metric labels of all resources.
pub(crate) fn resource_labels() -> Vec<&'static str> {
    let mut resources: Vec<_> = ROUTES.iter().map(|route| route.resource).collect();
    resources.push(UNKNOWN);
    resources.dedup(); // endpoints of one path are adjacent
    resources
}

/// All endpoints. Endpoints with the same path are adjacent, `GET` first.
pub(super) static ROUTES: &[Route] = &[
    Route {
        endpoint: Endpoint::get("/v1/edges", "Lists the registered edges")
            .parameters(&[
                Parameter::query(
                    "etag",
                    "`steering`: with an ETag that ignores counters and times, for `If-None-Match`",
                ),
                CONSISTENCY,
            ])
            .returns::<Edges>(),
        resource: "edges",
        data: RouteData::Health,
        served_by: ServedBy::Leader,
        levels: Levels::Edges,
        handler: |call| Box::pin(ready(Ok(edges::get_edges(call.context, &call.request)))),
    },
    Route {
        endpoint: Endpoint::change("POST", "/v1/edges", REGISTER_EDGE, "Registers an edge")
            .takes::<Registration>()
            .statuses(&[201, 200])
            .returns::<RegistrationResponse>(),
        resource: "edges",
        data: RouteData::Health,
        served_by: ServedBy::Leader,
        levels: Levels::None,
        handler: |call| Box::pin(edges::register_edge(call)),
    },
    Route {
        endpoint: Endpoint::change("DELETE", "/v1/edges/{id}", OPERATE_OR_EDGE, "Removes an edge")
            .statuses(&[204]),
        resource: "edge",
        data: RouteData::Health,
        served_by: ServedBy::Leader,
        levels: Levels::None,
        handler: |call| Box::pin(edges::remove_edge(call)),
    },
    Route {
        endpoint: Endpoint::get(
            "/v1/edges/{id}/explain",
            "Explains what an edge does with a URL; needs mTLS",
        )
        .parameters(&[
            URL.required(),
            Parameter::query("header", "A request header, `Name: value`; may be repeated"),
        ])
        .returns::<Explanation>(),
        resource: "explain",
        data: RouteData::Health,
        served_by: ServedBy::Any,
        levels: Levels::None,
        handler: |call| Box::pin(edges::explain_url(call)),
    },
    Route {
        endpoint: Endpoint::get(
            "/v1/observations",
            "Returns the edge states that this replica observes",
        )
        .returns::<Observations>(),
        resource: "observations",
        data: RouteData::Health,
        served_by: ServedBy::Any,
        levels: Levels::None,
        handler: |call| Box::pin(ready(Ok(edges::get_observations(call.context)))),
    },
    nodes::DRAIN,
    nodes::LIST,
    nodes::REMOVE,
    nodes::REPLICAS,
    joins::CA,
    joins::INVITE,
    joins::JOIN,
    joins::RENEW,
    targets::LIST,
    backup::CLUSTER,
    certificates::RENEW,
    Route {
        endpoint: Endpoint::get("/v1/regions", "Lists the regions")
            .parameters(&[CONSISTENCY])
            .returns::<Regions>(),
        resource: "regions",
        data: RouteData::Health,
        served_by: ServedBy::Leader,
        levels: Levels::Edges,
        handler: |call| Box::pin(ready(Ok(regions::list_regions(call.context)))),
    },
    Route {
        endpoint: Endpoint::change(
            "PUT",
            "/v1/regions/{region}/intent",
            OPERATE,
            "Drains or undrains a region",
        )
        .takes::<IntentRequest>()
        .returns::<RegionView>(),
        resource: "intent",
        data: RouteData::Health,
        served_by: ServedBy::Leader,
        levels: Levels::None,
        handler: |call| Box::pin(regions::set_intent(call)),
    },
    Route {
        endpoint: Endpoint::get("/v1/steer", "Chooses the edge for a client")
            .parameters(&[
                Parameter::query("from", "A region, latitude,longitude or an IP address")
                    .required(),
                URL,
                CONSISTENCY,
            ])
            .returns::<Steering>(),
        resource: "steer",
        data: RouteData::Health,
        served_by: ServedBy::Any,
        levels: Levels::None, // the handler has its own default level
        handler: |call| Box::pin(steer::get_steering(call)),
    },
    Route {
        endpoint: Endpoint::get(
            "/v1/query-policies",
            "Lists the query parameters in the cache keys of each site, as an edge reported them",
        )
        .access(FRONT)
        .returns::<QueryPolicies>(),
        resource: "query_policies",
        data: RouteData::Health,
        served_by: ServedBy::Any,
        levels: Levels::None,
        handler: |call| Box::pin(query_policies::get_policies(call)),
    },
    Route {
        endpoint: Endpoint::get("/v1/purges", "Lists purges, the oldest or the newest first")
            .parameters(&[
                Parameter::query("after", "The position after which the page starts"),
                Parameter::query(
                    "before",
                    "The newest first, with counts of edges: those before this position",
                ),
                Parameter::query("most", "The newest first: at most this many, up to 1000"),
                CONSISTENCY,
            ])
            .returns::<PurgeHistory>(),
        resource: "purges",
        data: RouteData::Purges,
        served_by: ServedBy::LeaderWith(&["before", "most"]), // only the leader has the acks of edges
        levels: Levels::Log,
        handler: |call| Box::pin(purges::list_purges(call)),
    },
    Route {
        endpoint: Endpoint::change("POST", "/v1/purges", PURGE, "Purges cached responses")
            .parameters(&[purges::ACK, purges::TIMEOUT, IDEMPOTENCY_KEY, CONSISTENCY])
            .takes::<PurgeSpec>()
            .statuses(&[202])
            .returns::<PurgeReceipt>(),
        resource: "purges",
        data: RouteData::Purges,
        served_by: ServedBy::Leader,
        levels: Levels::Log,
        handler: |call| Box::pin(purges::create_purge(call)),
    },
    Route {
        endpoint: Endpoint::get("/v1/purges/{id}", "Shows the progress of a purge on each edge")
            .parameters(&[CONSISTENCY])
            .returns::<PurgeView>(),
        resource: "purge",
        data: RouteData::Purges,
        served_by: ServedBy::Leader,
        levels: Levels::Log,
        handler: |call| Box::pin(purges::get_purge(call)),
    },
    Route {
        endpoint: Endpoint::get("/v1/config", "Lists the configuration keys")
            .access(CONFIG)
            .parameters(&[
                Parameter::query("after", "The key after which the page starts"),
                Parameter::query("only", "`keys`: without the values"),
                Parameter::query(
                    "secrets",
                    "For a backup. `stored`: with secrets and histories. `all`: also with the \
                     encrypted ACME account and certificates",
                ),
                CONSISTENCY,
            ])
            .returns::<Registers>(),
        resource: "registers",
        data: RouteData::Config,
        served_by: ServedBy::Any,
        levels: Levels::Log,
        handler: |call| Box::pin(registers::list_registers(call)),
    },
    Route {
        endpoint: Endpoint::get("/v1/config/{key}", "Reads a configuration value")
            .parameters(&[CONSISTENCY])
            .returns::<Register>(),
        resource: "config",
        data: RouteData::Config,
        served_by: ServedBy::Any,
        levels: Levels::Log,
        handler: |call| Box::pin(registers::get_register(call)),
    },
    Route {
        endpoint: Endpoint::change("PUT", "/v1/config/{key}", CONFIG, "Sets a value")
            .parameters(&[IF_MATCH, IF_NONE_MATCH, CONSISTENCY, RESTORE])
            .takes::<NewValue>()
            .returns::<Register>(),
        resource: "config",
        data: RouteData::Config,
        served_by: ServedBy::Leader,
        levels: Levels::Log,
        handler: |call| Box::pin(registers::put_register(call)),
    },
    Route {
        endpoint: Endpoint::change("DELETE", "/v1/config/{key}", CONFIG, "Removes a value")
            .parameters(&[IF_MATCH, CONSISTENCY])
            .statuses(&[204]),
        resource: "config",
        data: RouteData::Config,
        served_by: ServedBy::Leader,
        levels: Levels::Log,
        handler: |call| Box::pin(registers::delete_register(call)),
    },
    sites::HISTORY,
    sites::DIFF,
    sites::ROLLBACK,
    rollouts::STATUS,
    rollouts::START,
    rollouts::PROMOTE,
    rollouts::ABORT,
    Route {
        endpoint: Endpoint::get("/v1/conflicts", "Lists conflicting concurrent writes")
            .parameters(&[CONSISTENCY])
            .returns::<Conflicts>(),
        resource: "conflicts",
        data: RouteData::Conflicts,
        served_by: ServedBy::Any,
        levels: Levels::Log,
        handler: |call| Box::pin(conflicts::list_conflicts(call.context)),
    },
    Route {
        endpoint: Endpoint::change(
            "POST",
            "/v1/conflicts/{key}/resolve",
            CONFIG,
            "Resolves a conflict by choosing a value",
        )
        .parameters(&[IF_MATCH, CONSISTENCY])
        .takes::<NewValue>()
        .returns::<Register>(),
        resource: "resolve",
        data: RouteData::Config,
        served_by: ServedBy::Leader,
        levels: Levels::Log,
        handler: |call| Box::pin(conflicts::resolve_conflict(call)),
    },
    Route {
        endpoint: Endpoint::get("/v1/seeds", "Lists seeds, the newest first").returns::<Seeds>(),
        resource: "seeds",
        data: RouteData::Config,
        served_by: ServedBy::Leader,
        levels: Levels::None,
        handler: |call| Box::pin(ready(Ok(seeds::list_seeds(call.context)))),
    },
    Route {
        endpoint: Endpoint::change("POST", "/v1/seeds", PUBLISH, "Prefetches URLs at edges")
            .parameters(&[IDEMPOTENCY_KEY, seed::TOTAL])
            .takes::<SeedOrder>()
            .statuses(&[202])
            .returns::<SeedView>(),
        resource: "seeds",
        data: RouteData::Config,
        served_by: ServedBy::Leader,
        levels: Levels::None,
        handler: |call| Box::pin(seeds::create_seed(call)),
    },
    Route {
        endpoint: Endpoint::get("/v1/seeds/{id}", "Shows the progress of a seed on each edge")
            .returns::<SeedView>(),
        resource: "seed",
        data: RouteData::Config,
        served_by: ServedBy::Leader,
        levels: Levels::None,
        handler: |call| Box::pin(seeds::get_seed(call.context, call.name)),
    },
    Route {
        endpoint: Endpoint::change("DELETE", "/v1/seeds/{id}", PUBLISH, "Cancels a seed")
            .returns::<SeedView>(),
        resource: "seed",
        data: RouteData::Config,
        served_by: ServedBy::Leader,
        levels: Levels::None,
        handler: |call| Box::pin(seeds::cancel_seed(call)),
    },
    Route {
        endpoint: Endpoint::get(
            "/v1/edge/{id}/stream",
            "Streams purges and site changes to an edge",
        )
        .access(EDGE)
        .parameters(&[Parameter::header("Last-Event-ID", "The cursor to continue from")])
        .returns_content("text/event-stream"),
        resource: "stream",
        data: RouteData::Purges,
        served_by: ServedBy::Any,
        levels: Levels::None,
        handler: |call| Box::pin(edges::open_stream(call)),
    },
    Route {
        endpoint: Endpoint::change("POST", "/v1/edge/{id}/ack", EDGE, "Acknowledges purges")
            .takes::<Ack>()
            .statuses(&[204]),
        resource: "ack",
        data: RouteData::Purges,
        served_by: ServedBy::Leader,
        levels: Levels::None,
        handler: |call| Box::pin(edges::handle_ack(call)),
    },
    Route {
        endpoint: Endpoint::change(
            "POST",
            "/v1/edge/{id}/ping",
            EDGE,
            "Returns the log position that an edge must reach",
        )
        .takes::<Ping>()
        .returns::<Pong>(),
        resource: "ping",
        data: RouteData::Purges,
        served_by: ServedBy::Leader,
        levels: Levels::None,
        handler: |call| Box::pin(edges::handle_ping(call)),
    },
    Route {
        endpoint: Endpoint::get(
            "/v1/edge/{id}/peers",
            "Lists the members of an edge's region cache, and the announced shields",
        )
        .access(EDGE)
        .parameters(&[Parameter::header(
            "If-None-Match",
            "An ETag: 304 if the lists still have it",
        )])
        .returns::<PeerList>(),
        resource: "peers",
        data: RouteData::Purges,
        served_by: ServedBy::Leader,
        levels: Levels::None,
        handler: |call| Box::pin(edges::get_peers(call)),
    },
    Route {
        endpoint: Endpoint::change(
            "POST",
            "/v1/edge/{id}/beat",
            EDGE,
            "Records a heartbeat of an edge",
        )
        .takes::<Ping>()
        .returns::<Pong>()
        .statuses(&[200, 204]),
        resource: "beat",
        data: RouteData::Health,
        served_by: ServedBy::Any,
        levels: Levels::None,
        handler: |call| Box::pin(edges::handle_heartbeat(call)),
    },
    Route {
        endpoint: Endpoint::change(
            "POST",
            "/v1/edge/{id}/limits",
            EDGE,
            "Exchanges rate limit counters",
        )
        .takes::<LimitReport>()
        .returns::<LimitResponse>(),
        resource: "limits",
        data: RouteData::Health,
        served_by: ServedBy::Any,
        levels: Levels::None,
        handler: |call| Box::pin(edges::exchange_limits(call)),
    },
    Route {
        endpoint: Endpoint::change(
            "POST",
            "/v1/edge/{id}/seeds",
            EDGE,
            "Exchanges seed tasks and results",
        )
        .takes::<SeedReport>()
        .returns::<SeedWork>(),
        resource: "work",
        data: RouteData::Config,
        served_by: ServedBy::Leader,
        levels: Levels::None,
        handler: |call| Box::pin(seeds::exchange_tasks(call)),
    },
    Route {
        endpoint: Endpoint::get("/v1/tls", "Returns encrypted certificates to front doors")
            .access(KEY_PROOF)
            .parameters(&[Parameter::header("If-None-Match", "The ETag of the last response")])
            .returns_content(OCTET_STREAM),
        resource: "tls",
        data: RouteData::Config,
        served_by: ServedBy::Any,
        levels: Levels::None,
        handler: |call| Box::pin(ready(tls::get_certificates(call))),
    },
    Route {
        endpoint: Endpoint::get(
            "/v1/tls/hosts",
            "Lists the hosts whose certificates nodes issue locally",
        )
        .access(FRONT)
        .returns::<LocalHosts>(),
        resource: "tls_hosts",
        data: RouteData::Config,
        served_by: ServedBy::Any,
        levels: Levels::None,
        handler: |call| Box::pin(ready(Ok(tls::get_local_hosts(call.context)))),
    },
    Route {
        endpoint: Endpoint::get("/v1/status", "Returns the status of this replica")
            .returns::<ReplicaStatus>(),
        resource: "status",
        data: RouteData::Purges,
        served_by: ServedBy::Any,
        levels: Levels::None,
        handler: |call| Box::pin(ready(Ok(status::get_status(call.context)))),
    },
    Route {
        endpoint: Endpoint::get("/v1/pacelc", "Returns the cost of consistency at this replica")
            .returns::<ConsistencyCosts>(),
        resource: "pacelc",
        data: RouteData::Purges,
        served_by: ServedBy::Any,
        levels: Levels::None,
        handler: |call| Box::pin(ready(Ok(consistency_cost::get_costs(call.context)))),
    },
    Route {
        endpoint: Endpoint::get("/v1/openapi.json", "Describes this API").returns::<Value>(),
        resource: "openapi",
        data: RouteData::Purges,
        served_by: ServedBy::Any,
        levels: Levels::None,
        handler: |_call| Box::pin(ready(Ok(json(StatusCode::OK, &openapi_document())))),
    },
    Route {
        endpoint: Endpoint::get("/metrics", "Metrics of this replica")
            .returns_content("application/openmetrics-text"),
        resource: "metrics",
        data: RouteData::Purges,
        served_by: ServedBy::Any,
        levels: Levels::None,
        handler: |call| {
            Box::pin(ready(Ok(status::get_metrics(call.context, call.request.headers()))))
        },
    },
    Route {
        endpoint: Endpoint::get("/healthz", "Succeeds while the replica runs")
            .returns_content("text/plain"),
        resource: "healthz",
        data: RouteData::Purges,
        served_by: ServedBy::Any,
        levels: Levels::None,
        handler: |_call| Box::pin(ready(Ok(text(StatusCode::OK, "ok\n")))),
    },
    Route {
        endpoint: Endpoint::get("/readyz", "Succeeds while the replica can store changes")
            .parameters(&[Parameter::query(
                "quorum",
                "`true`: it must also be an up-to-date voter that the leader reaches",
            )])
            .returns_content("text/plain"),
        resource: "readyz",
        data: RouteData::Purges,
        served_by: ServedBy::Any,
        levels: Levels::None,
        handler: |call| Box::pin(status::readyz(call)),
    },
    Route {
        endpoint: Endpoint::change(
            "POST",
            "/v1/reload",
            OPERATE,
            "Applies the changed configuration file, and names the keys that need a restart",
        )
        .returns::<ReloadReceipt>(),
        resource: "reload",
        data: RouteData::Purges,
        served_by: ServedBy::Any,
        levels: Levels::None,
        handler: |call| Box::pin(admin::reload_config(call)),
    },
    Route {
        endpoint: Endpoint::change(
            "POST",
            "/v1/upgrade",
            OPERATE,
            "Restarts this replica with the binary on disk, if that accepts its configuration",
        )
        .returns::<UpgradeReceipt>(),
        resource: "upgrade",
        data: RouteData::Purges,
        served_by: ServedBy::Any,
        levels: Levels::None,
        handler: |call| Box::pin(admin::upgrade_binary(call)),
    },
    Route {
        endpoint: Endpoint::get("/v1/admin/members", "Lists the members of the cluster")
            .access(OPERATE)
            .returns::<Members>(),
        resource: "members",
        data: RouteData::Cp,
        served_by: ServedBy::Any,
        levels: Levels::None,
        handler: |call| Box::pin(ready(admin::list_members(call.context, call.request.headers()))),
    },
    Route {
        endpoint: Endpoint::change("POST", "/v1/admin/members", OPERATE, "Changes the members")
            .takes::<MemberChange>()
            .statuses(&[200, 202])
            .returns::<Members>(),
        resource: "members",
        data: RouteData::Cp,
        served_by: ServedBy::Leader,
        levels: Levels::None,
        handler: |call| Box::pin(admin::change_members(call)),
    },
    Route {
        endpoint: Endpoint::change(
            "POST",
            "/v1/admin/transfer-leader",
            OPERATE,
            "Transfers the leadership",
        )
        .takes::<TransferLeader>()
        .statuses(&[202])
        .returns::<Members>(),
        resource: "transfer",
        data: RouteData::Cp,
        served_by: ServedBy::Leader,
        levels: Levels::None,
        handler: |call| Box::pin(admin::transfer_leader(call)),
    },
    Route {
        endpoint: Endpoint::change(
            "POST",
            "/v1/admin/snapshot",
            OPERATE,
            "Writes a snapshot on this replica",
        )
        .statuses(&[202])
        .returns::<Members>(),
        resource: "snapshot",
        data: RouteData::Cp,
        served_by: ServedBy::Any,
        levels: Levels::None,
        handler: |call| Box::pin(admin::trigger_snapshot(call)),
    },
    Route {
        endpoint: Endpoint::change("POST", "/raft/{rpc}", REPLICA, "Raft calls between replicas")
            .takes_content(OCTET_STREAM)
            .returns_content(OCTET_STREAM),
        resource: "raft",
        data: RouteData::Cp,
        served_by: ServedBy::Any,
        levels: Levels::None,
        handler: |call| Box::pin(admin::handle_raft_rpc(call)),
    },
    Route {
        endpoint: Endpoint::change("POST", "/ap/exchange", REPLICA, "Exchanges new entries")
            .takes_content(OCTET_STREAM)
            .returns_content(OCTET_STREAM),
        resource: "exchange",
        data: RouteData::Purges,
        served_by: ServedBy::Any,
        levels: Levels::None,
        handler: |call| Box::pin(exchange::handle_exchange(call, ExchangeKind::Delta)),
    },
    Route {
        endpoint: Endpoint::change("POST", "/ap/copy", REPLICA, "Copies the whole log")
            .returns_content(OCTET_STREAM),
        resource: "exchange",
        data: RouteData::Purges,
        served_by: ServedBy::Any,
        levels: Levels::None,
        handler: |call| Box::pin(exchange::handle_exchange(call, ExchangeKind::FullCopy)),
    },
];

#[cfg(test)]
mod tests;
