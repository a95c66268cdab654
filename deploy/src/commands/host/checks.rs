//! What `meridian host setup` verifies at the running nodes.

use std::path::Path;
use std::time::Duration;

use meridian_config::edge::Edge;
use meridian_config::edge::site_json::{site_from_json, without_defaults};
use meridian_config::file::read_text;
use meridian_config::load::parse_site;
use meridian_config::shared::Scope;
use meridian_control_node::sys;
use meridian_control_wire::edge_status::EdgeStatus;
use meridian_report::sites::SITE_PREFIX;
use meridian_support::error::{CommandError, error_chain};
use meridian_support::registers::fetch_value;
use meridian_support::retry::retry_call;
use meridian_support::target::{EdgeAddress, Target};
use serde_json::Value;
use tokio::time::sleep;

pub(super) const SITE: &str = "app";

/// Long enough for an edge to start with a large disk, and for a few elections.
const EDGE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Waits until the edge of this host has sites, or can receive them.
pub(super) async fn wait_for_edge(target: &Target, config: &Edge) -> Result<(), CommandError> {
    // The announced address may be one of a NAT.
    let admin = format!("https://127.0.0.1:{}", config.admin.port());
    let name = config.name.clone();
    let address = EdgeAddress { name, region: config.region.clone(), url: admin.clone(), admin };
    let deadline = sys::now() + EDGE_TIMEOUT;
    for edge in target.connect_edges(&[address], Scope::Read)? {
        loop {
            let fault = match edge.api.get::<EdgeStatus>("/v1/status").await {
                Ok(status) => find_fault(&status, config),
                Err(error) => Some(format!(
                    "its edge does not answer ({}): see `docker compose logs edge`",
                    error_chain(&error)
                )),
            };
            let Some(fault) = fault else { break };
            if sys::now() > deadline {
                return Err(CommandError::Failed(format!(
                    "this host cannot serve, because {fault}"
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

fn find_fault(status: &EdgeStatus, config: &Edge) -> Option<String> {
    let control = status.control.clone().unwrap_or_default();
    if let Some(reason) = control.refused {
        return Some(format!("the control plane refuses its edge: {reason}"));
    }
    if control.stream_open || !status.sites.is_empty() {
        return None;
    }
    let replicas = Vec::from_iter(config.peers.values().map(ToString::to_string));
    Some(format!(
        "its edge gets no answer from a replica at {}. A firewall must admit Docker's networks to \
         that port: `docker network inspect meridian-host_default` shows the subnet",
        replicas.join(" or ")
    ))
}

/// Fails if the site in `file` would replace an edited one, whose own file is missing.
pub(super) async fn check_default_site(target: &Target, file: &Path) -> Result<(), CommandError> {
    let key = format!("{SITE_PREFIX}{SITE}");
    let fetch = async || match fetch_value(&target.control, &key).await {
        Err(CommandError::Client(error)) => Err(error),
        outcome => Ok(outcome),
    };
    let Some((stored, _)) = retry_call(fetch).await?? else { return Ok(()) };
    let text = format!("name = \"{SITE}\"\n{}", read_text(file)?);
    if has_only_defaults(&stored, without_defaults(&parse_site(&text, file)?.site)) {
        return Ok(());
    }
    Err(CommandError::Failed(format!(
        "site {SITE} was edited, and the default site would replace it. Put config/site.toml back, \
         or write the output of `meridian site get {SITE}` on another host there"
    )))
}

/// Whether `stored` differs from `default` only in what the variables of `.env` can set.
fn has_only_defaults(stored: &Value, default: Value) -> bool {
    let remove_variables = |mut site: Value| {
        if let Some(keys) = site.as_object_mut() {
            keys.retain(|key, value| match key.as_str() {
                "origin" | "hosts" => value.as_array().is_some_and(|list| list.len() > 1),
                key => key != "preserve_host",
            });
        }
        site
    };
    let stored = site_from_json(SITE, stored).map(|site| remove_variables(without_defaults(&site)));
    stored.is_ok_and(|stored| stored == remove_variables(default))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_site_replaces_only_itself() {
        let read = |text: &str| {
            let text = format!("name = 'app'\nhttps = 'redirect'\n{text}");
            without_defaults(&parse_site(&text, Path::new("site.toml")).unwrap().site)
        };
        let default = "origin = 'http://10.0.0.1'\nhosts = ['a.example']\npreserve_host = true";
        let blocked = format!("{default}\n[[rule]]\nwhen.path = '/admin'\nrespond.status = 403");
        let rows = [
            ("origin = 'https://10.0.0.2'\nhosts = ['b.example']", true),
            ("origin = 'http://10.0.0.1'\nhosts = ['a.example', 'b.example']", false),
            (blocked.as_str(), false),
        ];
        for (stored, want) in rows {
            assert_eq!(has_only_defaults(&read(stored), read(default)), want, "{stored}");
        }
    }
}
