//! `meridian seed`: fills the caches of edges before the first request.
//!
//! # Invariants
//! - It succeeds only if every edge has all responses with the same content or, with
//!   `--for-outage`, would serve them in an outage.

pub(crate) mod crawl;
mod headers;
pub(crate) mod orders;
mod popular;
mod push;
pub(crate) mod retry;
mod survival;
mod target;

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use http::header::COOKIE;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use meridian_config::units::{ByteSize, HumanDuration};
use meridian_control_wire::outage::OutageQuery;
use meridian_control_wire::seed::{
    SeedFailure, SeedOrder, SeedProgress, SeedState, SeedUrl, SeedView, Seeds, Timestamp,
};
use meridian_edge_base::message::header_line::format_headers;
use meridian_load::catalogue::list_origin;
use meridian_report::edges::Edge;
use meridian_report::outage::hosts::describe_unvisited_hosts;
use meridian_report::url_input;
use meridian_support::discovery::Search;
use meridian_support::error::CommandError;
use meridian_support::output::{Format, print_notice, write_result};
use meridian_support::report_text::escape_text;
use meridian_support::runtime::runtime;
use meridian_support::table::Table;
use meridian_support::url_list;
use meridian_support::visit::Visitors;
use serde::Serialize;
use tokio::task::LocalSet;
use tokio::time::timeout;

use crate::cli::seed::SeedArgs;
use crate::commands::seed::orders::{
    cancel_orders, fetch_orders, merge_views, submit_orders, wait_for_orders,
};
use crate::commands::seed::survival::{Survival, check_survival, format_survival};
use crate::commands::seed::target::SeedTarget;

/// Max failures and differences in the text output.
const MAX_LISTED: usize = 10;

const HOST_CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts, shows, lists or cancels seeds.
pub(crate) fn seed(args: &SeedArgs) -> Result<(), CommandError> {
    let is_read = args.list || args.show.is_some() && args.cancel.is_none() && args.push.is_none();
    let search = if is_read { Search::Machine } else { Search::Here };
    let format = Format::from_flag(args.target.json);
    runtime(1)?.block_on(async {
        let target = SeedTarget::find(args, search).await?;
        let api = &target.api;
        if args.list {
            let seeds: Seeds = api.get("/v1/seeds").await?;
            return write_result(&seeds, format, |seeds| format_seeds(&seeds.seeds));
        }
        if let Some(ids) = &args.cancel {
            return write_result(
                &merge_or_fail(cancel_orders(api, ids).await?)?,
                format,
                format_seed,
            );
        }
        if let Some(dir) = &args.push {
            return run_push(&target, dir, args, format).await;
        }
        let mut urls = Vec::new();
        let accepted = match &args.show {
            Some(ids) => fetch_orders(api, ids).await?,
            None => {
                let random = || format!("meridian-{:032x}", rand::random::<u128>());
                let key = args.idempotency_key.clone().unwrap_or_else(random);
                let order = build_order(args, &target).await?;
                warn_of_unvisited_hosts(
                    &target,
                    &Vec::from_iter(order.urls.iter().map(|it| &*it.url)),
                )
                .await;
                urls.clone_from(&order.urls);
                submit_orders(api, order, &key).await?
            }
        };
        if args.no_wait {
            return write_result(&merge_or_fail(accepted)?, format, format_seed);
        }
        let view = merge_or_fail(wait_for_orders(api, accepted, &progress_bar()).await?)?;
        if let Some(time) = args.for_outage.filter(|_| view.state != SeedState::Cancelled) {
            let edges = target.list_edges(&args.regions).await?;
            match check_survival(&edges, &urls, &view.failures, time).await {
                Ok(outage) => return write_survival(&OutageResult { view, outage }, format),
                Err(cause) => {
                    print_notice(&format!("cannot check what survives an outage: {cause}"))
                }
            }
        }
        write_result(&view, format, format_seed)?;
        warn_of_variants(&target, args, &urls).await;
        check_seed(&view)
    })
}

