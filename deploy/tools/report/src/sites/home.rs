//! A site has one home: the file that `site put --home` has named, or else the control plane if that
//! has it, or else a file of the edges. Only sites of the control plane, and new ones, may be changed.

use meridian_control_wire::site_change::{HOME_PREFIX, SiteInFile, format_refusal};
use serde_json::Value;

use crate::client::error::ClientError;
use crate::client::{Client, encode_query};
use crate::edges::{Edge, call_edges, split_responses};
use crate::sites::EDGE_TIMEOUT;

/// Whether a site may be written to the control plane.
#[derive(Debug, Clone)]
pub enum SiteHome {
    /// It may. `initial` is the site of `up`, if the control plane does not have it yet. Store that
    /// first, so that the first change can be rolled back.
    Control { initial: Option<Value> },
    /// It must not, for this reason.
    File { refusal: String },
}

/// The home of the site `name`, which the control plane has.
pub async fn find_stored_home(control: &Client, name: &str) -> Result<SiteHome, ClientError> {
    let Some(Value::String(file)) = read_home(control, name).await? else {
        return Ok(SiteHome::Control { initial: None });
    };
    Ok(SiteHome::File { refusal: format_refusal(name, &format!("{file}: edit that file")) })
}

/// The home of the site `name`, which the control plane lacks. `file_of_up` is the site file of
/// `meridian up`.
pub async fn find_unstored_home(edges: &[Edge], name: &str, file_of_up: Option<&str>) -> SiteHome {
    let mut initial = None;
    for (edge, site) in list_file_sites(edges, name).await {
        if let Some(refusal) = site.find_refusal(name, &edge, file_of_up) {
            return SiteHome::File { refusal };
        }
        initial = Some(site.value);
    }
    SiteHome::Control { initial }
}

/// The site `name` in the files of each edge that has it. Edges that do not respond, or that this
/// token cannot query, report a second home as `site_ignored`.
pub async fn list_file_sites(edges: &[Edge], name: &str) -> Vec<(String, SiteInFile)> {
    let target = &format!("/v1/sites/{}/file", encode_query(name));
    let responses = call_edges(edges, |edge| async move {
        edge.api.clone().with_timeout(EDGE_TIMEOUT).get(target).await
    });
    split_responses(responses.await).0
}

/// The register [`HOME_PREFIX`] of a site, if it has one. A refusal to show it is an error.
pub async fn read_home(control: &Client, name: &str) -> Result<Option<Value>, ClientError> {
    match control.get::<Value>(&format!("/v1/config/{HOME_PREFIX}{}", encode_query(name))).await {
        Ok(mut register) => Ok(register.get_mut("value").map(Value::take)),
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) => Err(error),
    }
}
