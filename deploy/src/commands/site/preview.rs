//! Reports what a new version of a site drops from the cache. Only the edges know, because a site
//! can refer to their origins and secrets.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use http::StatusCode;
use meridian_config::shared::Scope;
use meridian_config::units::SiteName;
use meridian_control_wire::site_change::{DroppedPaths, SitePreview};
use meridian_edge::fingerprint::ALL_PATHS;
use meridian_report::edges::call_edges;
use serde::Serialize;
use serde_json::Value;
use tokio::time::sleep;

use crate::cli::site::SitePutArgs;
use crate::commands::config::site::list_visible_edges;
use crate::error::{CommandError, error_chain};
use crate::output::{Format, print_notice, write_result};
use crate::target::Target;

/// Max prefixes, keys or edges in a line of text. The JSON has all.
const MAX_LISTED: usize = 8;

/// Time for the edges to apply an earlier change, such as the removal of a site with the same host.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The previews of all edges.
#[derive(Default, Serialize)]
pub(super) struct Preview {
    site: String,
    changed: BTreeSet<String>,
    pub(super) dropped: BTreeSet<DroppedPaths>,
    /// The edges that have answered.
    edges: Vec<String>,
    pub(super) unknown: Vec<UnknownEdge>,
}

#[derive(Serialize)]
pub(super) struct UnknownEdge {
    edge: String,
    error: String,
    #[serde(skip)]
    is_rejection: bool,
}

impl Preview {
    pub(super) async fn fetch(
        target: &Target,
        site: &SiteName,
        value: &Value,
        purge: bool,
    ) -> Result<Self, CommandError> {
        let edges = target.connect_edges(&list_visible_edges(target).await?, Scope::Operate)?;
        let path = format!("/v1/sites/{site}/preview");
        let mut all = Self { site: site.to_string(), ..Self::default() };
        for (edge, result) in call_edges(&edges, |edge| edge.api.post(&path, value)).await {
            match result {
                Ok(SitePreview { changed, dropped }) => {
                    all.changed.extend(changed);
                    all.dropped.extend(dropped);
                    all.edges.push(edge);
                }
                Err(error) => {
                    let is_rejection = error.status() == Some(StatusCode::UNPROCESSABLE_ENTITY);
                    let error = error_chain(&error);
                    all.unknown.push(UnknownEdge { edge, error, is_rejection });
                }
            }
        }
        if purge {
            let prefixes = vec![ALL_PATHS.to_owned()];
            let keys = vec!["--purge".to_owned()];
            all.dropped = [DroppedPaths { site: site.to_string(), prefixes, keys }].into();
        }
        Ok(all)
    }

    /// Like [`Self::fetch`], but fails if every edge rejects `value`. Storing that would leave new
    /// edges without any version of the site.
    pub(super) async fn fetch_accepted(
        target: &Target,
        site: &SiteName,
        value: &Value,
        purge: bool,
    ) -> Result<Self, CommandError> {
        let deadline = Instant::now() + REJECTION_TIMEOUT;
        loop {
            let preview = Self::fetch(target, site, value, purge).await?;
            let is_rejected =
                preview.edges.is_empty() && preview.unknown.iter().all(|edge| edge.is_rejection);
            let Some(first) = preview.unknown.first().filter(|_| is_rejected) else {
                return Ok(preview);
            };
            if Instant::now() >= deadline {
                return Err(CommandError::Failed(format!(
                    "site {site} is not saved, because every edge rejects it: {}",
                    first.error
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// `verb` is a form of "drop".
    pub(super) fn describe(&self, verb: &str) -> String {
        if self.edges.is_empty() && self.dropped.is_empty() {
            return "no edge has reported the effect on its cache".to_owned();
        }
        let text = format!("{verb} {}", describe_dropped(&self.dropped));
        if self.unknown.is_empty() {
            return text;
        }
        format!("{text}; unknown for {}", format_list(self.unknown.iter().map(|one| &one.edge)))
    }
}

/// `meridian site put --dry-run`.
pub(super) async fn print_preview(
    target: &Target,
    args: &SitePutArgs,
    value: &Value,
) -> Result<(), CommandError> {
    let preview = Preview::fetch(target, &args.name, value, args.purge).await?;
    for UnknownEdge { edge, error, is_rejection } in &preview.unknown {
        if *is_rejection {
            return Err(CommandError::Failed(format!("{edge} would reject the site: {error}")));
        }
        print_notice(&format!("no report from {edge}: {error}"));
    }
    if preview.edges.is_empty() {
        return Err(CommandError::Failed("no edge has reported what would change".to_owned()));
    }
    write_result(&preview, Format::from_flag(args.write.target.json), |preview| {
        let changed = if preview.changed.is_empty() {
            "nothing".to_owned()
        } else {
            format_list(&preview.changed)
        };
        format!("would change {changed}\n{}", preview.describe("would drop"))
    })
}

/// The object of "dropped".
pub(crate) fn describe_dropped<'d>(all: impl IntoIterator<Item = &'d DroppedPaths>) -> String {
    let parts = all.into_iter().map(|DroppedPaths { site, prefixes, keys }| {
        format!("{} of site {site}, because of {}", describe_prefixes(prefixes), format_list(keys))
    });
    let parts: Vec<_> = parts.collect();
    if parts.is_empty() { "no cached responses".to_owned() } else { parts.join("; ") }
}

pub(crate) fn describe_prefixes(prefixes: &[String]) -> String {
    if prefixes == [ALL_PATHS] {
        return "all cached responses".to_owned();
    }
    let patterns: Vec<_> = prefixes.iter().map(|prefix| format!("{prefix}*")).collect();
    format!("the cached responses for {}", format_list(&patterns))
}

fn format_list<'t>(texts: impl IntoIterator<Item = &'t String>) -> String {
    let mut texts = texts.into_iter().map(String::as_str);
    let first = texts.by_ref().take(MAX_LISTED).collect::<Vec<_>>().join(", ");
    match texts.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}
