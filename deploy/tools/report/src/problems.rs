//! The problems that a check has found, worst first, with their start and their effect on visitors.
//!
//! - `wording` titles, effects and ranks · `losses` the effect of a lost node · `onsets` start
//!   times · `impact` figures
//!
//! # Invariants
//! - The console's banner and the first line of `meridian status` say the same.
//! - The check runs only for callers. Start times come from the polls that run anyway.

mod impact;
mod losses;
mod onsets;
mod wording;

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_control_node::sys;
use meridian_control_wire::edge_status::OriginStatus;
use meridian_control_wire::node_problem::{NodeProblem, STATUS_UNKNOWN};
use meridian_control_wire::series::SeriesRange;
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::Serialize;

use crate::cluster::{Cluster, DescribeCluster, Role};
use crate::edges::Edge;
use crate::memo::Memo;
use crate::poller::EdgeProbe;
use crate::problems::impact::{ProblemImpact, measure_impact};
use crate::problems::onsets::{Key, Onset, Onsets};
use crate::problems::wording::{
    About, EDGE_LOST, EDGE_NOT_REPLACED, NO_CHANGES, REPLICA_LOST, SITE_LOST, Wording,
    describe_failure, find_wording,
};
use crate::series::{EdgeResponse, SeriesSource, fetch_series};
use crate::status::nodes::{NodeStatus, Probe};
use crate::status::origin_health::{OriginHealth, OriginState};
use crate::status::problems::Problem;
use crate::status::visitors::{Reach, Visitors};
use crate::status::{Caller, Check, check_cluster};
use crate::view::{ClusterView, NodeState};
use crate::watch::ClusterWatcher;

/// How long a check is reused while the polls show no change.
const CHECK_TTL: Duration = Duration::from_secs(5);
const MAX_PROBLEMS: usize = 100;
/// Max sites for which figures are fetched, each from all edges.
const MAX_SITES: usize = 4;
const MAX_ORIGINS: usize = 100;
const NODE_DOWN: &str = "node_down";

/// What is wrong in the cluster.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ProblemList {
    /// One for each code and subject, worst first; at most 100.
    problems: Vec<ClusterProblem>,
    visitors: Visitors,
    /// The origins and shields, worst first; at most 100.
    origins: Vec<OriginHealth>,
    /// Some origin in use was not checked, so an empty list of problems proves less.
    has_unchecked_origin: bool,
}

#[derive(Debug, Serialize, JsonSchema)]
struct ClusterProblem {
    #[serde(flatten)]
    problem: NodeProblem,
    /// The nodes that have or report it.
    nodes: Vec<String>,
    /// `critical` or `warning`.
    severity: &'static str,
    title: String,
    /// What visitors notice, in full sentences.
    effect: String,
    /// The figures in `effect`; `null` without requests, and for most warnings.
    impact: Option<ProblemImpact>,
    /// Its start, in seconds since 1970.
    since: u64,
    /// Otherwise it was there when the console began to look, and may be older.
    since_exact: bool,
    affected: AffectedPart,
    /// The links that fail.
    links: Vec<FailingLink>,
    next: NextStep,
}

#[derive(Debug, Default, Serialize, JsonSchema)]
struct AffectedPart {
    /// `origin`, `edge`, `replica`, `front`, `site` or `cluster`.
    kind: &'static str,
    /// Empty for the cluster; the first one if there are several nodes.
    name: String,
    /// The nodes that have the problem themselves, without those that only report it.
    nodes: Vec<String>,
    /// The address of an origin.
    address: Option<String>,
    region: Option<String>,
    site: Option<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct FailingLink {
    from: String,
    /// A node, an origin, or `control` for the control plane.
    to: String,
}

/// The page of the console that shows more.
#[derive(Debug, Serialize, JsonSchema)]
struct NextStep {
    page: &'static str,
    label: &'static str,
}

/// Checks a cluster on demand, and remembers when its problems began.
pub struct ProblemSource {
    describe: DescribeCluster,
    results: Memo<Check>,
    polled: Mutex<Onsets>,
    /// For problems that only the check finds, such as those of front doors.
    checked: Mutex<Onsets>,
}

impl std::fmt::Debug for ProblemSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ProblemSource").finish_non_exhaustive()
    }
}

