//! Reports whether the edges would accept a new version of a site, and what it drops from the cache.

use meridian_config::shared::Scope;
use meridian_control_wire::site_change::DroppedPaths;
use meridian_edge::fingerprint::ALL_PATHS;
use meridian_report::edges::Unreachable;
use meridian_report::sites::check::{self, CheckPurpose, Preview, Refusal};
use meridian_report::text::format_list;
use serde_json::Value;

use crate::cli::site::SitePutArgs;
use crate::error::CommandError;
use crate::output::{Format, print_notice, write_result};
use crate::target::Target;

/// # Errors
/// If an edge would reject `value` as the site `name`.
pub(crate) async fn check_site(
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

pub(super) const fn select_purpose(is_forced: bool) -> CheckPurpose {
    if is_forced { CheckPurpose::ForcedWrite } else { CheckPurpose::Write }
}

/// Adds the effect of `--purge`.
pub(super) fn add_purge(preview: &mut Preview) {
    let prefixes = vec![ALL_PATHS.to_owned()];
    let keys = vec!["--purge".to_owned()];
    preview.dropped = [DroppedPaths { site: preview.site.clone(), prefixes, keys }].into();
}

/// `verb` is a form of "drop".
pub(super) fn describe_preview(preview: &Preview, verb: &str) -> String {
    if preview.edges.is_empty() && preview.dropped.is_empty() {
        return "no edge has reported the effect on its cache".to_owned();
    }
    let text = format!("{verb} {}", describe_dropped(&preview.dropped));
    if preview.unknown.is_empty() {
        return text;
    }
    format!("{text}; unknown for {}", format_list(preview.unknown.iter().map(|one| &one.edge)))
}

/// `meridian site put --dry-run`.
pub(super) async fn print_preview(
    target: &Target,
    args: &SitePutArgs,
    value: &Value,
) -> Result<(), CommandError> {
    let mut preview = check_site(target, args.name.as_str(), value, CheckPurpose::DryRun).await?;
    for Unreachable { edge, error } in &preview.unknown {
        print_notice(&format!("no report from {edge}: {error}"));
    }
    if preview.edges.is_empty() {
        return Err(CommandError::Failed("no edge has reported what would change".to_owned()));
    }
    if args.purge {
        add_purge(&mut preview);
    }
    write_result(&preview, Format::from_flag(args.write.target.json), |preview| {
        let changed = if preview.changed.is_empty() {
            "nothing".to_owned()
        } else {
            format_list(&preview.changed)
        };
        format!("would change {changed}\n{}", describe_preview(preview, "would drop"))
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
