//! Confirms that the edges use a site. Only an edge can check that the site's hosts are not taken
//! and that its origins are allowed.

use std::time::{Duration, Instant};

use http::StatusCode;
use meridian_config::units::SiteName;
use meridian_report::client::Client;
use meridian_report::client::error::ClientError;
use meridian_report::sites::{find_rejection, is_in_use};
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

fn skip_edge(name: &str, error: &ClientError) {
    let reason = match error.status() {
        Some(StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => format!(
            "it requires a token with the scope operate; with --control, set {ADMIN_TOKEN_VARIABLE}"
        ),
        _ => error_chain(error),
    };
    print_notice(&format!("not waiting for {name}: {reason}"));
}

impl<'c> Confirmation<'c> {
    /// Records the current rejections of the edges; call before the site is written. Edges that
    /// cannot be queried are skipped, with a notice.
    pub(crate) async fn begin(target: &Target, site: &'c SiteName) -> Result<Self, CommandError> {
        let mut edges = Vec::new();
        for edge in list_visible_edges(target).await? {
            let name = edge.name.to_string();
            let client = target.edge_operator(&edge)?;
            match find_rejection(&client, site.as_str()).await {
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
        let deadline = Instant::now() + timeout;
        let site = self.site;
        let mut done = Vec::new();
        for Edge { name, client, old_rejection } in self.edges {
            loop {
                match is_in_use(&client, site.as_str(), value).await {
                    Ok(true) => break done.push(name),
                    Ok(false) => {}
                    Err(error) => break skip_edge(&name, &error),
                }
                let rejection = find_rejection(&client, site.as_str()).await?;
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
