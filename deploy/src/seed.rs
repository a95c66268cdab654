//! `meridian seed`: fills the stores of edges before the first request.
//!
//! # Invariants
//! - It succeeds only if every edge has all responses with the same content.

mod manifest;
mod orders;
pub(crate) mod patience;
mod push;
pub(crate) mod sitemap;

use std::io;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use meridian_config::text::{read_all_text as text_of, read_text_file};
use meridian_config::units::{ByteSize, HumanDuration};
use meridian_control_wire::seed::{
    Timestamp, SeedFailure, SeedOrder, SeedProgress, SeedState, SeedUrl, SeedView, Seeds,
};
use meridian_load::catalogue::list_origin;
use tokio::task::LocalSet;

use crate::cli::seed::SeedArgs;
use crate::error::CommandError;
use crate::output::{Format, notice, write_result};
use crate::run::runtime;
use crate::seed::manifest::{LONGEST_LIST, manifest};
use crate::seed::orders::{cancelled, followed, found, sent, together};
use crate::table::Table;
use crate::target::Target;
use crate::typed;

/// Limit of failures and differences in the text output.
const TOLD: usize = 10;

/// Seeds, or shows seeds.
pub(crate) fn seed(args: &SeedArgs) -> Result<(), CommandError> {
    let target = Target::find(&args.target)?;
    let format = Format::of(args.target.json);
    runtime(1)?.block_on(async {
        let control = &target.control;
        if args.list {
            let seeds: Seeds = control.get("/v1/seeds").await?;
            return write_result(&seeds, format, |seeds| list(&seeds.seeds));
        }
        if let Some(ids) = &args.cancel {
            return write_result(&whole(cancelled(control, ids).await?)?, format, text);
        }
        if let Some(folder) = &args.push {
            return pushed(&target, folder, args, format).await;
        }
        let accepted = match &args.show {
            Some(ids) => found(control, ids).await?,
            None => {
                let random = || format!("meridian-{:032x}", rand::random::<u128>());
                let key = args.idempotency_key.clone().unwrap_or_else(random);
                sent(control, order(args, &target).await?, &key).await?
            }
        };
        if args.no_wait {
            return write_result(&whole(accepted)?, format, text);
        }
        let view = whole(followed(control, accepted, &progress()).await?)?;
        write_result(&view, format, text)?;
        judge(&view)
    })
}

fn whole(views: Vec<SeedView>) -> Result<SeedView, CommandError> {
    together(views).ok_or_else(|| CommandError::Usage("no URLs to seed".to_owned()))
}

/// Uploads files directly to the edges, without the control plane.
async fn pushed(
    target: &Target,
    folder: &Path,
    args: &SeedArgs,
    format: Format,
) -> Result<(), CommandError> {
    let pin_until = args.pin.as_deref().map(moment).transpose().map_err(CommandError::Usage)?;
    let mut edges = Vec::new();
    for region in &args.regions {
        edges.extend(target.edges_in(Some(region.as_str())).await?);
    }
    if args.regions.is_empty() {
        edges = target.edges_in(None).await?;
    }
    let bar = progress();
    let terms = push::Terms { lifetime: args.lifetime, pin_until };
    let sending = push::push(target, edges, folder, terms, &bar);
    let sent = LocalSet::new().run_until(sending).await?;
    bar.finish_and_clear();
    write_result(&sent, format, |sent| {
        let count = sent.urls;
        let mut text =
            format!("uploaded: {count} URLs{}\n\n{}", pinned(pin_until), table(&sent.edges));
        text.push_str(&failures(&sent.failures));
        text
    })?;
    if sent.failures.is_empty() { Ok(()) } else { Err(missing()) }
}

async fn order(args: &SeedArgs, target: &Target) -> Result<SeedOrder, CommandError> {
    let (prefixes, plain): (Vec<&String>, Vec<_>) =
        args.urls.iter().partition(|url| typed::is_prefix(url));
    let plain = plain.into_iter().map(|url| SeedUrl::new(typed::url(url)?));
    let mut urls: Vec<SeedUrl> = plain.collect::<Result<_, _>>().map_err(CommandError::Usage)?;
    if let Some(file) = &args.manifest {
        let named = |rule| CommandError::Usage(format!("{}: {rule}", file.display()));
        let list = manifest(&read(file)?).map_err(named)?;
        list.remarks.iter().for_each(|remark| notice(&format!("{}: {remark}", file.display())));
        urls.extend(list.urls);
    }
    if let Some(place) = &args.sitemap {
        urls.extend(sitemap::pages(place, args.ca.as_deref()).await?);
    }
    for prefix in prefixes.into_iter().chain(&args.prefix) {
        let start = prefix.trim().trim_end_matches('*');
        let start = if start.is_empty() { "/" } else { start };
        let prefix = typed::url(start).map_err(CommandError::Usage)?;
        urls.extend(below(&prefix, target).await?);
    }
    urls.sort_by(|a, b| a.url.cmp(&b.url));
    urls.dedup_by(|a, b| a.url == b.url);
    if urls.is_empty() {
        return Err(CommandError::Usage("no URLs to seed".to_owned()));
    }
    let unknown = urls.iter().filter(|url| url.size.is_none()).count();
    if unknown > 0 && unknown < urls.len() {
        notice(&format!(
            "{unknown} URLs have no known size: assuming that they fit into the caches"
        ));
    }
    let pin_until = args.pin.as_deref().map(moment).transpose().map_err(CommandError::Usage)?;
    Ok(SeedOrder { urls, regions: args.regions.clone(), pin_until })
}

