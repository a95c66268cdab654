//! The title, the effect on visitors and the rank of each kind of problem.

use meridian_control_wire::edge_status::OriginStatus;

/// What a problem is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum About {
    /// The nodes that report it.
    Reporter,
    /// The same, and their links to the control plane.
    Cut,
    /// The node in its subject, and the links to it.
    Peer,
    /// The origin in its subject, and the links to it.
    Origin,
    /// The edges that report it, and their links to the origin in its subject.
    OriginLink,
    /// The site in its subject, or all sites.
    Site,
    Cluster,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Wording {
    /// A code of `meridian status`, or a special case of one.
    pub(super) case: &'static str,
    pub(super) is_critical: bool,
    pub(super) about: About,
    /// `{}` is the name of what it is about.
    pub(super) title: &'static str,
    /// Empty if it depends on the role of the node.
    pub(super) effect: &'static str,
}

pub(super) const ORIGIN_LOST: &str =
    "Requests that are not cached fail, unless another origin answers them.";
pub(super) const EDGE_LOST: &str =
    "Its visitors are sent to other edges, which may be slower for them.";
pub(super) const EDGE_NOT_REPLACED: &str =
    "Its visitors' requests fail, because there is no front door to send them to another edge.";
/// This and [`NO_CHANGES`] stand for a text that depends on the cluster.
pub(super) const REPLICA_LOST: &str = "(a replica is lost)";
pub(super) const FRONT_LOST: &str =
    "Its visitors reach the site only if another front door takes over.";
pub(super) const SITE_LOST: &str = "Visitors cannot reach the site.";
pub(super) const NO_CHANGES: &str = "(changes are refused)";
const PURGES_MISSED: &str = "Visitors there may get pages that were purged.";
const UNKNOWN: &str = "The effect on visitors is not known.";

const fn critical(
    case: &'static str,
    about: About,
    title: &'static str,
    effect: &'static str,
) -> Wording {
    Wording { case, is_critical: true, about, title, effect }
}

const fn warning(
    case: &'static str,
    about: About,
    title: &'static str,
    effect: &'static str,
) -> Wording {
    Wording { case, is_critical: false, about, title, effect }
}

