//! What commands need from the edges for the registers that are sites.

use meridian_config::shared::Scope;
use meridian_report::edges::Unreachable;
use meridian_report::sites::check::CheckPurpose;
use meridian_report::sites::{EdgeSite, SITE_PREFIX, fetch_edge_site};
use serde_json::Value;

use crate::error::CommandError;
use crate::output::print_notice;
use crate::site_check::check_site;
use crate::site_home::is_valid_site;
use crate::target::Target;

/// The name of an edge that runs the site `key`, and that site. `None` if no edge has it, or the key
/// is not a site's.
pub async fn find_running_site(
    target: &Target,
    key: &str,
    with_secrets: bool,
) -> Result<Option<(String, Value)>, CommandError> {
    let Some(name) = key.strip_prefix(SITE_PREFIX) else { return Ok(None) };
    let edges = target.connect_edges(&target.edges().await?, Scope::Operate)?;
    let EdgeSite { found, unreachable } = fetch_edge_site(&edges, name, with_secrets).await;
    for Unreachable { edge, error } in unreachable {
        print_notice(&format!("{edge}: {error}"));
    }
    Ok(found)
}

/// Refuses `value` for the register `key` if that is a site which an edge would reject.
pub async fn check_register(target: &Target, key: &str, value: &Value) -> Result<(), CommandError> {
    // The control plane explains what is wrong with an invalid site.
    let Some(name) = key.strip_prefix(SITE_PREFIX).filter(|name| is_valid_site(name, value)) else {
        return Ok(());
    };
    check_site(target, name, value, CheckPurpose::Write).await.map(drop)
}
