//! Confirms that the edges use a site. Only an edge can check that the site's hosts are not taken
//! and that its origins are allowed.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use http::StatusCode;
use meridian_config::site_secrets::replace_secrets;
use meridian_config::stored_site::upgrade_site;
use meridian_config::units::SiteName;
use meridian_control_wire::edge_status::EdgeStatus;
use meridian_report::client::Client;
use meridian_report::client::error::ClientError;
use serde_json::Value;
use tokio::time::sleep;

use crate::commands::config::site::list_visible_edges;
use crate::error::{CommandError, error_chain};
use crate::output::print_notice;
use crate::target::Target;
use crate::target::tokens::ADMIN_TOKEN_VARIABLE;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Waits for the edges to apply a site.
pub(crate) struct Confirmation<'c> {
    site: &'c SiteName,
    edges: Vec<Edge>,
}

struct Edge {
    name: String,
    client: Client,
    /// The edge's rejection of an earlier version, so that it is not mistaken for a rejection of
    /// the new one.
    old_rejection: Option<String>,
}

/// The names of the sites at the first edge that responds.
pub(super) async fn list_site_names(target: &Target) -> Result<Vec<String>, CommandError> {
    for edge in list_visible_edges(target).await? {
        if let Ok(status) = target.edge_reader(&edge)?.get::<EdgeStatus>("/v1/status").await {
            return Ok(status.sites.into_iter().map(|site| site.name).collect());
        }
    }
    Ok(Vec::new())
}

async fn find_rejection(client: &Client, site: &SiteName) -> Result<Option<String>, CommandError> {
    let mut problems = client.get::<EdgeStatus>("/v1/status").await?.problems.into_iter();
    Ok(problems
        .find(|problem| problem.code == "site_rejected" && problem.subject == site.as_str())
        .map(|problem| problem.message))
}

fn skip_edge(name: &str, error: &CommandError) {
    let reason = match error {
        CommandError::Client(ClientError::Rejected {
            status: StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN,
            ..
        }) => format!(
            "it requires a token with the scope operate; with --control, set {ADMIN_TOKEN_VARIABLE}"
        ),
        error => error_chain(error),
    };
    print_notice(&format!("not waiting for {name}: {reason}"));
}

/// Prepares a site for a comparison. Edges show its secrets encrypted or as placeholders, and those
/// of 0.7.0 show old key names.
pub(super) fn normalize_site(site: Value) -> Value {
    let mut site = upgrade_site(site);
    let Ok(()) = replace_secrets::<Infallible>(&mut site, &mut |_, _| Ok(Some(String::new())));
    site
}

impl<'c> Confirmation<'c> {
    /// Records the current rejections of the edges; call before the site is written. Edges that
    /// cannot be queried are skipped, with a notice.
    pub(crate) async fn begin(target: &Target, site: &'c SiteName) -> Result<Self, CommandError> {
        let mut edges = Vec::new();
        for edge in list_visible_edges(target).await? {
            let name = edge.name.to_string();
            let client = target.edge_operator(&edge)?;
            match find_rejection(&client, site).await {
                Ok(old_rejection) => edges.push(Edge { name, client, old_rejection }),
                Err(error) => skip_edge(&name, &error),
            }
        }
        Ok(Self { site, edges })
    }

    /// Waits until each edge uses `value`, and returns their names.
    ///
    /// # Errors
    /// If an edge rejects the site, or has not applied it within `timeout`.
    pub(crate) async fn wait(
        self,
        value: &Value,
        timeout: Duration,
    ) -> Result<Vec<String>, CommandError> {
        let wanted = normalize_site(value.clone());
        let deadline = Instant::now() + timeout;
        let site = self.site;
        let mut done = Vec::new();
        for Edge { name, client, old_rejection } in self.edges {
            loop {
                match client.get(&format!("/v1/sites/{site}")).await.map(normalize_site) {
                    Ok(actual) if actual == wanted => break done.push(name),
                    Err(error) if !error.is_not_found() => {
                        break skip_edge(&name, &error.into());
                    }
                    Ok(_) | Err(_) => {}
                }
                let rejection = find_rejection(&client, site).await?;
                let timed_out = Instant::now() >= deadline;
                if let Some(reason) =
                    rejection.filter(|reason| timed_out || Some(reason) != old_rejection.as_ref())
                {
                    return Err(CommandError::Failed(format!(
                        "site {site} is saved, but {name} rejects it and keeps the previous configuration: {reason}"
                    )));
                } else if timed_out {
                    return Err(CommandError::Failed(format!(
                        "site {site} is saved, but {name} does not use it yet"
                    )));
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(done)
    }
}
