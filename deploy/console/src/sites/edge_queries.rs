//! Queries edges about a site: whether their files define it, whether they use it, and its trial.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode};
use meridian_config::stored_site::upgrade_site;
use meridian_config::units::SiteName;
use meridian_control_node::problem::{Code, Problem};
use meridian_control_wire::site_change::SiteInFile;
use meridian_control_wire::trial::TrialReport;
use meridian_report::sites::secrets::remove_secrets;
use meridian_report::traffic::Unreachable;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use crate::edge_admin::{EdgeAdmin, Responses, call_edges};
use crate::edge_traffic::parse_query;
use crate::nodes::Nodes;

const TIMEOUT: Duration = Duration::from_secs(2);

/// Max sites from edge files whose details, such as hosts, are fetched for the list. Each takes a
/// request.
const MAX_DETAILS: usize = 20;

/// Whether an edge uses the current version of a site.
#[derive(Serialize, JsonSchema)]
#[serde(tag = "state", content = "detail", rename_all = "snake_case")]
#[schemars(rename = "EdgeUse")]
pub(super) enum EdgeSiteState {
    /// It does, as far as that is visible without the secrets.
    Current,
    /// It has another version, or none.
    Different,
    /// It has rejected the site, and keeps its last good version.
    Rejected(String),
    /// It did not answer.
    Unknown(String),
}

/// A trial at all edges.
#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct Trial {
    /// By edge.
    reports: BTreeMap<String, TrialReport>,
    /// The edges that do not run it.
    unreachable: Vec<Unreachable>,
}

/// The sites of all edges whose names pass `filter`. A value is `null` if only the name is known.
pub(super) async fn list_sites(
    nodes: &Nodes,
    filter: impl Fn(&str) -> bool,
) -> BTreeMap<String, Value> {
    let mut sites = BTreeMap::new();
    for (name, (_, edge)) in locate_sites(nodes).await.into_iter().filter(|(name, _)| filter(name))
    {
        let has_details = sites.len() < MAX_DETAILS && sites.values().all(Value::is_object);
        let site =
            if has_details { edge.get(&format!("/v1/sites/{name}")).await.ok() } else { None };
        sites.insert(name, site.unwrap_or_default());
    }
    sites
}

/// A site that only edges have.
pub(super) struct EdgeSite {
    pub(super) edge: String,
    /// With its secrets, which are needed to move it to the control plane.
    pub(super) site: Value,
    /// `None` if the edge has yet to apply a removal or the end of a rollout.
    pub(super) in_file: Option<SiteInFile>,
}

pub(super) async fn find_site(nodes: &Nodes, name: &SiteName) -> Result<Option<EdgeSite>, Problem> {
    let Some((edge, admin)) = locate_sites(nodes).await.remove(name.as_str()) else {
        return Ok(None);
    };
    let unreachable = |error: String| {
        Problem::new(Code::Unreachable, format!("cannot read site {name} from {edge}: {error}"))
    };
    let site = admin.get(&format!("/v1/sites/{name}?secrets=stored")).await.map_err(unreachable)?;
    let in_file = match admin.get(&format!("/v1/sites/{name}/file")).await {
        Ok(in_file) => Some(in_file),
        Err(error) if error.starts_with(StatusCode::NOT_FOUND.as_str()) => None,
        Err(error) => return Err(unreachable(error)),
    };
    Ok(Some(EdgeSite { edge, site, in_file }))
}

/// For each site, the first edge that has it, with the name of that edge.
async fn locate_sites(nodes: &Nodes) -> BTreeMap<String, (String, EdgeAdmin)> {
    let responses =
        call_edges(
            nodes,
            TIMEOUT,
            |_, edge| async move { Ok((edge.get_status().await?.sites, edge)) },
        );
    let mut found = BTreeMap::new();
    for (name, result) in responses.await.into_iter().rev() {
        let Ok((sites, edge)) = result else { continue };
        found.extend(sites.into_iter().map(|site| (site.name, (name.clone(), edge.clone()))));
    }
    found
}

pub(super) async fn compare_site(
    nodes: &Nodes,
    name: &SiteName,
    site: Value,
) -> BTreeMap<String, EdgeSiteState> {
    let expected = Arc::new(remove_secrets(upgrade_site(site)));
    let responses = call_edges(nodes, TIMEOUT, |_, edge| {
        let name = name.to_string();
        let expected = Arc::clone(&expected);
        async move {
            let status = edge.get_status().await?;
            let mut problems = status.problems.into_iter();
            if let Some(problem) =
                problems.find(|problem| problem.code == "site_rejected" && problem.subject == name)
            {
                return Ok(EdgeSiteState::Rejected(problem.message));
            }
            let is_current = status.sites.iter().any(|site| site.name == name)
                && remove_secrets(upgrade_site(edge.get(&format!("/v1/sites/{name}")).await?))
                    == *expected;
            Ok(if is_current { EdgeSiteState::Current } else { EdgeSiteState::Different })
        }
    });
    responses
        .await
        .into_iter()
        .map(|(edge, result)| (edge, result.unwrap_or_else(EdgeSiteState::Unknown)))
        .collect()
}

pub(super) async fn start_trial(nodes: &Nodes, name: &SiteName, request: Value) -> Trial {
    let responses = call_edges(nodes, TIMEOUT, |_, edge| {
        let head = Request::put(format!("/v1/trials/{name}"));
        let body = request.to_string();
        async move { edge.call(head, body.into()).await }
    });
    collect_reports(responses.await)
}

/// Reads the trial with the `id` in `query`, and stops it if `stops` is set. Another caller's trial
/// is left alone.
pub(crate) async fn poll_trial(
    nodes: &Nodes,
    name: SiteName,
    query: &str,
    stops: bool,
) -> Result<Trial, Problem> {
    let id = parse_query(query, &["id"])?.remove("id").unwrap_or_default();
    let responses = call_edges(nodes, TIMEOUT, |_, edge| {
        let path = format!("/v1/trials/{name}");
        let id = id.clone();
        async move {
            match edge.get::<TrialReport>(&path).await? {
                report if report.id != id => Err("it runs another trial of this site".to_owned()),
                _ if stops => edge.call(Request::delete(path), Bytes::new()).await,
                report => Ok(report),
            }
        }
    });
    Ok(collect_reports(responses.await))
}

fn collect_reports(responses: Responses<TrialReport>) -> Trial {
    let mut trial = Trial::default();
    for (edge, result) in responses {
        match result {
            Ok(report) => trial.reports.extend([(edge, report)]),
            Err(error) => trial.unreachable.push(Unreachable { edge, error }),
        }
    }
    trial
}