/// Nodes with the same problem share an entry, unless they are down or not ready.
fn build_key(node: &str, problem: &NodeProblem) -> Key {
    match problem.code.as_str() {
        NODE_DOWN | "not_ready" => (problem.code.clone(), node.to_owned()),
        _ => (problem.code.clone(), problem.subject.clone()),
    }
}

fn format_names(nodes: &[String]) -> String {
    match nodes {
        [first, _, _, ..] => format!("{first} and {} others", nodes.len() - 1),
        _ => nodes.join(" and "),
    }
}

impl ProblemSource {
    pub fn new(describe: DescribeCluster) -> Self {
        Self {
            describe,
            results: Memo::new(CHECK_TTL),
            polled: Mutex::default(),
            checked: Mutex::default(),
        }
    }

    /// Notes the signs of problems in the last poll. Call it every second.
    pub fn observe(&self, watcher: &ClusterWatcher, view: &ClusterView) {
        let snapshot = watcher.snapshot();
        let of_replicas = snapshot.replicas.values().flat_map(|replica| {
            replica.problems.iter().chain(replica.reported_problems.values().flatten())
        });
        let of_edges = snapshot.probed.values().filter_map(|probe| match probe {
            EdgeProbe::Status(status) => Some(&status.problems),
            EdgeProbe::Rejected | EdgeProbe::Unreachable => None,
        });
        let keys = of_replicas.chain(of_edges.flatten()).map(|problem| build_key("", problem));
        let down = view.nodes.iter().filter(|node| node.state == NodeState::Unreachable);
        let down = down.map(|node| (NODE_DOWN.to_owned(), node.name.clone()));
        let is_lost =
            snapshot.replicas.is_empty().then(|| ("control_plane_down".to_owned(), String::new()));
        self.polled
            .lock()
            .observe(keys.chain(down).chain(is_lost).collect(), sys::wall().as_secs());
    }

    async fn run_check(&self) -> Check {
        let Some(cluster) = (self.describe)() else {
            let problem = Problem::detected("the cluster", STATUS_UNKNOWN, "it is not known yet");
            return Check { problems: vec![problem], ..Check::default() };
        };
        let result = check_cluster(&cluster, Caller::Console).await;
        let keys = result.problems.iter().map(|it| build_key(&it.node, &it.problem));
        self.checked.lock().observe(keys.collect(), sys::wall().as_secs());
        result
    }

    fn find_onset(&self, key: &Key) -> Onset {
        let polled = self.polled.lock();
        // Replicas notice a dead edge only after their heartbeat timeout.
        let of_node =
            polled.find(&(NODE_DOWN.to_owned(), key.1.clone())).filter(|_| key.0 == "edge_down");
        let onset = of_node.or(polled.find(key)).or_else(|| self.checked.lock().find(key));
        onset.unwrap_or(Onset { since: sys::wall().as_secs(), is_exact: false })
    }

    /// `cluster` has the edges whose figures count.
    pub async fn fetch(&self, cluster: &Cluster, series: &SeriesSource) -> ProblemList {
        let generation = self.polled.lock().generation;
        let result = self.results.get(&generation.to_string(), self.run_check()).await;
        let mut problems = result.rank_problems(|key| self.find_onset(key));
        let mut responses = BTreeMap::new();
        for problem in &mut problems {
            if !problem.has_figures() {
                continue;
            }
            let site = problem.affected.site.clone();
            if !responses.contains_key(&site) && (site.is_none() || responses.len() < MAX_SITES) {
                let fetched =
                    series.fetch(cluster, SeriesRange::FiveMinutes, site.as_deref()).await;
                responses.insert(site.clone(), fetched);
            }
            if let Some(responses) = responses.get(&site) {
                problem.add_impact(responses, &result.visitors);
            }
        }
        ProblemList {
            problems,
            visitors: result.visitors.clone(),
            origins: result.origins.iter().take(MAX_ORIGINS).cloned().collect(),
            has_unchecked_origin: result.has_unchecked_origin(),
        }
    }
}

