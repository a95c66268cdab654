//! A site has one home: the file that `site put --home` has named, or else the control plane if that
//! has it, or else a file of the edges. Commands change only sites of the control plane, and new ones.
//!
//! # Invariants
//! - A site enters the control plane as edges run it, so that its first change can be rolled back.

use std::time::Duration;

use meridian_config::edge::site_json::site_from_json;
use meridian_control_wire::site_change::{HOME_PREFIX, SiteInFile, format_refusal};
use meridian_report::client::encode_query;
use meridian_report::sites::secrets::Secrets;
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::commands::config::site::SITE_PREFIX;
use crate::commands::traffic::edges::run_calls;
use crate::error::CommandError;
use crate::target::Target;

const EDGE_TIMEOUT: Duration = Duration::from_secs(2);

/// The site `name` in the files of each edge that has it. Edges that do not respond, or that this
/// token cannot query, report a second home as `site_ignored`.
pub(super) async fn list_file_sites(target: &Target, name: &str) -> Vec<(String, SiteInFile)> {
    let mut calls = Vec::new();
    for edge in target.edges().await.unwrap_or_default() {
        let Ok(client) = target.edge_operator(&edge) else { continue };
        let client = client.with_timeout(EDGE_TIMEOUT);
        let path = format!("/v1/sites/{}/file", encode_query(name));
        calls.push(async move { Some((edge.name.to_string(), client.get(&path).await.ok()?)) });
    }
    run_calls(calls.into_iter()).await.into_iter().flatten().collect()
}

/// The register [`HOME_PREFIX`] of a site, if it has one that this token can read.
pub(super) async fn read_home(target: &Target, name: &str) -> Option<Value> {
    let path = format!("/v1/config/{}", encode_query(&format!("{HOME_PREFIX}{name}")));
    Some(target.control.get::<Value>(&path).await.ok()?.get_mut("value")?.take())
}

/// Permission to write a register.
#[derive(Debug)]
pub(crate) struct Home<'h> {
    target: &'h Target,
    key: String,
    /// The site of `up`, if the control plane does not have it yet.
    initial: Option<Value>,
}

impl<'h> Home<'h> {
    /// # Errors
    /// If `key` is a site that lives in a file.
    pub(crate) async fn check(target: &'h Target, key: &str) -> Result<Self, CommandError> {
        let mut home = Self { target, key: key.to_owned(), initial: None };
        let Some(name) = key.strip_prefix(SITE_PREFIX) else { return Ok(home) };
        match target.control.get::<Value>(&home.format_path()).await {
            Ok(_) => {
                let Some(Value::String(file)) = read_home(target, name).await else {
                    return Ok(home);
                };
                return Err(CommandError::Failed(format_refusal(
                    name,
                    &format!("{file}: edit that file"),
                )));
            }
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(error.into()),
        }
        let file_of_up = target.cluster.as_ref().and_then(Cluster::site_file);
        for (edge, site) in list_file_sites(target, name).await {
            if let Some(refusal) = site.find_refusal(name, &edge, file_of_up) {
                return Err(CommandError::Failed(refusal));
            }
            home.initial = Some(site.value);
        }
        Ok(home)
    }

    /// Stores the first version of the site, if the write of `next` is its first change. Returns the
    /// entity tag of that version.
    pub(crate) async fn store_initial(&self, next: &Value) -> Result<Option<String>, CommandError> {
        // A write that the control plane will reject must not move the site.
        let Some(initial) = self.initial.as_ref().filter(|_| self.is_valid(next)) else {
            return Ok(None);
        };
        let body = json!({ "value": initial });
        let (_, etag) = self.target.control.put_if(&self.format_path(), &body, None).await?;
        Ok(etag)
    }

    fn format_path(&self) -> String {
        format!("/v1/config/{}", encode_query(&self.key))
    }

    fn is_valid(&self, site: &Value) -> bool {
        let mut site = site.clone();
        Secrets::extract_encrypted(&mut site);
        site_from_json(self.key.trim_start_matches(SITE_PREFIX), &site).is_ok()
    }
}
