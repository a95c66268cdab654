//! Reports whether the edges would accept a new version of a site, and what it drops from the cache.

use meridian_control_wire::site_change::DroppedPaths;
use meridian_edge::fingerprint::ALL_PATHS;
use meridian_report::edges::Unreachable;
use meridian_report::sites::check::{CheckPurpose, Preview};
use meridian_report::text::format_list;
use meridian_support::error::CommandError;
use meridian_support::output::{Format, print_notice, write_result};
use meridian_support::site_check::{check_site, describe_dropped};
use meridian_support::target::Target;
use serde_json::Value;

use crate::cli::site::SitePutArgs;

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