/// Worst first, and causes before their symptoms.
const WORDINGS: &[Wording] = &[
    critical(
        "no_edge",
        About::Cluster,
        "No edge is in service",
        "Requests through a front door or DNS fail.",
    ),
    critical("no_front_door", About::Cluster, "No front door is running", SITE_LOST),
    critical(
        "front_refused",
        About::Reporter,
        "A front door is rejected at {}",
        "Its requests there fail.",
    ),
    critical("origin_unhealthy", About::Origin, "Origin {} {failure}{edges}", ORIGIN_LOST),
    critical(
        "breaker_open",
        About::Origin,
        "Origin {} {failure}, and its circuit breaker is open{edges}",
        ORIGIN_LOST,
    ),
    critical("origin_down", About::Reporter, "Origin {} is down", ORIGIN_LOST),
    critical("control_plane_down", About::Cluster, "The control plane is down", NO_CHANGES),
    critical("no_quorum", About::Cluster, "The control plane has no quorum", NO_CHANGES),
    critical("commit_stalled", About::Cluster, "The control plane cannot commit", NO_CHANGES),
    critical(
        "storage_failed",
        About::Reporter,
        "The disk of {} is full or has failed",
        REPLICA_LOST,
    ),
    critical("node_down", About::Reporter, "{Role} {} is down", ""),
    critical("edge_down", About::Peer, "Edge {} is down", EDGE_LOST),
    critical("edge_without_origin", About::Peer, "Edge {} cannot reach the origin", EDGE_LOST),
    critical(
        "origin_cut",
        About::OriginLink,
        "{Role} {} cannot reach the origin",
        "Other edges reach it. Requests that are not cached fail until visitors are sent there.",
    ),
    critical(
        "server_errors",
        About::Site,
        "Visitors of {} get 5xx errors",
        "At least 5 % of recent requests have failed.",
    ),
    critical(
        "function_rejected",
        About::Site,
        "The function of {} cannot be loaded",
        "Requests that need this code may fail.",
    ),
    critical(
        "function_failing",
        About::Site,
        "The function of {} is failing",
        "At least 5 % of its recent calls have failed.",
    ),
    critical(
        "connections_full",
        About::Reporter,
        "The connection limit is reached at {}",
        "New visitors have to wait.",
    ),
    critical(
        "limit_reached",
        About::Reporter,
        "A limit is reached at {}",
        "Requests beyond it may fail.",
    ),
    critical(
        "control_refused",
        About::Cut,
        "The control plane rejects {}",
        "Purges and site changes do not arrive there.",
    ),
    warning(
        "edge_cut",
        About::Peer,
        "The replicas get no heartbeats from {}",
        "It is running, and visitors are served, but it may miss purges.",
    ),
    warning("not_ready", About::Reporter, "{Role} {} is not ready", ""),
    warning(
        "disk_off",
        About::Reporter,
        "The disk cache of {} is off",
        "Visitors are still served, from memory and the origin. More requests reach the origin, and a restart empties the cache.",
    ),
    warning(
        "shield_unhealthy",
        About::Peer,
        "Shield {} is failing",
        "Edges use another shield or the origin, which gets more requests.",
    ),
    warning(
        "peer_unhealthy",
        About::Peer,
        "Edges of its region cannot fetch from {}",
        "Other edges take over its URLs. The origin gets more requests.",
    ),
    warning(
        "handover_incomplete",
        About::Peer,
        "{} stopped before its whole cache had moved",
        "The origin gets more requests, and in an outage those pages are missing.",
    ),
    warning(
        "handover_stalled",
        About::Reporter,
        "{} cannot move cached responses to their new owner",
        "They are lost if this edge stops.",
    ),
    warning(
        "tier_bypassed",
        About::Peer,
        "Other edges cannot use the cache of {}",
        "The origin gets more requests, and in an outage those edges cannot serve its pages.",
    ),
    warning(
        "shield_breaker_open",
        About::Peer,
        "The circuit breaker of shield {} is open",
        "Edges use another shield or the origin, which gets more requests.",
    ),
    warning(
        "serving_stale",
        About::Site,
        "Visitors of {} get stale pages",
        "The origin fails, so pages may be out of date.",
    ),
    warning(
        "replica_isolated",
        About::Reporter,
        "No quorum at {}",
        "Visitors are not affected. Purges and site changes work through the other replicas.",
    ),
    warning(
        "control_unreachable",
        About::Cut,
        "No connection to the control plane at {}",
        PURGES_MISSED,
    ),
    warning("purge_stream_lost", About::Cut, "Purges do not reach {}", PURGES_MISSED),
    warning("purge_lag", About::Cut, "Purges are delayed at {}", PURGES_MISSED),
    warning(
        "edge_unreachable",
        About::Peer,
        "Edge {} is unreachable from some nodes",
        "Some of its visitors may be sent to other edges.",
    ),
    warning(
        "edge_refused",
        About::Peer,
        "The control plane rejects {}",
        "It gets no visitors, purges or site changes.",
    ),
    warning(
        "name_conflict",
        About::Reporter,
        "Several edges have the name {}",
        "They may lose their caches, and get purges late.",
    ),
    warning(
        "edge_not_joined",
        About::Peer,
        "Edge {} must join again",
        "It cannot renew its certificate.",
    ),
    warning(
        "front_not_joined",
        About::Peer,
        "Front door {} must join again",
        "It is not monitored, and cannot renew its certificate.",
    ),
    warning(
        "edge_not_registered",
        About::Reporter,
        "No registration for {}",
        "It gets no visitors, purges or site changes.",
    ),
    warning("replica_unreachable", About::Peer, "Replica {} is unreachable", REPLICA_LOST),
    warning(
        "replica_behind",
        About::Peer,
        "Replica {} is lagging",
        "Its edges may get purges and site changes late.",
    ),
    warning(
        "memory_pressure",
        About::Reporter,
        "Memory is low at {}",
        "An edge then caches less, and a front door refuses large downloads.",
    ),
    warning(
        "site_rejected",
        About::Site,
        "Edges reject the configuration of {}",
        "Visitors get its last valid version, if it has one.",
    ),
    warning(
        "site_ignored",
        About::Site,
        "Edges ignore the file of {}",
        "Visitors get its version in the control plane, without the rules of the file.",
    ),
    warning(
        "config_conflict",
        About::Cluster,
        "The configuration has conflicting values",
        "Edges may not use the value that you wrote last.",
    ),
    warning(
        "encryption_key_refused",
        About::Reporter,
        "{Role} {} gets no new certificates",
        "HTTPS fails there for new sites, and once a certificate has expired.",
    ),
    warning(
        "certificate_rejected",
        About::Site,
        "Nodes cannot use the certificate of {}",
        "HTTPS may fail for its visitors.",
    ),
    warning(
        "certificate_not_renewed",
        About::Reporter,
        "A certificate at {} is no longer renewed",
        "HTTPS fails once it has expired.",
    ),
    warning(
        "certificate_order_failed",
        About::Site,
        "No certificate could be issued for {}",
        "HTTPS fails once it has no valid certificate.",
    ),
    warning(
        "certificate_incomplete",
        About::Site,
        "The certificate of {} lacks some hosts",
        "HTTPS fails for those hosts.",
    ),
    warning(
        "certificate_expiring",
        About::Reporter,
        "A certificate is expiring at {}",
        "HTTPS fails once it has expired.",
    ),
    warning(
        "node_certificate_expiring",
        About::Reporter,
        "The mTLS certificate of {} is expiring",
        "Other nodes reject it once it has expired.",
    ),
    warning(
        "reload_failed",
        About::Reporter,
        "A reload has failed at {}",
        "Visitors are served with the previous configuration.",
    ),
    warning(
        "restart_needed",
        About::Reporter,
        "A restart is needed at {}",
        "Some changed settings do not apply until then.",
    ),
    warning(
        "file_rejected",
        About::Reporter,
        "A changed file is invalid at {}",
        "Visitors are served with its previous content.",
    ),
    warning(
        "access_log_dropped",
        About::Reporter,
        "Access log lines are lost at {}",
        "Visitors are not affected.",
    ),
    warning(
        "traces_dropped",
        About::Reporter,
        "Traces are lost at {}",
        "Visitors are not affected.",
    ),
    warning(
        "replicas_differ",
        About::Reporter,
        "Settings of {} differ from other replicas",
        "Results may depend on which replica answers.",
    ),
    warning("problems_omitted", About::Cluster, "Further nodes have problems", UNKNOWN),
    warning("status_unknown", About::Reporter, "The status of {} is unknown", UNKNOWN),
];

