//! Refuses a start whose site file or options would have no effect, because a command or the console
//! has moved the site to the control plane.
//!
//! # Invariants
//! - A start with the site file and options of the last run is never refused.

use meridian_config::edge::site_json::without_defaults;
use meridian_config::edge::{Edge, Site};
use meridian_config::load::{load, parse};
use meridian_edge::read_stored_site;
use meridian_support::cluster::node_name;

use crate::args::{ProfileArg, UpArgs};
use crate::dir::ClusterDir;
use crate::error::UpError;
use crate::options::Options;
use crate::plan::Node;

/// `edges` are the planned ones. Call it before the files of the last run are replaced.
pub(crate) fn check_site_options(
    args: &UpArgs,
    options: &Options,
    dir: &ClusterDir,
    edges: &[&Node],
) -> Result<(), UpError> {
    let Some((name, ignored)) = find_ignored(args, options, dir, edges) else { return Ok(()) };
    Err(UpError::Option(format!(
        "site {name} is defined in the control plane, where a command or the console has saved it, so \
         {ignored} would have no effect. Start `meridian up` as last time. Then change the site with \
         `meridian site put`, or run `meridian site remove {name}` and start again like this; \
         `meridian site get {name}` prints it for a file. --fresh deletes it with all other data"
    )))
}

/// Whether the stored site has no rule of `--preset`.
pub(crate) fn lacks_preset(options: &Options, dir: &ClusterDir) -> bool {
    let Some(preset) = options.preset else { return false };
    let Some(edge) = load_last_edge(dir) else { return false };
    let stored = edge.site.first().and_then(|site| read_stored_site(&edge, site.name.as_str()));
    stored.is_some_and(|site| {
        !site.rule.iter().any(|rule| rule.name.as_str().starts_with(preset.name()))
    })
}

fn load_last_edge(dir: &ClusterDir) -> Option<Edge> {
    let region = dir.last_options()?.regions.first()?;
    load(&dir.node_file(&node_name(&format!("{region}-1")))).ok()
}

/// The name of the site, and the argument that its stored version overrides.
fn find_ignored(
    args: &UpArgs,
    options: &Options,
    dir: &ClusterDir,
    edges: &[&Node],
) -> Option<(String, String)> {
    let last = dir.last_options()?;
    let edge = edges.first()?;
    let planned = parse::<Edge>(&edge.config, &dir.node_file(&edge.name)).ok()?.site.pop()?;
    let last_edge = load_last_edge(dir)?;
    let name = planned.name.to_string();
    let stored = read_stored_site(&last_edge, &name)?;

    let source = options.to_saved().site;
    let uses_source =
        |site: &Site| site.ordered_origins().iter().any(|it| it.as_str() == "origin-1");
    if args.site.is_some() && last.site != source && uses_source(&planned) && !uses_source(&stored)
    {
        return Some((name, format!("the origin {source}")));
    }
    let arguments = list_site_arguments(args, options);
    if arguments.is_empty() || !has_ignored_change(last_edge.site.first()?, &planned, &stored) {
        return None;
    }
    Some((name, format!("the change through {}", arguments.join(" and "))))
}

/// The given arguments that set keys of the site.
fn list_site_arguments(args: &UpArgs, options: &Options) -> Vec<String> {
    let flags = [
        ("--preset", args.preset.is_some()),
        ("--function", args.function.is_some()),
        ("--profile", matches!(args.profile, ProfileArg::Rfc)),
        ("--preserve-host", args.preserve_host.is_some()),
    ];
    let flags =
        flags.into_iter().filter(|(_, is_given)| *is_given).map(|(flag, _)| flag.to_owned());
    options.site_file.iter().map(|file| file.path.display().to_string()).chain(flags).collect()
}

/// Whether a key of `planned` has a value that neither the `last` run nor the `stored` site has.
fn has_ignored_change(last: &Site, planned: &Site, stored: &Site) -> bool {
    let [last, planned, stored] = [last, planned, stored].map(without_defaults);
    let tables = [&last, &planned].into_iter().filter_map(|site| site.as_object());
    let mut keys = tables.flat_map(|table| table.keys());
    keys.any(|key| planned.get(key) != last.get(key) && planned.get(key) != stored.get(key))
}
