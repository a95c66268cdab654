//! Finds the edges that a report is about, and prints which of them have failed.

use meridian_config::shared::Scope;
use meridian_report::edges::{Edge, Parameters, Unreachable};
use meridian_report::traffic::{self, Report};

use crate::args::{SingleEdgeArgs, TargetArgs};
use crate::discovery::Search;
use crate::error::CommandError;
use crate::output::print_notice;
use crate::report_text::escape_text;
use crate::target::Target;
use crate::target::single_edge::SingleEdge;

/// The single edge that the arguments select, or else all edges of the cluster. Only for commands
/// that change nothing.
pub async fn find_edges(
    single: &SingleEdgeArgs,
    args: &TargetArgs,
) -> Result<Vec<Edge>, CommandError> {
    Ok(find_deployment(single, args, Search::Machine).await?.edges)
}

/// A cluster or a single edge, with clients that may operate the edges.
#[derive(Debug)]
pub struct Deployment {
    pub edges: Vec<Edge>,
    /// `None` for a single edge.
    pub target: Option<Target>,
}

/// Finds the cluster or single edge that the arguments select.
pub async fn find_deployment(
    single: &SingleEdgeArgs,
    args: &TargetArgs,
    search: Search,
) -> Result<Deployment, CommandError> {
    if let Some(edge) = SingleEdge::find(single.edge.as_deref(), args).await? {
        let edges = vec![connect_single(&edge, Scope::Operate).await?];
        return Ok(Deployment { edges, target: None });
    }
    let target = Target::search(args, search)?;
    let edges = target.connect_edges(&target.edges_in(None).await?, Scope::Operate)?;
    Ok(Deployment { edges, target: Some(target) })
}

/// An edge that is known only by its address uses that as its name and region.
pub async fn connect_single(edge: &SingleEdge, scope: Scope) -> Result<Edge, CommandError> {
    let config = edge.config.as_ref();
    Ok(Edge {
        name: config.map_or_else(|| edge.admin.clone(), |config| config.name.to_string()),
        region: config.map_or_else(|| edge.admin.clone(), |config| config.region.to_string()),
        api: edge.connect(scope).await?,
    })
}

/// Prints a warning for each edge that is missing from a result.
pub fn warn_of_edges(edges: &[Unreachable]) {
    for Unreachable { edge, error } in edges {
        let lines: Vec<String> = error.lines().map(escape_text).collect();
        print_notice(&format!("warning: {}: {}", escape_text(edge), lines.join("\n")));
    }
}

/// Prints each edge's error, and returns the error for when no edge has responded.
pub fn no_response_error(edges: &[Unreachable]) -> CommandError {
    warn_of_edges(edges);
    CommandError::Failed("no edge responded".to_owned())
}

/// The traffic of `site` or of all sites, with `rows` rows in each top list. Fails if no edge
/// responds, or if none has the site. Top lists begin at the start of an edge; a report without
/// them begins at the last change of the site.
pub async fn fetch_report(
    edges: &[Edge],
    site: Option<&str>,
    rows: usize,
) -> Result<Report, CommandError> {
    let report = query_edges(edges, site, rows).await;
    if report.edges > 0 {
        return Ok(report);
    }
    // Edges respond with 404 for a site that they do not have.
    if let Some(site) = site {
        let all = query_edges(edges, None, 0).await;
        if all.edges > 0 && !all.sites.contains_key(site) {
            warn_of_edges(&all.unreachable);
            let sites: Vec<String> = all.sites.keys().map(|name| escape_text(name)).collect();
            let text = format!("there is no site {site}; the sites are: {}", sites.join(", "));
            return Err(CommandError::Failed(text));
        }
    }
    Err(no_response_error(&report.unreachable))
}

async fn query_edges(edges: &[Edge], site: Option<&str>, rows: usize) -> Report {
    let mut parameters = Parameters::from([("minutes", "0".to_owned())]);
    parameters.extend(site.map(|site| ("site", site.to_owned())));
    parameters.extend((rows == 0).then(|| ("since", "change".to_owned())));
    traffic::fetch_report(edges, &parameters, rows).await
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::traffic::{EdgeTraffic, TopList, TopRow};
    use meridian_report::client::Client;
    use serde_json::json;

    use super::*;
    use crate::scripted::{Reaction, Scripted, ok};

    #[tokio::test]
    async fn top_lists_are_cut_only_after_they_are_merged() {
        let mut listeners = Vec::new();
        for own in ["a", "b"] {
            let rows = [(own, 5), ("shared", 4)].map(|(name, value)| TopRow {
                name: name.to_owned(),
                value,
                error: 0,
            });
            let top = [(TopList::Misses, rows.into())].into();
            listeners.push(
                Scripted::start([ok(json!(EdgeTraffic { top, ..Default::default() }))]).await,
            );
        }
        let edges = Vec::from_iter(listeners.iter().map(|listener| Edge {
            name: listener.url().to_string(),
            region: "fra".to_owned(),
            api: Client::for_edge(listener.url(), None).unwrap(),
        }));
        let report = fetch_report(&edges, None, 1).await.unwrap();
        let first = TopRow { name: "shared".to_owned(), value: 8, error: 0 };
        assert_eq!(report.top[&TopList::Misses], [first]);
        assert!(listeners[0].requests()[0].contains("top=1024"), "{:?}", listeners[0].requests());
    }

    #[tokio::test]
    async fn names_failed_edges_and_unknown_sites() {
        let traffic = EdgeTraffic { sites: [("shop".to_owned(), 0)].into(), ..Default::default() };
        let no_site = Reaction::Answer(404, "", json!({"detail": "this edge has no site blog"}));
        let working = Scripted::start([ok(json!(traffic)), no_site, ok(json!(traffic))]).await;
        let failing =
            Scripted::start([Reaction::Answer(404, "", json!({"title": "Not Found"}))]).await;
        let edges = [("failing", &failing), ("working", &working)].map(|(name, listener)| Edge {
            name: name.to_owned(),
            region: "fra".to_owned(),
            api: Client::for_edge(listener.url(), None).unwrap(),
        });
        let report = fetch_report(&edges, Some("shop"), 0).await.unwrap();
        assert_eq!((report.edges, report.unreachable[0].edge.as_str()), (1, "failing"));
        let unknown = fetch_report(&edges, Some("blog"), 0).await.unwrap_err();
        assert_eq!(unknown.to_string(), "there is no site blog; the sites are: shop");
        let silent = fetch_report(&edges[..1], None, 0).await.unwrap_err();
        assert_eq!(silent.to_string(), "no edge responded");
    }
}
