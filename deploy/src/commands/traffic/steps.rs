//! The commands that get advice into a site. They depend on where the site comes from.

use crate::cli::target::{SingleEdgeArgs, TargetArgs};
use crate::commands::config::fetch_value;
use crate::commands::config::site::SITE_PREFIX;
use crate::commands::traffic::text::escape_text;
use crate::commands::up::local_site::{find_source, find_watched_file};
use crate::target::Target;

/// What the advice is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Goal {
    HitRatio,
    /// A trial measures only the hit ratio, and a restart interrupts the site.
    Outage,
}

/// How to edit `site` at `target`, or at a single edge. The commands repeat the user's options.
pub(crate) async fn format_steps(
    goal: Goal,
    site: &str,
    target: Option<&Target>,
    single: &SingleEdgeArgs,
    args: &TargetArgs,
) -> String {
    let name = escape_text(site);
    let flags = format_flags(target, single, args);
    let test = |file: &str| match goal {
        Goal::HitRatio => {
            format!("Test it on live traffic: meridian site try {name} {file}{flags}\n")
        }
        Goal::Outage => String::new(),
    };
    let Some(target) = target else {
        return format!("Edit a copy of the edge's site file.\n{}", test("COPY"));
    };
    let up = target.cluster.as_ref();
    let stored = fetch_value(&target.control, &format!("{SITE_PREFIX}{site}")).await;
    let is_stored = matches!(stored, Ok(Some(_)));
    // After `site put`, saves of the watched file would have no effect.
    if let Some(file) = up.and_then(find_watched_file).filter(|_| !is_stored) {
        let file = escape_text(file);
        return format!("The site file is {file}. meridian up applies it when you save it.\n");
    }
    let mut text = format!(
        "If you have no site file: meridian site get {name}{flags} >site.toml\n{}\
         Apply it: meridian site put {name} site.toml{flags}\n",
        test("site.toml")
    );
    if goal == Goal::HitRatio
        && !is_stored
        && up.is_some_and(|up| find_source(site, up, &target.dir).is_some())
    {
        text += &format!(
            "Or restart with it, so that each save applies: meridian up site.toml{flags}\n"
        );
    }
    text
}

fn format_flags(target: Option<&Target>, single: &SingleEdgeArgs, args: &TargetArgs) -> String {
    // Commands that change a site do not search other directories for a cluster.
    let is_elsewhere = |target: &&Target| target.cluster.is_some() && Target::find(args).is_err();
    let found = target.filter(is_elsewhere).map(|target| &target.dir);
    let dir = args.dir.as_ref().or(found).map(|dir| dir.display().to_string());
    let mut flags = String::new();
    for (flag, value) in [("edge", &single.edge), ("control", &args.control), ("dir", &dir)] {
        let Some(value) = value else { continue };
        if value.chars().all(|one| one.is_alphanumeric() || "/._-:".contains(one)) {
            flags += &format!(" --{flag} {value}");
        } else {
            flags += &format!(" --{flag} '{}'", escape_text(value).replace('\'', "'\\''"));
        }
    }
    flags
}
