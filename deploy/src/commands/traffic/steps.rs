//! The commands that get advice into a site. They depend on where the site comes from.

use std::time::Duration;

use meridian_console::outage::advice::quote_word;
use serde_json::{Map, Value};
use tokio::time::timeout;

use crate::cli::traffic::TrafficSource;
use crate::commands::config::fetch_value;
use crate::commands::config::site::{SITE_PREFIX, fetch_edge_site};
use crate::commands::site::preview::{describe_prefixes, predict_dropped};
use crate::commands::up::local_site::find_watched_file;
use crate::target::Target;

/// A hung edge must not hold up the report.
const PREVIEW_TIMEOUT: Duration = Duration::from_secs(3);

const MAY_DROP: &str = "A change can drop cached responses, including copies for outages.";

/// What the advice is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Goal {
    HitRatio,
    /// A trial measures only the hit ratio.
    Outage,
}

/// How to edit `site` at `target`, or at a single edge. The caller must escape the text.
/// `toml` is what gets appended, or `None` if the user decides on a part of the edit.
pub(crate) async fn format_steps(
    goal: Goal,
    site: &str,
    toml: Option<&str>,
    target: Option<&Target>,
    source: &TrafficSource,
) -> String {
    let flags = format_flags(target, source);
    let test = |file: &str| match goal {
        Goal::HitRatio => {
            format!("Test it on live traffic:  meridian site try {site} {file}{flags}\n")
        }
        Goal::Outage => String::new(),
    };
    let Some(target) = target else {
        return format!("Edit a copy of the edge's site file.\n{MAY_DROP}\n{}", test("COPY"));
    };
    let up = target.cluster.as_ref();
    let stored = fetch_value(&target.control, &format!("{SITE_PREFIX}{site}")).await;
    let stored = stored.ok().flatten().map(|(value, _)| value);
    let is_stored = stored.is_some();
    let loss = timeout(PREVIEW_TIMEOUT, describe_loss(target, site, stored, toml)).await;
    let loss = loss.ok().flatten();
    // After `site put`, saves of the watched file would have no effect.
    if let Some(file) = up.and_then(find_watched_file).filter(|_| !is_stored) {
        return format!(
            "The site file is {file}. meridian up applies it when you save it.\n{}",
            loss.unwrap_or_else(|| format!("{MAY_DROP}\n"))
        );
    }
    let warning = loss.unwrap_or_else(|| format!("{MAY_DROP} --dry-run lists them.\n"));
    format!(
        "If you have no site file: meridian site get {site}{flags} >site.toml\n{}\
         Apply the edited file:    meridian site put {site} site.toml{flags}\n{warning}",
        test("site.toml")
    )
}

/// A warning of what appending `toml` to the site drops: empty if nothing, `None` if unknown.
async fn describe_loss(
    target: &Target,
    site: &str,
    stored: Option<Value>,
    toml: Option<&str>,
) -> Option<String> {
    let toml = toml?;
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
            "Warning: this advice drops {}, including copies for outages.\n",
            describe_prefixes(&paths.prefixes)
        );
    }
    Some(text)
}

/// The options that select the same cluster or edge, each after a space.
pub(crate) fn format_flags(target: Option<&Target>, source: &TrafficSource) -> String {
    let TrafficSource { single, target: args, .. } = source;
    // Commands that change a site do not search other directories for a cluster.
    let is_elsewhere = |target: &&Target| target.cluster.is_some() && Target::find(args).is_err();
    let found = target.filter(is_elsewhere).map(|target| &target.dir);
    let dir = args.dir.as_ref().or(found).map(|dir| dir.display().to_string());
    let mut flags = String::new();
    for (flag, value) in [("edge", &single.edge), ("control", &args.control), ("dir", &dir)] {
        let Some(value) = value else { continue };
        flags += &format!(" --{flag} {}", quote_word(value));
    }
    flags
}
