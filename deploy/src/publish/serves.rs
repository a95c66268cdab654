//! What a cluster of `up` serves: its content, or a release in the place of it.

use std::time::Duration;

use crate::cluster::Cluster;
use crate::publish::origin::Origin;

/// Time limit for the answer of the origin.
const PATIENCE: Duration = Duration::from_secs(2);

/// What the site shows now; `None` if the description of the cluster does not say it.
pub(crate) async fn serves(cluster: &Cluster) -> Option<String> {
    let content = cluster.content.as_deref()?;
    let admin = cluster.origins.first().and_then(|origin| origin.admin.as_deref());
    let origin = admin.and_then(|admin| Origin::new(admin, None).ok());
    let release = match origin {
        Some(origin) => origin.within(PATIENCE).listed().await.ok().and_then(|all| all.current),
        None => None, // a web server has no releases
    };
    Some(described(content, release.as_deref()))
}

fn described(content: &str, release: Option<&str>) -> String {
    match release {
        Some(release) => {
            format!("release {release}; `meridian rollback folder` returns to {content}")
        }
        None => content.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::described;

    #[test]
    fn names_the_release_and_the_way_back() {
        assert_eq!(described("folder /a", None), "folder /a");
        let text = described("folder /a", Some("3f9a"));
        assert!(text.starts_with("release 3f9a") && text.ends_with("to folder /a"), "{text}");
    }
}