#[derive(Serialize)]
struct OutageResult {
    #[serde(flatten)]
    view: SeedView,
    outage: Survival,
}

fn write_survival(result: &OutageResult, format: Format) -> Result<(), CommandError> {
    let OutageResult { view, outage } = result;
    let is_reported = |url: &String| outage.lost.values().flatten().any(|lost| lost == url);
    // An older copy may survive in place of the one that has failed.
    let failures = Vec::from_iter(view.failures.iter().filter(|it| !is_reported(&it.url)).cloned());
    let progress = format_seed(&SeedView { failures, ..view.clone() });
    write_result(result, format, |_| {
        format!("{}\n\n{}", progress.trim_end(), format_survival(outage))
    })?;
    if !outage.lost.is_empty() {
        return Err(CommandError::Failed(
            "some URLs do not survive an outage: see above".to_owned(),
        ));
    }
    check_seed(view)
}

/// Only the edges know their visitors. A seed needs no access to them, so this may find nothing.
async fn warn_of_unvisited_hosts(target: &SeedTarget, urls: &[&str]) {
    let check = async {
        let edges = target.list_edges(&[]).await.ok()?.into_iter().map(|edge| Edge {
            name: edge.address.name.to_string(),
            region: edge.address.region.to_string(),
            api: edge.admin,
        });
        Some(describe_unvisited_hosts(&Vec::from_iter(edges), urls, OutageQuery::default()).await)
    };
    for sentence in timeout(HOST_CHECK_TIMEOUT, check).await.ok().flatten().unwrap_or_default() {
        print_notice(&format!("warning: {}", escape_text(&sentence)));
    }
}

/// Like [`warn_of_unvisited_hosts`], this may find nothing.
async fn warn_of_variants(target: &SeedTarget, args: &SeedArgs, urls: &[SeedUrl]) {
    let check = async {
        let edges = target.list_edges(&args.regions).await.ok().filter(|_| !urls.is_empty())?;
        Some(headers::describe_variants(edges.first()?, urls).await)
    };
    for sentence in timeout(HOST_CHECK_TIMEOUT, check).await.ok().flatten().unwrap_or_default() {
        print_notice(&format!("warning: {sentence}"));
    }
}

fn merge_or_fail(views: Vec<SeedView>) -> Result<SeedView, CommandError> {
    merge_views(views).ok_or_else(|| CommandError::Usage("no URLs to seed".to_owned()))
}

/// Uploads files directly to the edges, without the control plane.
async fn run_push(
    target: &SeedTarget,
    dir: &Path,
    args: &SeedArgs,
    format: Format,
) -> Result<(), CommandError> {
    let pin_until =
        args.pin.as_deref().map(parse_pin_time).transpose().map_err(CommandError::Usage)?;
    let edges = target.list_edges(&args.regions).await?;
    warn_of_unvisited_hosts(target, &["/"]).await;
    let bar = progress_bar();
    let options = push::PushOptions { ttl: args.ttl, pin_until };
    let upload = push::push_dir(edges, dir, options, &bar);
    let sent = LocalSet::new().run_until(upload).await?;
    bar.finish_and_clear();
    write_result(&sent, format, |sent| {
        let count = sent.urls;
        let mut text = format!(
            "uploaded: {count} URLs{}\n\n{}",
            format_pin(pin_until),
            progress_table(&sent.edges)
        );
        text.push_str(&format_failures(&sent.failures));
        text
    })?;
    if sent.failures.is_empty() { Ok(()) } else { Err(incomplete_error()) }
}

