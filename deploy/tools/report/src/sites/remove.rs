//! Removes a site from the control plane. Edges purge it themselves, and its history stays.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_control_wire::site_change::HOME_PREFIX;
use serde_json::Value;

use crate::client::error::ClientError;
use crate::client::{Client, encode_query};
use crate::edges::Edge;
use crate::sites::SITE_PREFIX;
use crate::sites::confirm::{Confirmation, Confirmed};
use crate::sites::home::{list_file_sites, read_home};

const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub struct Removal {
    /// Edges have the site in their files too, and use that version now.
    pub is_in_file: bool,
    pub confirmed: Confirmed,
}

/// Removes the site `name` if it still has the entity tag `etag`, and waits for `edges`.
pub async fn remove_site(
    control: &Client,
    edges: &[Edge],
    name: &str,
    etag: Option<&str>,
) -> Result<Removal, ClientError> {
    let (confirmation, files) =
        tokio::join!(Confirmation::begin(edges, name), list_file_sites(edges, name));
    let format_path = |prefix| format!("/v1/config/{prefix}{}", encode_query(name));
    control.delete_if(&format_path(SITE_PREFIX), etag).await?;
    if read_home(control, name).await?.is_some() {
        control.delete_if(&format_path(HOME_PREFIX), None).await?;
    }
    let files = BTreeMap::from_iter(files.into_iter().map(|(edge, site)| (edge, site.value)));
    let absent = Value::Null;
    let select_value = |edge: &str| files.get(edge).unwrap_or(&absent);
    let confirmed = confirmation.wait_for_each(select_value, CONFIRM_TIMEOUT).await;
    Ok(Removal { is_in_file: !files.is_empty(), confirmed })
}
