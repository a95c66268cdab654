//! Asks the edges whether they accept a site, and describes what it drops from their caches.

use meridian_config::shared::Scope;
use meridian_control_wire::site_change::DroppedPaths;
use meridian_edge::fingerprint::ALL_PATHS;
use meridian_report::sites::check::{self, CheckPurpose, Preview, Refusal};
use meridian_report::text::format_list;
use serde_json::Value;

use crate::error::CommandError;
use crate::target::Target;

/// # Errors
/// If an edge would reject `value` as the site `name`.
pub async fn check_site(
    target: &Target,
    name: &str,
    value: &Value,
    purpose: CheckPurpose,
) -> Result<Preview, CommandError> {
    let edges = target.list_visible_edges().await?;
    let readers = target.connect_edges(&edges, Scope::Read)?;
    let operators = target.connect_edges(&edges, Scope::Operate)?;
    check::check_site(&readers, &operators, name, value, purpose).await.map_err(|refusal| {
        let text = format!("site {name} is not saved: {refusal}");
        match refusal {
            Refusal::UnknownOrigin { .. } => CommandError::Usage(text),
            Refusal::Rejected { is_accepted_elsewhere: false, .. } => CommandError::Failed(text),
            Refusal::Rejected { .. } => CommandError::Failed(format!(
                "{text}\nThe other edges accept it: `meridian site put --force` saves it for them"
            )),
        }
    })
}

/// The object of "dropped".
pub fn describe_dropped<'d>(all: impl IntoIterator<Item = &'d DroppedPaths>) -> String {
    let parts = all.into_iter().map(|DroppedPaths { site, prefixes, keys }| {
        format!("{} of site {site}, because of {}", describe_prefixes(prefixes), format_list(keys))
    });
    let parts: Vec<_> = parts.collect();
    if parts.is_empty() { "no cached responses".to_owned() } else { parts.join("; ") }
}

pub fn describe_prefixes(prefixes: &[String]) -> String {
    if prefixes == [ALL_PATHS] {
        return "all cached responses".to_owned();
    }
    let patterns: Vec<_> = prefixes.iter().map(|prefix| format!("{prefix}*")).collect();
    format!("the cached responses for {}", format_list(&patterns))
}
