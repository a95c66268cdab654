//! Activates a release that every origin has: switches the origins, then purges.
//!
//! # Invariants
//! - The purge is sent after the last origin has switched; otherwise an edge could fetch the old
//!   content again.
//! - Repeated commands create only one purge per switch.

use std::sync::Arc;

use meridian_config::hex;
use meridian_control_wire::purge::PurgeSpec;
use meridian_control_wire::selector::{Selector, check_batch};
use meridian_origin::manifest::{Manifest, UNVERSIONED, encode_path, file_tag};
use meridian_support::error::{CommandError, error_chain};
use meridian_support::purging::{PurgeOutcome, send_purge};
use meridian_support::target::Target;
use serde::Serialize;
use sha2::{Digest, Sha256};
use tokio::time::Instant;

use crate::cli::publish::RolloutArgs;
use crate::commands::publish::origin::{OriginClient, SwitchResult};
use crate::commands::publish::verify::{VerifyResult, verify_release};

/// The file that is served for a directory's URL.
const INDEX: &str = "/index.html";

/// The release name that stands for an origin's own content.
pub(crate) const OWN_CONTENT: &str = "folder";

/// The cluster and its origins.
#[derive(Debug)]
pub(crate) struct Rollout<'a> {
    pub(crate) args: &'a RolloutArgs,
    pub(crate) target: Target,
    pub(crate) origins: Vec<OriginClient>,
}

/// The result of activating a release.
#[derive(Debug, Serialize)]
pub(crate) struct RolloutResult {
    pub(crate) release: String,
    /// The previous release, if any.
    pub(crate) before: Option<String>,
    /// Unversioned paths whose content changed.
    pub(crate) changed: Vec<String>,
    /// The purge of these paths; `None` if nothing changed.
    pub(crate) purge: Option<PurgeOutcome>,
    pub(crate) verified: Option<VerifyResult>,
}

impl<'a> Rollout<'a> {
    /// Finds the cluster and its origins.
    pub(crate) fn find(args: &'a RolloutArgs) -> Result<Self, CommandError> {
        let target = Target::find(&args.target)?;
        let mut urls = args.origins.clone();
        if urls.is_empty() {
            let entries = target.cluster.iter().flat_map(|cluster| &cluster.origins);
            urls.extend(entries.filter_map(|origin| origin.admin.clone()));
        }
        if urls.is_empty() {
            let text = "no Meridian origin is known: name admin listeners with --origin, or start \
                        `meridian up` with a folder or with the sample site";
            return Err(CommandError::Usage(text.to_owned()));
        }
        let token = target.token.clone();
        let origins = urls.iter().map(|url| OriginClient::new(url, token.clone()));
        let origins = origins.collect::<Result<_, _>>()?;
        Ok(Self { args, target, origins })
    }