/// What visitors get, and the worst problem, in the words of the banner. `None` without a problem.
/// The figures are those of `edges`.
pub async fn summarize_problems(check: &Check, edges: &[Edge]) -> Option<String> {
    let onset = Onset { since: sys::wall().as_secs(), is_exact: false };
    let mut worst = check.rank_problems(|_| onset).into_iter().next()?;
    let summary = format!("{}. {}", worst.title, worst.effect);
    // Show no shares if no visitor reaches the site: they would include requests from before the
    // failure.
    if check.visitors.reach == Reach::None {
        return Some(match check.visitors.failed {
            0 => summary,
            count => {
                format!("{summary}\nRequests that failed at front doors in the last 30 s: {count}.")
            }
        });
    }
    if !worst.since_exact {
        worst.since = 0;
    }
    worst.add_impact(&fetch_series(edges, "/v1/series").await, &check.visitors);
    // Good figures may be older than a problem whose start is not known.
    let is_telling = |impact: &&ProblemImpact| worst.since_exact || impact.has_losses();
    match worst.impact.as_ref().filter(|_| worst.has_figures()).filter(is_telling) {
        Some(impact) => Some(format!("{}\n{}.", impact.format_shares(), worst.title)),
        None => Some(summary),
    }
}

impl Check {
    /// One entry for each code and subject, worst first, without figures.
    fn rank_problems(&self, find_onset: impl Fn(&Key) -> Onset) -> Vec<ClusterProblem> {
        let mut groups = BTreeMap::<Key, (&NodeProblem, Vec<String>)>::new();
        for Problem { node, problem } in &self.problems {
            let group = groups.entry(build_key(node, problem)).or_insert((problem, Vec::new()));
            group.1.push(node.clone());
        }
        let mut ranked = Vec::new();
        for (key, (problem, reporters)) in groups {
            ranked.push(self.describe(problem, reporters, find_onset(&key)));
        }
        // What keeps visitors from the site comes before its causes in the control plane.
        ranked.sort_by_key(|(rank, problem)| {
            let is_lost_host =
                problem.effect == EDGE_NOT_REPLACED && problem.severity == "critical";
            (problem.effect != SITE_LOST, !is_lost_host, *rank)
        });
        ranked.into_iter().take(MAX_PROBLEMS).map(|(_, problem)| problem).collect()
    }

    fn find_node(&self, name: &str) -> Option<&NodeStatus> {
        self.nodes.iter().find(|node| node.name == name)
    }

    /// The view of the edge at which the origin has failed for longest.
    fn find_origin(&self, name: &str) -> Option<&OriginStatus> {
        let views =
            self.nodes.iter().flat_map(|node| &node.upstreams).filter(|origin| origin.name == name);
        views.min_by_key(|origin| origin.failing_since.unwrap_or(u64::MAX))
    }

    fn find_health(&self, origin: &str) -> Option<&OriginHealth> {
        self.origins.iter().find(|health| health.name == origin)
    }

    fn choose_wording(&self, problem: &NodeProblem, reporter: &str) -> (usize, Wording) {
        let has_role = |name, role| self.find_node(name).is_some_and(|node| node.role == role);
        let origin_state = self.find_health(&problem.subject).map(|health| health.state);
        let probe = self.find_node(&problem.subject).map(|node| node.probe);
        let is_running = probe == Some(Probe::Ready);
        let is_served = matches!(self.visitors.reach, Reach::All | Reach::Some);
        find_wording(match problem.code.as_str() {
            "origin_unhealthy" | "breaker_open"
                if origin_state == Some(OriginState::PartlyReachable) =>
            {
                "origin_cut"
            }
            "edge_down" if is_running && is_served => "edge_cut",
            // Report the edge as down here, because replicas without a majority cannot mark it.
            "edge_unreachable" if probe == Some(Probe::Failed) && !self.has_quorum() => "edge_down",
            NODE_DOWN if has_role(reporter, Role::Origin) => "origin_down",
            "breaker_open" if self.find_origin(&problem.subject).is_some_and(|it| it.shield) => {
                "shield_breaker_open"
            }
            "no_quorum" if self.has_quorum() => "replica_isolated",
            code => code,
        })
    }

