//! Describes what a cluster of `up` serves: its own content, or a published release.

use std::time::Duration;

use meridian_report::client::Client;
use serde_json::Value;

use crate::cluster::Cluster;

const ORIGIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Describes what the site serves now; `None` if `cluster.json` does not record its content.
pub async fn describe_served(cluster: &Cluster) -> Option<String> {
    let content = cluster.content.as_deref()?;
    Some(format_served(content, fetch_release(cluster).await.as_deref()))
}

async fn fetch_release(cluster: &Cluster) -> Option<String> {
    let admin = cluster.origins.first()?.admin.as_deref()?; // a web server has no releases
    let origin = Client::new(admin, None).ok()?.with_timeout(ORIGIN_TIMEOUT);
    let releases: Value = origin.get("/v1/releases").await.ok()?;
    Some(releases.get("current")?.as_str()?.to_owned())
}

fn format_served(content: &str, release: Option<&str>) -> String {
    match release {
        Some(release) => {
            format!("release {release}; `meridian rollback folder` returns to {content}")
        }
        None => content.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::format_served;

    #[test]
    fn names_the_release_and_the_way_back() {
        assert_eq!(format_served("folder /a", None), "folder /a");
        let text = format_served("folder /a", Some("3f9a"));
        assert!(text.starts_with("release 3f9a") && text.ends_with("to folder /a"), "{text}");
    }
}