    /// The deadline of a step that starts now.
    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.args.timeout.get()
    }

    /// Switches every origin to the release `manifest`, or to its own content, then purges.
    pub(crate) async fn activate(
        &self,
        manifest: Option<Arc<Manifest>>,
    ) -> Result<RolloutResult, CommandError> {
        let wanted = manifest.as_ref().map(|manifest| manifest.name());
        let release = wanted.as_deref().unwrap_or(OWN_CONTENT);
        let deadline = self.deadline();
        let mut switched = Vec::new();
        for origin in &self.origins {
            let done = origin.switch_release(wanted.as_deref(), deadline).await.map_err(|error| {
                CommandError::Failed(format!(
                    "{} did not switch to {release}, {} of {} origins did, and nothing was purged: \
                     {}; run the command again to continue",
                    origin.url,
                    switched.len(),
                    self.origins.len(),
                    error_chain(&error)
                ))
            })?;
            switched.push(done);
        }
        let purge = self.purge(&switched).await?;
        let mut changed: Vec<String> =
            switched.iter().flat_map(|done| done.changed.iter().cloned()).collect();
        changed.sort_unstable();
        changed.dedup();
        let is_effective = purge.as_ref().is_none_or(|purge| purge.missing.is_empty());
        let verified = match manifest.filter(|_| self.args.verify && is_effective) {
            Some(manifest) => Some(
                verify_release(&self.target, self.args.host.as_deref(), &manifest, &changed)
                    .await?,
            ),
            None => None,
        };
        let before = switched.first().and_then(|done| done.before.clone());
        Ok(RolloutResult { release: release.to_owned(), before, changed, purge, verified })
    }

    /// Purges the changes of all origins in one purge.
    async fn purge(&self, switched: &[SwitchResult]) -> Result<Option<PurgeOutcome>, CommandError> {
        let Some(selectors) = self.build_selectors(switched).await? else { return Ok(None) };
        // The key depends only on the switches, so a repeated command does not purge twice.
        let mut digest = Sha256::new();
        for done in switched {
            let release = done.release.as_deref().unwrap_or(OWN_CONTENT);
            digest.update(format!("{release} {}\n", done.switch));
        }
        digest.update(serde_json::json!(selectors).to_string());
        let key = hex::encode(digest.finalize().iter().take(16));
        let request = PurgeSpec::new(selectors, false);
        let timeout = self.args.timeout.get();
        let key = format!("release-{key}");
        send_purge(&self.target, &request, key, &self.args.wait, timeout).await.map(Some)
    }

    /// The selectors for exactly the changed responses.
    async fn build_selectors(
        &self,
        switched: &[SwitchResult],
    ) -> Result<Option<Vec<Selector>>, CommandError> {
        let host = self.args.host.as_deref();
        if switched.iter().any(|done| done.before.is_none() || done.release.is_none()) {
            // The origin's own content has no tags and no list of changes, so purge everything.
            let host = match host {
                Some(host) => host.to_owned(),
                None => self.default_host().await?,
            };
            return Selector::host(host).map(|host| Some(vec![host])).map_err(CommandError::Usage);
        }
        let mut paths: Vec<&str> =
            switched.iter().flat_map(|done| &done.changed).map(String::as_str).collect();
        paths.sort_unstable();
        paths.dedup();
        Ok((!paths.is_empty()).then(|| path_selectors(host, &paths)))
    }

    /// A host that belongs to no site, and so selects the default site: the address of an edge.
    async fn default_host(&self) -> Result<String, CommandError> {
        let edges = self.target.edges_in(None).await?;
        let url = edges.first().map(|edge| edge.url.as_str()).unwrap_or_default();
        Ok(url.trim_start_matches("http://").trim_end_matches('/').to_owned())
    }
}

/// Selectors for the files at `paths`: their URLs, and tags that match them with any query. If
/// these are too many for one purge, selects everything without a versioned name.
fn path_selectors(host: Option<&str>, paths: &[&str]) -> Vec<Selector> {
    let tags = || paths.iter().map(|path| Selector::Tag(file_tag(path)));
    let urls = paths.iter().flat_map(|path| {
        let dir = path.strip_suffix(INDEX).map(|dir| format!("{dir}/"));
        [Some((*path).to_owned()), dir].into_iter().flatten()
    });
    let urls = urls
        .map(|path| Selector::Url(format!("{}{}", host.unwrap_or_default(), encode_path(&path))));
    let candidates: [Vec<Selector>; 2] = [urls.chain(tags()).collect(), tags().collect()];
    let fitting = candidates.into_iter().find(|batch| check_batch(batch).is_ok());
    fitting.unwrap_or_else(|| vec![Selector::Tag(UNVERSIONED.to_owned())])
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::selector::Selector;

    use super::path_selectors;

    #[test]
    fn selects_changes_in_one_purge() {
        let found = path_selectors(Some("shop.example"), &["/a b/index.html", "/c.css"]);
        let want = [
            Selector::Url("shop.example/a%20b/index.html".to_owned()),
            Selector::Url("shop.example/a%20b/".to_owned()),
            Selector::Url("shop.example/c.css".to_owned()),
            Selector::Tag("file:/a%20b/index.html".to_owned()),
            Selector::Tag("file:/c.css".to_owned()),
        ];
        assert_eq!(found, want);
        let many: Vec<String> = (0..1_001).map(|n| format!("/{n}.html")).collect();
        let many: Vec<&str> = many.iter().map(String::as_str).collect();
        assert_eq!(path_selectors(None, &many[..500]).len(), 1_000);
        let tags = path_selectors(None, &many[..1_000]);
        assert!(tags.len() == 1_000 && matches!(tags[0], Selector::Tag(_)));
        assert_eq!(path_selectors(None, &many), [Selector::Tag("file:*".to_owned())]);
    }
}