    fn find_affected(&self, about: About, problem: &NodeProblem, nodes: &[String]) -> AffectedPart {
        let reporter = nodes.first().map_or("", String::as_str);
        let subject = problem.subject.as_str();
        let name = match about {
            About::Site if !subject.is_empty() => {
                let site = Some(subject.to_owned());
                return AffectedPart {
                    kind: "site",
                    name: subject.to_owned(),
                    site,
                    ..AffectedPart::default()
                };
            }
            About::Site | About::Cluster => {
                return AffectedPart { kind: "cluster", ..AffectedPart::default() };
            }
            About::Reporter | About::Cut | About::OriginLink => reporter,
            About::Peer | About::Origin => subject,
        };
        let node = self.find_node(name);
        let kind = match node.map(|node| node.role) {
            _ if about == About::Origin => "origin",
            Some(Role::Control) => "replica",
            Some(role) => role.as_str(),
            None if problem.code.starts_with("replica") => "replica",
            None if about == About::Peer => "edge",
            None => "front", // the check has all other nodes
        };
        // Under `up`, edges know only the address of the proxy that simulates their link.
        let address = node
            .and_then(|node| Some(node.url.split_once("://")?.1.trim_end_matches('/').to_owned()))
            .or_else(|| Some(self.find_origin(name)?.address.clone()));
        AffectedPart {
            kind,
            name: name.to_owned(),
            nodes: match about {
                About::Peer | About::Origin => vec![name.to_owned()],
                _ => nodes.to_vec(),
            },
            address: address.filter(|address| kind == "origin" && !address.is_empty()),
            region: node.and_then(|node| node.region.clone()),
            site: name
                .split_once('/')
                .filter(|_| kind == "origin")
                .map(|(site, _)| site.to_owned()),
        }
    }

    /// Whether the problem is a reason why no visitor reaches the site.
    fn blocks_site(&self, code: &str, kind: &str) -> bool {
        let is_on_the_way = match code {
            "no_edge" | "no_front_door" => true,
            NODE_DOWN | "not_ready" | "edge_down" | "edge_unreachable" => {
                matches!(kind, "edge" | "front")
            }
            _ => false,
        };
        is_on_the_way && self.visitors.reach == Reach::None
    }

    /// The entry for a problem, without figures, and its rank.
    fn describe(
        &self,
        problem: &NodeProblem,
        nodes: Vec<String>,
        onset: Onset,
    ) -> (usize, ClusterProblem) {
        let reporter = nodes.first().map_or("", String::as_str);
        let (rank, wording) = self.choose_wording(problem, reporter);
        let affected = self.find_affected(wording.about, problem, &nodes);
        let origin = match wording.about {
            About::OriginLink => self.find_origin(&problem.subject),
            _ => self.find_origin(&affected.name).filter(|_| affected.kind == "origin"),
        };
        let failing_since =
            origin.and_then(|origin| origin.failing_since).filter(|since| *since <= onset.since);
        let name = match wording.about {
            About::Reporter | About::Cut | About::OriginLink => format_names(&nodes),
            _ if affected.name.is_empty() => "several sites".to_owned(),
            _ => affected.address.as_ref().unwrap_or(&affected.name).clone(),
        };
        let (role, page, label) = match affected.kind {
            "origin" => ("Origin", "origins", "Check the origin"),
            _ if wording.about == About::OriginLink => {
                (if nodes.len() == 1 { "Edge" } else { "Edges" }, "origins", "Check the links")
            }
            "edge" => ("Edge", "edges", "Check the edges"),
            "front" => ("Front door", "edges", "Check the nodes"),
            _ if wording.case == "no_edge" => ("", "edges", "Check the edges"),
            _ if wording.case == "no_front_door" => ("", "edges", "Check the nodes"),
            _ if wording.case == "serving_stale" => ("", "origins", "Check the origin"),
            _ if wording.case == "server_errors" => ("", "traffic", "See the errors"),
            "site" => ("", "sites", "Open the site"),
            _ => ("Replica", "control", "Check the control plane"),
        };
        let target = match wording.about {
            About::Cut => Some("control"),
            About::Peer if problem.code == "edge_down" || wording.effect == EDGE_LOST => None,
            About::Peer | About::Origin | About::OriginLink => Some(problem.subject.as_str()),
            _ => None,
        };
        let links = nodes
            .iter()
            .filter_map(|from| Some(FailingLink { from: from.clone(), to: target?.to_owned() }));
        let blocks_site = self.blocks_site(&problem.code, affected.kind);
        let effect = match wording.effect {
            _ if blocks_site => SITE_LOST.to_owned(),
            NO_CHANGES => self.describe_refusals(),
            "" | EDGE_LOST | REPLICA_LOST => self.describe_loss(affected.kind),
            effect => effect.to_owned(),
        };
        // Other edges may just not have noticed yet, so the title only says where it was seen.
        let is_partial =
            self.find_health(&problem.subject).is_some_and(|it| nodes.len() < it.edges);
        let edges =
            if is_partial { format!(" at {}", format_names(&nodes)) } else { String::new() };
        let title =
            wording.title.replace("{Role}", role).replace("{failure}", describe_failure(origin));
        let title = title.replace("{edges}", &edges);
        let described = ClusterProblem {
            problem: problem.clone(),
            severity: if wording.is_critical || blocks_site { "critical" } else { "warning" },
            title: title.replace("{}", &name),
            effect,
            impact: None,
            since: failing_since.unwrap_or(onset.since),
            since_exact: onset.is_exact || failing_since.is_some(),
            links: links.collect(),
            next: NextStep { page, label },
            affected,
            nodes,
        };
        (rank, described)
    }
}

