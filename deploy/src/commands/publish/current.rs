//! Describes what a cluster of `up` serves: its own content, or a published release.

use std::time::Duration;

use crate::cluster::Cluster;
use crate::commands::publish::origin::OriginClient;

const ORIGIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Describes what the site serves now; `None` if `cluster.json` does not record its content.
pub(crate) async fn describe_served(cluster: &Cluster) -> Option<String> {
    let content = cluster.content.as_deref()?;
    let admin = cluster.origins.first().and_then(|origin| origin.admin.as_deref());
    let origin = admin.and_then(|admin| OriginClient::new(admin, None).ok());
    let release = match origin {
        Some(origin) => origin
            .with_timeout(ORIGIN_TIMEOUT)
            .list_releases()
            .await
            .ok()
            .and_then(|list| list.current),
        None => None, // a web server has no releases
    };
    Some(format_served(content, release.as_deref()))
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
