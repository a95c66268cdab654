//! The steps that get advice into a site. They depend on where the site comes from.

use std::time::Duration;

use meridian_report::sites::SITE_PREFIX;
use meridian_report::text::quote_word;
use tokio::time::timeout;

use crate::args::TrafficSource;
use crate::error::CommandError;
use crate::local_site::{ORIGIN, find_source, find_watched_file, name_new_file};
use crate::registers::fetch_value;
use crate::site_home::Home;
use crate::target::Target;

/// A report must not wait long for a control plane that is down too.
pub const CONTROL_TIMEOUT: Duration = Duration::from_secs(5);

/// How to edit `site` at `target`, or at a single edge. The caller must escape the text.
pub async fn format_steps(site: &str, target: Option<&Target>, source: &TrafficSource) -> String {
    let Some(target) = target else { return "Edit the site file of the edge.".to_owned() };
    let key = format!("{SITE_PREFIX}{site}");
    let is_stored = !matches!(fetch_value(&target.control, &key).await, Ok(None));
    let up = target.cluster.as_ref().filter(|_| !is_stored);
    if let Some(file) = up.and_then(|up| find_watched_file(site, up, &target.dir)) {
        return format!("The site file is {file}. meridian up applies it when you save it.");
    }
    let file = name_new_file();
    if let Some(origin) = up.and_then(|up| find_source(site, up, &target.dir)) {
        return format!(
            "To get a site file, start {file} with this line, and restart up with that file:\n    \
             origin = {}",
            toml::Value::from(origin)
        );
    }
    if let Err(CommandError::Failed(refusal)) = Home::check(target, &key).await {
        return format!("The {refusal}.");
    }
    let flags = format_flags(Some(target), source);
    format!(
        "Get the site file: meridian site get {site}{flags} >{file}\n\
         Apply your edit:   meridian site put {site} {file}{flags}"
    )
}

/// The command that writes rules for `site`, with the URL of its origin if that is known.
pub async fn format_tune(site: &str, target: Option<&Target>) -> String {
    let origin = find_origin(site, target).await.filter(|origin| origin.starts_with("http"));
    format!("meridian tune {}", origin.map_or("ORIGIN_URL".to_owned(), |url| quote_word(&url)))
}

async fn find_origin(site: &str, target: Option<&Target>) -> Option<String> {
    let target = target?;
    let key = format!("{SITE_PREFIX}{site}");
    if let Ok(Ok(Some((stored, _)))) =
        timeout(CONTROL_TIMEOUT, fetch_value(&target.control, &key)).await
    {
        let origin = stored.get("origin").or(stored.pointer("/origins/0"))?.as_str()?;
        if origin != ORIGIN {
            return Some(origin.to_owned());
        }
    }
    find_source(site, target.cluster.as_ref()?, &target.dir)
}

/// The options that select the same cluster or edge, each after a space.
pub fn format_flags(target: Option<&Target>, source: &TrafficSource) -> String {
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
