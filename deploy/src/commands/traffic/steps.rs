//! The commands that get advice into a site. They depend on where the site comes from.

use std::time::Duration;

use serde_json::{Map, Value};
use tokio::time::timeout;

use crate::cli::target::{SingleEdgeArgs, TargetArgs};
use crate::commands::config::fetch_value;
use crate::commands::config::site::{SITE_PREFIX, fetch_edge_site};
use crate::commands::site::preview::{describe_prefixes, predict_dropped};
use crate::commands::traffic::text::escape_text;
use crate::commands::up::local_site::{find_source, find_watched_file};
use crate::target::Target;

/// A hung edge must not hold up the report.
const PREVIEW_TIMEOUT: Duration = Duration::from_secs(3);

const MAY_DROP: &str = "A change can drop cached responses, including copies for outages.";

/// The advised changes of a site.
pub(crate) struct SiteEdit {
    /// The tables for the end of the site file.
    pub(crate) toml: String,
    /// Other advice leaves a choice to the user, so its effect is unknown.
    pub(crate) has_choices: bool,
}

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
    edit: &SiteEdit,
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
        return format!("Edit a copy of the edge's site file. {MAY_DROP}\n{}", test("COPY"));
    };
    let up = target.cluster.as_ref();
    let stored = fetch_value(&target.control, &format!("{SITE_PREFIX}{site}")).await;
    let stored = stored.ok().flatten().map(|(value, _)| value);
    let is_stored = stored.is_some();
    let loss = timeout(PREVIEW_TIMEOUT, describe_loss(target, site, stored, &edit.toml)).await;
    let loss = loss.ok().flatten().filter(|_| !edit.has_choices);
    // After `site put`, saves of the watched file would have no effect.
    if let Some(file) = up.and_then(find_watched_file).filter(|_| !is_stored) {
        let file = escape_text(file);
        return format!(
            "The site file is {file}. meridian up applies it when you save it.\n{}",
            loss.unwrap_or_else(|| format!("{MAY_DROP}\n"))
        );
    }
    let warning = loss.unwrap_or_else(|| {
        format!("{MAY_DROP}\nSee which: meridian site put {name} site.toml --dry-run{flags}\n")
    });
    let mut text = format!(
        "If you have no site file: meridian site get {name}{flags} >site.toml\n{}{warning}\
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

/// A warning of what appending `toml` to the site drops: empty if nothing, `None` if unknown.
async fn describe_loss(
    target: &Target,
    site: &str,
    stored: Option<Value>,
    toml: &str,
) -> Option<String> {
    if toml.is_empty() {
        return Some(String::new());
    }
    let mut value = match stored {
        Some(value) => value,
        None => fetch_edge_site(target, &format!("{SITE_PREFIX}{site}"), "").await.ok()??.1,
    };
    for (key, added) in toml::from_str::<Map<String, Value>>(toml).ok()? {
        match (value.as_object_mut()?.entry(key).or_insert(Value::Null), added) {
            (Value::Array(rules), Value::Array(added)) => rules.extend(added),
            (old, added) => *old = added,
        }
    }
    let dropped = predict_dropped(target, &site.parse().ok()?, &value).await?;
    let mut text = String::new();
    for paths in dropped {
        text += &format!(
            "Warning: this advice drops {}, including copies for outages.\n\
             Apply it while the origin works. Later requests or seeds fill the cache again.\n",
            escape_text(&describe_prefixes(&paths.prefixes))
        );
    }
    Some(text)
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