async fn build_order(args: &SeedArgs, target: &SeedTarget) -> Result<SeedOrder, CommandError> {
    let pin_until =
        args.pin.as_deref().map(parse_pin_time).transpose().map_err(CommandError::Usage)?;
    let mut visitors = Visitors::read(&args.visit)?;
    headers::check_names(&visitors.headers)?;
    let (prefixes, plain): (Vec<&String>, Vec<_>) =
        args.urls.iter().partition(|url| url_input::is_prefix(url));
    let plain = plain.into_iter().map(|url| SeedUrl::new(url_input::parse_url(url)?));
    let mut urls: Vec<SeedUrl> = plain.collect::<Result<_, _>>().map_err(CommandError::Usage)?;
    for url in &mut urls {
        url.is_start = args.for_outage.is_some() && url.url == "/";
    }
    if let Some(file) = &args.manifest {
        urls.extend(url_list::read_urls(&file.to_string_lossy(), args.ca.as_deref()).await?);
    }
    if let Some(source) = &args.sitemap {
        urls.extend(url_list::read_pages(source, args.ca.as_deref()).await?);
    }
    for prefix in prefixes.into_iter().chain(&args.prefix) {
        let start = prefix.trim().trim_end_matches('*');
        let start = if start.is_empty() { "/" } else { start };
        let prefix = url_input::parse_url(start).map_err(CommandError::Usage)?;
        urls.extend(list_prefix(&prefix, target).await?);
    }
    if args.crawl {
        urls = crawl::crawl_sites(&urls, &visitors.headers, args, target).await?;
    }
    let lines = format_headers(&visitors.headers);
    let named = urls.into_iter().map(|url| url.with_headers(lines.clone()));
    urls = named.collect::<Result<_, _>>().map_err(CommandError::Usage)?;
    if !visitors.visits.is_empty() {
        urls.extend(crawl::probe_visits(&mut visitors, args, target).await?);
    }
    urls.sort_by(|a, b| (&a.url, &a.headers).cmp(&(&b.url, &b.headers)));
    urls.dedup_by(|a, b| a.url == b.url && a.headers == b.headers);
    if visitors.headers.contains_key(COOKIE) {
        headers::limit_cookies(
            &target.list_edges(&args.regions).await?,
            &mut urls,
            &visitors.headers,
        )
        .await?;
    }
    if urls.is_empty() {
        return Err(CommandError::Usage("no URLs to seed".to_owned()));
    }
    let unknown = urls.iter().filter(|url| url.size.is_none()).count();
    if unknown > 0 && unknown < urls.len() {
        print_notice(&format!(
            "{unknown} URLs have no known size: assuming that they fit into the caches"
        ));
    }
    Ok(SeedOrder {
        urls,
        regions: args.regions.clone(),
        pin_until,
        for_outage_seconds: args.for_outage.map(|time| time.get().as_secs()),
        refresh: args.refresh,
        rate: args.rate,
    })
}

/// The paths below `prefix` that the origin of a running `up` lists, with sizes.
async fn list_prefix(prefix: &str, target: &SeedTarget) -> Result<Vec<SeedUrl>, CommandError> {
    let cluster = target.as_cluster().and_then(|target| target.cluster.as_ref());
    let origins = cluster.iter().flat_map(|cluster| &cluster.origins);
    let Some(admin) = origins.filter_map(|origin| origin.admin.as_deref()).next() else {
        let text = "--prefix needs an origin that lists its paths: use --manifest or --sitemap \
                    instead";
        return Err(CommandError::Usage(text.to_owned()));
    };
    let admin = admin.parse().map_err(CommandError::Failed)?;
    let listed = list_origin(&admin).await?;
    let matching = listed.into_iter().filter(|object| object.path.as_str().starts_with(prefix));
    let urls = matching.map(|object| {
        let url = SeedUrl::new(object.path.to_string()).map_err(CommandError::Failed)?;
        Ok(SeedUrl { size: object.size, ..url })
    });
    let urls: Vec<SeedUrl> = urls.collect::<Result<_, CommandError>>()?;
    if urls.is_empty() {
        let text = format!("--prefix {prefix}: the origin lists no path with this prefix");
        return Err(CommandError::Usage(text));
    }
    Ok(urls)
}