impl ClusterProblem {
    fn has_figures(&self) -> bool {
        // Nothing counts the requests for a front door that is down.
        let is_lost = self.affected.kind == "front" || self.problem.code == "no_front_door";
        (self.severity == "critical" && !is_lost)
            || ["serving_stale", "disk_off"].contains(&self.problem.code.as_str())
    }

    /// Adds the figures of all edges and front doors, or of the edges that have the problem themselves.
    fn add_impact(&mut self, responses: &[EdgeResponse], visitors: &Visitors) {
        let answered =
            || responses.iter().filter_map(|it| Some((&it.edge, it.series.as_ref().ok()?)));
        let is_edge = self.affected.kind == "edge";
        let is_local = is_edge && visitors.reach != Reach::None;
        let count = answered().filter(|(edge, _)| is_local && self.nodes.contains(edge)).count();
        let series = answered().filter(|(edge, _)| count == 0 || self.nodes.contains(edge));
        let series = Vec::from_iter(series.map(|(_, series)| series));
        // Front doors do not know the site of a request, or the edge that it was meant for.
        let failures = (count == 0 && self.affected.site.is_none()).then_some(&visitors.failures);
        let impact = measure_impact(&series, failures, self.since, sys::wall().as_secs());
        if impact.requests == 0 {
            return;
        }
        // Edges report errors for longer than these figures reach back.
        if self.problem.code == "server_errors" && !impact.has_losses() {
            self.title = self.title.replace(" get 5xx errors", " got 5xx errors a moment ago");
            self.severity = "warning";
        }
        let figures = impact.format_shares();
        let total = responses.len();
        let figures = match count {
            1.. if count < total => format!("At {count} of {total} edges, {figures}"),
            0 if is_local && series.len() < total => format!("At the other edges, {figures}"),
            _ => figures,
        };
        let replaces_effect =
            self.affected.kind == "origin" || self.problem.code == "server_errors";
        self.effect = if replaces_effect { figures } else { format!("{} {figures}", self.effect) };
        self.impact = Some(impact);
    }
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::series::{EdgeSeries, ResponseKind, SeriesStep};

    use super::*;

    #[test]
    fn errors_that_have_ended_are_in_the_past() {
        let problems = vec![Problem::detected("fra-1", "server_errors", "")];
        let check = Check { problems, ..Check::default() };
        for (kind, title, severity) in [
            (ResponseKind::Error, "get 5xx errors", "critical"),
            (ResponseKind::Hit, "got 5xx errors a moment ago", "warning"),
        ] {
            let steps =
                vec![SeriesStep { at: 95, results: [(kind, 9)].into(), ..SeriesStep::default() }];
            let series = Ok(EdgeSeries { until: 100, steps, ..EdgeSeries::default() });
            let response =
                EdgeResponse { edge: "fra-1".to_owned(), region: "fra".to_owned(), series };
            let mut problem = check.rank_problems(|_| Onset { since: 0, is_exact: true }).remove(0);
            problem.add_impact(&[response], &check.visitors);
            assert!(problem.title.ends_with(title) && problem.severity == severity, "{problem:?}");
        }
    }
}
