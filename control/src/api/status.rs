//! The replica itself: `/v1/status`, `/metrics`, `/readyz`.

pub(super) mod problems;

use http::{HeaderMap, StatusCode};
use meridian_config::control::Control;
use meridian_config::control::consistency::DataClass;
use meridian_control_node::response::{ApiResponse, json, text};
use meridian_control_node::sys::{self, millis};
use meridian_control_replication::quorum_status::{PeerView, ReplicationView};
use meridian_control_replication::store::ReadLevel;
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::cursor::Position;
use meridian_control_wire::problem::ErrorCode;
use meridian_control_wire::replica_status::{
    DiskStatus, EdgeCount, JournalStatus, LogPositions, PeerStatus, RegionCount, ReplicaStatus,
};
use meridian_control_wire::seed::Timestamp;
use meridian_control_wire::{EdgeState, EdgeView, RegionState, RegionView};

use crate::api::input::query_param;
use crate::api::route::Call;
use crate::certificates::status::list_certificates;
use crate::context::Context;

/// `GET /v1/status`.
pub(super) fn get_status(context: &Context) -> ApiResponse {
    let now = sys::now();
    let (edges, regions) = {
        let mut table = context.registry.table();
        (table.edges(now), table.regions(now))
    };
    let journal = context.store(DataClass::Purges).state();
    let config = &context.config;
    let replication =
        context.replication_view().unwrap_or_else(|| standalone_view(config, journal.last));
    let certificates = list_certificates(context);
    let (problems, reported_problems) = problems::list_all(context, &certificates);
    let mut front_doors = context.front_contacts.lock().list(now);
    // The roster lists the joined front doors that should run, and no longer those that were removed.
    front_doors.retain(|contact| contact.is_polling || context.joins.is_none());
    let status = ReplicaStatus {
        name: config.name.clone(),
        region: config.region.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        role: replication.role.to_owned(),
        term: replication.term,
        leader: replication.leader,
        consistency: config.consistency,
        uptime_ms: millis(now.saturating_duration_since(context.started)),
        peers: replication.peers.into_iter().map(peer_status).collect(),
        positions: LogPositions { agreed: replication.committed, applied: replication.applied },
        edges: edge_count(&edges),
        regions: region_count(&regions),
        journal: JournalStatus {
            sound: journal.is_healthy,
            incarnation: journal.incarnation,
            last: Position::from_seq(journal.last),
            low_water: Position::from_seq(journal.low_water),
        },
        store: DiskStatus {
            sound: context.stores.is_healthy(),
            position: context.registry.position(),
        },
        certificate_expires: context.identity.expires_at().map(Timestamp::from_unix),
        certificates,
        acme_directory: config.acme.as_ref().map(|acme| acme.directory.clone()),
        problems,
        reported_problems,
        front_doors: Some(front_doors),
    };
    json(StatusCode::OK, &status)
}

/// The replication state of a single replica: everything in its log is committed.
fn standalone_view(config: &Control, last: u64) -> ReplicationView {
    let this_replica = PeerView {
        name: config.name.clone(),
        node: None,
        role: "single",
        reachable: Some(true),
        lag: Some(0),
        staleness: None,
    };
    ReplicationView {
        role: "single",
        term: 0,
        leader: Some(config.name.clone()),
        peers: vec![this_replica],
        committed: last,
        applied: last,
        snapshot: 0,
        is_healthy: true,
        is_stalled: false,
    }
}

fn peer_status(view: PeerView) -> PeerStatus {
    PeerStatus {
        name: view.name,
        node: view.node,
        role: view.role.to_owned(),
        reachable: view.reachable,
        lag: view.lag,
        staleness_ms: view.staleness.map(millis),
    }
}

fn edge_count(edges: &[EdgeView]) -> EdgeCount {
    let healthy = edges.iter().filter(|edge| edge.state == EdgeState::Healthy).count();
    EdgeCount { total: saturate_u32(edges.len()), healthy: saturate_u32(healthy) }
}

fn region_count(regions: &[RegionView]) -> RegionCount {
    let count_in =
        |state| saturate_u32(regions.iter().filter(|region| region.state == state).count());
    RegionCount {
        total: saturate_u32(regions.len()),
        active: count_in(RegionState::Active),
        degraded: count_in(RegionState::Degraded),
        down: count_in(RegionState::Down),
        drained: count_in(RegionState::Drained),
    }
}

fn saturate_u32(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

/// `GET /metrics`.
pub(super) fn get_metrics(context: &Context, headers: &HeaderMap) -> ApiResponse {
    let now = sys::now();
    let (edges, regions) = {
        let mut table = context.registry.table();
        (table.edges(now), table.regions(now))
    };
    let journal = context.store(DataClass::Purges).state();
    context.metrics.observe_journal(journal.last, journal.low_water);
    if let Some(view) = context.replication_view() {
        context.metrics.raft.observe(view.role, view.term, view.applied);
    }
    context.metrics.observe(&edges, &regions, context.registry.position());
    context.metrics.observe_problems(&problems::list_local(context));
    context.metrics.observe_certificates(&list_certificates(context), sys::wall());
    context.metrics.own_certificate.observe(context.identity.expires_at(), sys::wall());
    context.metrics.render(headers)
}

/// `GET /readyz`: whether the last change could be stored.
pub(super) async fn readyz(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, request, .. } = call;
    if meridian_control_node::upgrade::is_restarting() {
        return Err(ApiError::new(ErrorCode::NotReady, "this replica is restarting"));
    }
    if !context.stores.is_healthy() {
        let detail = "the last change could not be stored: check the disk of `data`";
        return Err(ApiError::new(ErrorCode::NotReady, detail));
    }
    let quorum = query_param(request.uri().query(), "quorum").transpose()?;
    match quorum.as_deref() {
        None | Some("false") => {}
        Some("true") => check_quorum(context).await?,
        Some(_) => {
            return Err(ApiError::new(ErrorCode::BadRequest, "quorum must be true or false"));
        }
    }
    Ok(text(StatusCode::OK, "ready\n"))
}

/// Fails unless this replica is part of a majority, so that a rollout may stop the next one.
async fn check_quorum(context: &Context) -> Result<(), ApiError> {
    let not_ready = |detail: &'static str| Err(ApiError::new(ErrorCode::NotReady, detail));
    if let Some(view) = context.raft.as_ref().map(|raft| raft.view()) {
        // A read only shows that it reaches the leader, which may still use its former address.
        if !view.peers.iter().any(|peer| peer.role == "leader" && peer.reachable == Some(true)) {
            return not_ready("no leader reaches this replica");
        }
        // After it lost its disk, it is listed twice until the new one has replaced the old.
        let entries = view.peers.iter().filter(|peer| peer.name == context.config.name).count();
        if view.role == "learner" || entries != 1 {
            return not_ready("this replica does not vote yet");
        }
    }
    // The classes in `cp` mode share one log.
    let classes = [DataClass::Purges, DataClass::Config, DataClass::Health];
    let class = classes.into_iter().find(|class| context.ap_store(*class).is_none());
    if let Some(class) = class
        && context.store(class).barrier(ReadLevel::Linearizable).await.is_err()
    {
        return not_ready("no majority confirms that this replica is up to date");
    }
    Ok(())
}