/// The rank and the wording of `case`. A newer node may report a code that is not known here.
pub(super) fn find_wording(case: &str) -> (usize, Wording) {
    let found = WORDINGS.iter().copied().enumerate().find(|(_, wording)| wording.case == case);
    found.unwrap_or((WORDINGS.len(), warning("", About::Reporter, "A problem at {}", UNKNOWN)))
}

/// How an origin fails, as the end of a sentence about it.
pub(super) fn describe_failure(origin: Option<&OriginStatus>) -> &'static str {
    let failing = origin.filter(|origin| origin.failing_since.is_some());
    match failing.and_then(|origin| origin.last_error.as_ref()).map(|error| error.kind.as_str()) {
        _ if origin.is_some_and(|origin| origin.breaker.set == "open") => {
            "is blocked by an operator"
        }
        Some("connection_refused") => "refuses connections",
        Some("status") => "returns errors",
        Some("health_check") => "fails its health checks",
        Some("dns_error") => "has no DNS address",
        Some(kind) if kind.ends_with("timeout") => "times out",
        Some(kind) if kind.starts_with("tls") => "fails the TLS handshake",
        _ if origin.is_some_and(|origin| origin.last_error.is_some()) && failing.is_none() => {
            "has failed"
        }
        _ => "is failing",
    }
}