fn read(file: &Path) -> Result<String, CommandError> {
    let read = match file.to_str() {
        Some("-") => text_of(io::stdin(), LONGEST_LIST),
        _ => read_text_file(file, LONGEST_LIST),
    };
    read.map_err(|error| CommandError::Usage(format!("{}: {error}", file.display())))
}

/// The paths below `prefix` that the origin of a running `up` lists, with sizes.
async fn below(prefix: &str, target: &Target) -> Result<Vec<SeedUrl>, CommandError> {
    let origins = target.cluster.iter().flat_map(|cluster| &cluster.origins);
    let Some(admin) = origins.filter_map(|origin| origin.admin.as_deref()).next() else {
        let text = "--prefix needs an origin that lists its paths: use --manifest or --sitemap \
                    instead";
        return Err(CommandError::Usage(text.to_owned()));
    };
    let admin = admin.parse().map_err(CommandError::Failed)?;
    let listed = list_origin(&admin).await?;
    let within = listed.into_iter().filter(|one| one.path.as_str().starts_with(prefix));
    let urls = within.map(|one| {
        let url = SeedUrl::new(one.path.to_string()).map_err(CommandError::Failed)?;
        Ok(SeedUrl { size: one.size, ..url })
    });
    let urls: Vec<SeedUrl> = urls.collect::<Result<_, CommandError>>()?;
    if urls.is_empty() {
        let text = format!("--prefix {prefix}: the origin lists no path with this prefix");
        return Err(CommandError::Usage(text));
    }
    Ok(urls)
}

/// The time from a duration such as `2h`, or from a timestamp.
fn moment(text: &str) -> Result<Timestamp, String> {
    if let Ok(span) = text.parse::<HumanDuration>() {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        return Ok(Timestamp::from_unix(now + span.get()));
    }
    let rule = "must be a duration such as 2h, or a time such as 2026-12-24T08:00:00Z";
    text.parse().map_err(|_rule: String| format!("--pin {text}: {rule}"))
}

fn progress() -> ProgressBar {
    let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
    if let Ok(style) = ProgressStyle::with_template("{bar:40} {human_pos} of {human_len}  {msg}") {
        bar.set_style(style);
    }
    bar
}

fn text(view: &SeedView) -> String {
    let replayed = if view.replayed { " (already requested before; not repeated)" } else { "" };
    let urls = if view.urls == 1 { "URL" } else { "URLs" };
    let mut text = format!(
        "{}: {} {urls}{}{replayed}\nid {}\n\n{}",
        view.state.as_str(),
        view.urls,
        pinned(view.pin_until),
        view.id,
        table(&view.edges)
    );
    text.push_str(&failures(&view.failures));
    for url in view.differing.iter().take(TOLD) {
        text.push_str(&format!("\n{url}: the edges have different content"));
    }
    text
}

fn pinned(until: Option<Timestamp>) -> String {
    until.map(|until| format!(", pinned until {until}")).unwrap_or_default()
}

fn failures(failures: &[SeedFailure]) -> String {
    let line =
        |failure: &SeedFailure| format!("\n{} at {}: {}", failure.url, failure.edge, failure.why);
    failures.iter().take(TOLD).map(line).collect()
}

fn table(edges: &[SeedProgress]) -> Table {
    let mut table = Table::default()
        .words("edge")
        .words("region")
        .numbers("cached")
        .numbers("fetched")
        .numbers("failed")
        .numbers("left")
        .numbers("bytes")
        .words("");
    for edge in edges {
        table.row([
            edge.edge.to_string(),
            edge.region.to_string(),
            edge.stored.to_string(),
            edge.fetched.to_string(),
            edge.failed.to_string(),
            edge.left.to_string(),
            ByteSize::bytes(edge.bytes).to_string(),
            if edge.heard { "" } else { "no contact" }.to_owned(),
        ]);
    }
    table
}

fn list(seeds: &[SeedView]) -> String {
    if seeds.is_empty() {
        return "no seeds".to_owned();
    }
    let titles = ["id", "at", "by", "state"];
    let table = titles.into_iter().fold(Table::default(), Table::words);
    let mut table = table.numbers("urls").numbers("edges");
    for seed in seeds {
        table.row([
            seed.id.clone(),
            seed.at.to_string(),
            seed.by.clone(),
            seed.state.as_str().to_owned(),
            seed.urls.to_string(),
            seed.edges.len().to_string(),
        ]);
    }
    table.to_string()
}

fn judge(view: &SeedView) -> Result<(), CommandError> {
    match view.state {
        SeedState::Done | SeedState::Running => Ok(()),
        SeedState::Cancelled => Err(CommandError::Failed("the seed was cancelled".to_owned())),
        SeedState::Incomplete => Err(missing()),
    }
}

fn missing() -> CommandError {
    let text = "some edges lack responses: see above, and seed again";
    CommandError::Failed(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::moment;

    #[test]
    fn pins_end_after_a_duration_or_at_a_time() {
        assert_eq!(moment("2026-12-24T08:00:00Z").unwrap().to_string(), "2026-12-24T08:00:00Z");
        assert!(moment("1h").unwrap() > moment("1m").unwrap());
        assert!(moment("soon").unwrap_err().contains("such as 2h"));
    }
}