/// Parses `--pin`: a duration from now such as `2h`, or a timestamp.
fn parse_pin_time(text: &str) -> Result<Timestamp, String> {
    if let Ok(span) = text.parse::<HumanDuration>() {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        return Ok(Timestamp::from_unix(now + span.get()));
    }
    let rule = "must be a duration such as 2h, or a time such as 2026-12-24T08:00:00Z";
    text.parse().map_err(|_rule: String| format!("--pin {text}: {rule}"))
}

fn progress_bar() -> ProgressBar {
    let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
    if let Ok(style) = ProgressStyle::with_template("{bar:40} {human_pos} of {human_len}  {msg}") {
        bar.set_style(style);
    }
    bar
}

fn format_seed(view: &SeedView) -> String {
    let replayed = if view.replayed { " (already requested before; not repeated)" } else { "" };
    let urls = if view.urls == 1 { "URL" } else { "URLs" };
    let mut text = format!(
        "{}: {} {urls}{}{replayed}\nid {}\n\n{}",
        view.state.as_str(),
        view.urls,
        format_pin(view.pin_until),
        view.id,
        progress_table(&view.edges)
    );
    text.push_str(&format_failures(&view.failures));
    for url in view.differing.iter().take(MAX_LISTED) {
        text.push_str(&format!("\n{url}: the edges have different content"));
    }
    text
}

fn format_pin(until: Option<Timestamp>) -> String {
    until.map(|until| format!(", pinned until {until}")).unwrap_or_default()
}

fn format_failures(failures: &[SeedFailure]) -> String {
    let line =
        |failure: &SeedFailure| format!("\n{} at {}: {}", failure.url, failure.edge, failure.why);
    failures.iter().take(MAX_LISTED).map(line).collect()
}

fn progress_table(edges: &[SeedProgress]) -> Table {
    let mut table = Table::default()
        .text_col("edge")
        .text_col("region")
        .num_col("cached")
        .num_col("fetched")
        .num_col("failed")
        .num_col("remaining")
        .num_col("bytes")
        .text_col("");
    for edge in edges {
        table.add_row([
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

fn format_seeds(seeds: &[SeedView]) -> String {
    if seeds.is_empty() {
        return "no seeds".to_owned();
    }
    let titles = ["id", "time", "token", "state"];
    let table = titles.into_iter().fold(Table::default(), Table::text_col);
    let mut table = table.num_col("urls").num_col("edges");
    for seed in seeds {
        table.add_row([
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

fn check_seed(view: &SeedView) -> Result<(), CommandError> {
    match view.state {
        SeedState::Done | SeedState::Running => Ok(()),
        SeedState::Cancelled => Err(CommandError::Failed("the seed was cancelled".to_owned())),
        SeedState::Incomplete
            if !view.differing.is_empty()
                && view.edges.iter().all(|edge| edge.left == 0 && edge.failed == 0) =>
        {
            let text = "all URLs are cached, but the edges have different content. That is normal \
                        for pages with a time or a nonce; otherwise purge them and seed again";
            Err(CommandError::Failed(text.to_owned()))
        }
        SeedState::Incomplete => Err(incomplete_error()),
    }
}

fn incomplete_error() -> CommandError {
    let text = "some edges did not cache all URLs: see above. Seed again after an error; for a \
                response that may not be cached, meridian outage --url URL has advice";
    CommandError::Failed(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::parse_pin_time;

    #[test]
    fn pins_end_after_a_duration_or_at_a_time() {
        assert_eq!(
            parse_pin_time("2026-12-24T08:00:00Z").unwrap().to_string(),
            "2026-12-24T08:00:00Z"
        );
        assert!(parse_pin_time("1h").unwrap() > parse_pin_time("1m").unwrap());
        assert!(parse_pin_time("soon").unwrap_err().contains("such as 2h"));
    }
}
