//! Refuses to write a site that lives in a file, and moves the site of `up` to the control plane.

use std::time::Duration;

use http::StatusCode;
use meridian_config::edge::site_json::site_from_json;
use meridian_config::shared::Scope;
use meridian_config::units::SiteName;
use meridian_report::client::encode_query;
use meridian_report::edges::{Edge, call_edges};
use meridian_report::sites::SITE_PREFIX;
use meridian_report::sites::home::{SiteHome, find_stored_home, find_unstored_home, read_home};
use meridian_report::sites::secrets::Secrets;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::cluster::Cluster;
use crate::error::CommandError;
use crate::output::print_notice;
use crate::target::Target;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Waits for a majority of the replicas, which stores the site, and for one edge, which checks it.
/// Any other node may be damaged. After `limit`, the next steps report what is missing.
pub async fn wait_for_nodes(target: &Target, site: &SiteName, limit: Duration) {
    let wait = async {
        if !is_starting(target, site).await {
            return;
        }
        print_notice("waiting for the replicas and an edge");
        while is_starting(target, site).await {
            sleep(POLL_INTERVAL).await;
        }
    };
    drop(timeout(limit, wait).await);
}

/// False also after an error that waiting cannot end, such as a wrong token.
async fn is_starting(target: &Target, site: &SiteName) -> bool {
    if let Err(error) = read_home(&target.control, site.as_str()).await {
        return error.is_retryable();
    }
    let edges = match target.edges().await {
        Ok(edges) => target.connect_edges(&edges, Scope::Read),
        Err(CommandError::Client(error)) => Err(error),
        Err(_) => return false,
    };
    let edges = match edges {
        Ok(edges) => edges,
        Err(error) => return error.is_retryable(),
    };
    let probes = call_edges(&edges, |edge| timeout(PROBE_TIMEOUT, edge.api.probe("/readyz"))).await;
    !probes.iter().any(|(_, probe)| matches!(probe, Ok(Ok((StatusCode::OK, _)))))
}

/// The edges, with clients that may read their files. None if this token cannot list them.
pub async fn connect_edges(target: &Target) -> Vec<Edge> {
    let edges = target.edges().await.unwrap_or_default();
    target.connect_edges(&edges, Scope::Operate).unwrap_or_default()
}

/// Permission to write a register.
#[derive(Debug)]
pub struct Home<'h> {
    target: &'h Target,
    key: String,
    /// The site of `up`, if the control plane does not have it yet.
    initial: Option<Value>,
}

impl<'h> Home<'h> {
    /// # Errors
    /// If `key` is a site that lives in a file.
    pub async fn check(target: &'h Target, key: &str) -> Result<Self, CommandError> {
        let mut home = Self { target, key: key.to_owned(), initial: None };
        let Some(name) = key.strip_prefix(SITE_PREFIX) else { return Ok(home) };
        let found = match target.control.get::<Value>(&home.format_path()).await {
            Ok(_) => find_stored_home(&target.control, name).await?,
            Err(error) if error.is_not_found() => {
                let file_of_up = target.cluster.as_ref().and_then(Cluster::site_file);
                find_unstored_home(&connect_edges(target).await, name, file_of_up).await
            }
            Err(error) => return Err(error.into()),
        };
        match found {
            SiteHome::Control { initial } => home.initial = initial,
            SiteHome::File { refusal } => return Err(CommandError::Failed(refusal)),
        }
        Ok(home)
    }

    /// Stores the first version of the site, if the write of `next` is its first change. Returns the
    /// entity tag of that version.
    pub async fn store_initial(&self, next: &Value) -> Result<Option<String>, CommandError> {
        // A write that the control plane will reject must not move the site.
        let name = self.key.trim_start_matches(SITE_PREFIX);
        let Some(initial) = self.initial.as_ref().filter(|_| is_valid_site(name, next)) else {
            return Ok(None);
        };
        let body = json!({ "value": initial });
        let (_, etag) = self.target.control.put_if(&self.format_path(), &body, None).await?;
        Ok(etag)
    }

    fn format_path(&self) -> String {
        format!("/v1/config/{}", encode_query(&self.key))
    }
}

/// Whether the control plane would accept `site`, as far as that is visible without its secrets.
pub(crate) fn is_valid_site(name: &str, site: &Value) -> bool {
    let mut site = site.clone();
    Secrets::extract_encrypted(&mut site);
    site_from_json(name, &site).is_ok()
}
