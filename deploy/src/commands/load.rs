//! `meridian load`: builds a run of the load generator from the command line and the cluster.

pub(crate) mod paths;
mod plan;
mod steering;

use std::fs::Metadata;
use std::mem::take;
use std::num::{NonZeroU32, NonZeroUsize};
use std::path::Path;
use std::{io, process, thread};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use meridian_config::text::{read_all_text, read_text_file};
use meridian_config::units::{ByteSize, HumanDuration, Region};
use meridian_control_node::open_files;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_wire::Edges;
use meridian_load::catalogue::{list_origin, write_trace, write_trace_objects};
use meridian_load::compare::{compare, describe_comparison};
use meridian_load::document::{Document, wrap_lines};
use meridian_load::endpoint::Endpoint;
use meridian_load::error::LoadError;
use meridian_load::mix::{PRIVATE_PATHS, RequestMix};
use meridian_load::options::{
    CacheSettings, EdgeTarget, Entrance, ListedObject, Objects, Options, OriginStatsUrl, Pacing,
    Protocol, RegionTarget, Workload,
};
use meridian_load::plan::document::describe_plan;
use meridian_load::policies::Policy;
use meridian_load::progress::Progress;
use meridian_load::report::Report;
use meridian_load::report::document::describe_run;
use meridian_load::run::run;
use meridian_load::thresholds::Thresholds;
use meridian_load::timeline::Step;
use meridian_report::client::{Client, load_cluster_ca};
use meridian_report::url_input::check_host;
use meridian_support::error::CommandError;
use meridian_support::output::{
    Format, print_notice, warn_of_debug_build, write_file, write_result, write_text,
};
use meridian_support::runtime::runtime;
use meridian_support::signals::{Signals, on_stdin_closed};
use meridian_support::target::{EdgeAddress, Target};
use meridian_support::visit::Visitors;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::cli::load::{
    ExternalArgs, ExternalTarget, LoadArgs, LoadCommand, LoadObjectsArgs, LoadPlanArgs,
    LoadRunArgs, MixArgs, PaceArgs, ThresholdArgs, parse_region_shares,
};
use crate::commands::load::paths::{HostPaths, discover_paths, read_paths, read_sitemap};
use crate::commands::load::steering::find_entrance;

/// Runs the command.
pub(crate) fn run_load(args: LoadArgs) -> Result<(), CommandError> {
    match args.command {
        None => run_test(&args.run),
        Some(LoadCommand::Objects(objects)) => write_objects(&objects),
        Some(LoadCommand::Plan(args)) => print_plan(&args),
        Some(LoadCommand::Compare(args)) => {
            let before = read_report(&args.before)?;
            let after = read_report(&args.after)?;
            let document = describe_comparison(&before, &after);
            print_report(
                &compare(&before, &after),
                &document,
                args.json,
                false,
                args.report.as_deref(),
            )
        }
    }
}

fn write_objects(args: &LoadObjectsArgs) -> Result<(), CommandError> {
    let count = match &args.from {
        Some(trace) => {
            let (count, summary) = write_trace_objects(trace, &args.file)?;
            print_notice(wrap_lines(&summary.describe(), "").trim_end());
            count
        }
        None => {
            let private = if args.private { PRIVATE_PATHS } else { 0 };
            let lifetimes = args.lifetimes.as_ref();
            write_trace(&args.file, args.objects, private, &args.sizes, lifetimes)?;
            args.objects.get()
        }
    };
    write_text(&format!(
        "{count} objects in {file}; serve them with `meridian up --trace {file}`",
        file = args.file.display()
    ))
}

/// Runs a prediction and prints it.
fn print_plan(args: &LoadPlanArgs) -> Result<(), CommandError> {
    let plan = plan::build_plan(args)?;
    let document = describe_plan(&plan, args.lists_policies());
    print_report(&plan, &document, args.json, args.details, args.report.as_deref())
}

/// Prints the result before writing the page: a failed write must not lose the result of a long
/// run.
fn print_report<T: Serialize>(
    report: &T,
    document: &Document,
    is_json: bool,
    shows_details: bool,
    file: Option<&Path>,
) -> Result<(), CommandError> {
    let written =
        write_result(report, Format::from_flag(is_json), |_| document.render_text(shows_details));
    file.map_or(Ok(()), |file| write_file(file, &document.render_html()))?;
    written
}

/// Max size of a report. It grows with regions and edges, not with requests.
const MAX_REPORT_SIZE: u64 = 64 << 20;

/// Reads a report of an earlier run; `-` is standard input.
fn read_report(file: &Path) -> Result<Report, CommandError> {
    let is_piped = file == Path::new("-");
    let text = if is_piped {
        read_all_text(io::stdin(), MAX_REPORT_SIZE)
    } else {
        read_text_file(file, MAX_REPORT_SIZE)
    };
    let text = text.map_err(|rule| CommandError::Failed(format!("{}: {rule}", file.display())))?;
    serde_json::from_str(&text).map_err(|error| {
        let file = file.display();
        CommandError::Failed(format!("{file} is not a report of `meridian load --json`: {error}"))
    })
}

/// Runs the load and prints the report.
fn run_test(args: &LoadRunArgs) -> Result<(), CommandError> {
    open_files::raise_limit(); // each client needs a connection
    let workers = args.threads.or_else(|| thread::available_parallelism().ok());
    let mut report = runtime(workers.map_or(1, NonZeroUsize::get))?.block_on(async {
        let mut tasks = JoinSet::new();
        let options = build_options(args, &mut tasks).await?;
        if !args.steps {
            warn_of_debug_build(); // the console shows this stream as the cause of a failure
        }
        let mut signals = Signals::new(|| print_notice("SIGHUP ignored"))?;
        let stop = CancellationToken::new();
        let bar = BarProgress::new();
        let steps = JsonProgress::default();
        let progress: &dyn Progress = if args.steps { &steps } else { &bar };
        if args.steps {
            let stop = stop.clone();
            on_stdin_closed(move || stop.cancel());
        }
        let mut running = Box::pin(run(options, progress, stop.clone()));
        let report = tokio::select! { // the load run continues after a signal, until it has stopped
            report = &mut running => report,
            _ = signals.recv() => {
                stop.cancel(); // the report covers the requests so far
                tokio::select! {
                    report = running => report,
                    _ = signals.recv() => process::exit(1),
                }
            }
        };
        bar.0.finish_and_clear();
        tasks.shutdown().await;
        Ok::<_, CommandError>(report?)
    })?;
    let ThresholdArgs { min_hits, max_errors, max_p99 } = args.thresholds;
    let thresholds = Thresholds { min_hits, max_errors, max_p99: max_p99.map(HumanDuration::get) };
    report.failed_thresholds = thresholds.list_failures(&report);
    let document = describe_run(&report);
    print_report(&report, &document, args.target.json, args.details, args.report.as_deref())?;
    check_report(&report, args.steps)
}

/// Fails if no request of the run succeeded, visitors reached no page, or a threshold failed.
fn check_report(report: &Report, is_for_console: bool) -> Result<(), CommandError> {
    if report.total.requests > 0 && report.total.served == 0 {
        let text = format!("none of {} requests succeeded", report.total.requests);
        return Err(CommandError::Failed(text));
    }
    let stranded = report.visitors.as_ref().filter(|visitors| visitors.page_views == 0);
    if let Some(visitors) = stranded {
        let advice = if is_for_console {
            "If that is one of your sites, enter its host"
        } else {
            "Name that address with --target, or its host with --host"
        };
        let cause = visitors.redirect.as_ref();
        let cause = cause.map(|url| format!(": / redirects to {url:?}. {advice}"));
        return Err(CommandError::Failed(format!(
            "no visitor reached a page{}",
            cause.unwrap_or_default()
        )));
    }
    if !report.failed_thresholds.is_empty() {
        return Err(CommandError::Failed(report.failed_thresholds.join("; ")));
    }
    Ok(())
}

/// `tasks` gets those that must run as long as the load.
async fn build_options(
    args: &LoadRunArgs,
    tasks: &mut JoinSet<()>,
) -> Result<Options, CommandError> {
    let mut visitors = Visitors::read(&args.visit)?;
    visitors.check_sendable()?;
    let external = &args.foreign;
    let host = external.host.as_deref();
    host.map_or(Ok(()), check_host)
        .map_err(|rule| CommandError::Usage(format!("--host: {rule}")))?;
    let is_third_party = !external.target.is_empty();
    let mut site_host = None;
    let mut other_regions = Vec::new();
    let mut cluster = None;
    let (regions, origins, listing, admins) = if is_third_party {
        let mut regions = external_regions(&external.target, external.region_cache)?;
        let mut origins = external.origin_stats.clone();
        if let Some(ca) = &external.ca {
            let edges = regions.iter_mut().flat_map(|region| &mut region.edges);
            let edges = edges.map(|edge| &mut edge.url);
            for server in edges.chain(origins.as_mut().map(|origin| &mut origin.server)) {
                *server = server.clone().with_ca_file(ca).map_err(CommandError::Usage)?;
            }
        }
        (regions, origins.into_iter().collect(), None, Vec::new())
    } else {
        let target = Target::find(&args.target)?;
        // With `preserve_host`, the address of each edge would have its own responses.
        let site = target.cluster.as_ref().and_then(|cluster| cluster.site.as_deref());
        site_host = site.and_then(|url| url.strip_prefix("http://")).map(str::to_owned);
        let origins = target.cluster.iter().flat_map(|cluster| &cluster.origins);
        let origins = origins.filter_map(|origin| origin.admin.as_deref());
        let origins: Vec<Endpoint> = origins.map(parse_endpoint).collect::<Result<_, _>>()?;
        let edges = target.edges_in(None).await?;
        let admins = edges.iter().map(|edge| target.edge_reader(edge)).collect::<Result<_, _>>()?;
        let mut regions = group_edges(edges)?;
        other_regions = split_off_others(&mut regions, args.regions.as_deref())?;
        for regions in [&mut regions, &mut other_regions] {
            authorize_admins(&target, regions).await?;
            mark_members(&target, regions).await;
        }
        cluster = Some(target);
        let listing = origins.first().cloned();
        (regions, origins.into_iter().map(OriginStatsUrl::for_origin).collect(), listing, admins)
    };
    let shares = args.regions.as_deref().map(parse_region_shares).transpose();
    let (workload, host) = if visitors.visits.is_empty() {
        build_workload(args, listing.as_ref(), &admins, &regions, site_host.as_deref()).await?
    } else {
        build_replay(args, &mut visitors, &admins, &regions, site_host.as_deref()).await?
    };
    let entrance = match (&cluster, &workload) {
        (Some(target), Workload::Visitors { .. }) => find_entrance(target, &regions, tasks).await?,
        _ => Entrance::Edges,
    };
    // These two would pass or fail depending on what earlier traffic has cached.
    let needs_warm_cache = args.thresholds.min_hits.is_some() || args.thresholds.max_p99.is_some();
    Ok(Options {
        regions,
        other_regions,
        entrance,
        workload,
        origins,
        is_third_party,
        caches: cache_model(external),
        host: external.host.clone().or(host),
        default_host: site_host,
        headers: visitors.headers,
        mix: build_mix(&args.mix),
        requests: args.requests,
        duration: args.duration.map(HumanDuration::get),
        compares_policies: args.target.json,
        warm_up: args.warm_up.unwrap_or_default(),
        repeats_visits: needs_warm_cache && args.warm_up.is_none(),
        pacing: build_pace(&args.pace),
        connections: args.connections,
        protocol: args.http2.map_or(Protocol::Http1, |streams| Protocol::Http2 { streams }),
        shares: shares
            .map_err(|rule| CommandError::Usage(format!("--regions: {rule}")))?
            .unwrap_or_default(),
        seed: args.seed,
        timeout: args.timeout.get(),
    })
}

/// The cache size and eviction policy to simulate, unless the cluster itself reports them.
fn cache_model(args: &ExternalArgs) -> Option<CacheSettings> {
    let is_foreign = !args.target.is_empty();
    if !is_foreign && args.store.is_none() && args.policy.is_none() && args.disk.is_none() {
        return None;
    }
    let is_other = is_foreign && !args.region_cache;
    let default = if is_other { Policy::Lru } else { CacheSettings::EDGE_POLICY };
    Some(CacheSettings {
        policy: args.policy.unwrap_or(default),
        memory: args.store.map(ByteSize::get),
        overhead: if is_other { 0 } else { CacheSettings::EDGE_OVERHEAD },
        disk: args.disk.map(ByteSize::get),
    })
}

fn build_mix(args: &MixArgs) -> RequestMix {
    let MixArgs { once, scan, private, missing, flash_crowd } = *args;
    RequestMix { once, scan, private, missing, flash_crowd }
}

fn build_pace(args: &PaceArgs) -> Pacing {
    let day = args.day.map(HumanDuration::get);
    match (args.rate, args.speed) {
        (Some(per_second), _) => Pacing::Rate { per_second, day },
        (None, Some(speed)) => Pacing::Trace { speed },
        (None, None) => Pacing::ClosedLoop {
            think_time: args.think.map(HumanDuration::get).unwrap_or_default(),
        },
    }
}

/// Treats external caches as edges, in the regions that their arguments name, or else in a single
/// region.
fn external_regions(
    targets: &[ExternalTarget],
    is_member: bool,
) -> Result<Vec<RegionTarget>, CommandError> {
    let invalid = |rule: String| CommandError::Failed(format!("invalid name of a target: {rule}"));
    let mut regions = Vec::new();
    for (target, number) in targets.iter().zip(1..) {
        let name = format!("target-{number}").parse().map_err(invalid)?;
        let region = target.region.clone().map_or_else(|| "target".parse().map_err(invalid), Ok)?;
        add_edge(
            &mut regions,
            region,
            EdgeTarget { name, url: target.url.clone(), admin: None, is_member },
        );
    }
    Ok(regions)
}

fn add_edge(regions: &mut Vec<RegionTarget>, name: Region, edge: EdgeTarget) {
    match regions.iter_mut().find(|region| region.name == name) {
        Some(region) => region.edges.push(edge),
        None => regions.push(RegionTarget { name, edges: vec![edge] }),
    }
}

fn group_edges(edges: Vec<EdgeAddress>) -> Result<Vec<RegionTarget>, CommandError> {
    let mut regions = Vec::new();
    for edge in edges {
        let target = EdgeTarget {
            name: edge.name,
            url: parse_endpoint(&edge.url)?,
            admin: Some(parse_endpoint(&edge.admin)?),
            is_member: false,
        };
        add_edge(&mut regions, edge.region, target);
    }
    Ok(regions)
}

/// Removes the regions that `--regions` does not name, and returns them.
fn split_off_others(
    regions: &mut Vec<RegionTarget>,
    wanted: Option<&str>,
) -> Result<Vec<RegionTarget>, CommandError> {
    let Some(wanted) = wanted else { return Ok(Vec::new()) };
    let wanted = Vec::from_iter(wanted.split(',').filter_map(|part| part.split('=').next()));
    let is_known = |name: &str| regions.iter().any(|region| region.name.as_str() == name);
    if let Some(name) = wanted.iter().find(|name| !is_known(name)) {
        return Err(CommandError::Usage(format!("--regions: no edge in {name:?}")));
    }
    Ok(regions.extract_if(.., |region| !wanted.contains(&region.name.as_str())).collect())
}

/// Gives the admin listener of each edge its token, and the CA of the cluster.
async fn authorize_admins(
    target: &Target,
    regions: &mut [RegionTarget],
) -> Result<(), CommandError> {
    let ca = load_cluster_ca().map_err(CommandError::Usage)?;
    let connector = ca.map(|ca| ca.build_connector(NodeRole::Edge)).transpose();
    let connector = connector.map_err(|error| CommandError::Failed(error.to_string()))?;
    for edge in regions.iter_mut().flat_map(|region| &mut region.edges) {
        let Some(mut admin) = edge.admin.take() else { continue };
        let generated = Client::for_edge(&admin.to_string(), None)?.find_generated_token().await;
        if let Some(connector) = &connector {
            admin = admin.with_connector(connector.clone());
        }
        edge.admin = Some(admin.with_token(generated.or(target.read_token()).as_deref()));
    }
    Ok(())
}

/// Marks the edges that the control plane lists as members of a region cache.
async fn mark_members(target: &Target, regions: &mut [RegionTarget]) {
    if regions.iter().all(|region| region.edges.len() == 1) {
        return;
    }
    let registered = match target.control.get_edge_state::<Edges>("/v1/edges").await {
        Ok(registered) => registered.edges,
        Err(error) => {
            return print_notice(&format!("assuming a separate cache at each edge: {error}"));
        }
    };
    for edge in regions.iter_mut().flat_map(|region| &mut region.edges) {
        edge.is_member = registered.iter().any(|view| view.name == edge.name && view.region_cache);
    }
}

fn refuse_list_options(args: &LoadRunArgs, given: &str) -> Result<(), CommandError> {
    let refuse = |flag| Err(CommandError::Usage(format!("{flag} cannot be used with {given}")));
    args.find_list_option().map_or(Ok(()), refuse)
}

fn count_default_visitors(args: &LoadRunArgs, regions: &[RegionTarget]) -> NonZeroU32 {
    let regions = u32::try_from(regions.len()).ok().and_then(NonZeroU32::new);
    args.connections.saturating_mul(regions.unwrap_or(NonZeroU32::MIN))
}

/// Like [`build_workload`], for recorded visits.
async fn build_replay(
    args: &LoadRunArgs,
    visitors: &mut Visitors,
    admins: &[Client],
    regions: &[RegionTarget],
    site_host: Option<&str>,
) -> Result<(Workload, Option<String>), CommandError> {
    refuse_list_options(args, "--visit")?;
    let host = visitors.find_listed_site(admins).await?.map(|site| site.authority().to_owned());
    if let Some(edge) = regions.iter().flat_map(|region| &region.edges).next() {
        let url = edge.url.to_string();
        let (scheme, address) = url.split_once("://").unwrap_or_default();
        let named = args.foreign.host.as_deref().or(host.as_deref()).or(site_host);
        visitors.move_to_site(&format!("{scheme}://{}", named.unwrap_or(address)));
    }
    let count = args.visitors.unwrap_or_else(|| count_default_visitors(args, regions));
    Ok((Workload::Visitors { count, visits: take(&mut visitors.visits) }, host))
}

/// Builds the workload. Also returns the `Host` to send, if the source of the paths names one.
async fn build_workload(
    args: &LoadRunArgs,
    origin: Option<&Endpoint>,
    admins: &[Client],
    regions: &[RegionTarget],
    site_host: Option<&str>,
) -> Result<(Workload, Option<String>), CommandError> {
    if let Some(count) = args.visitors {
        refuse_list_options(args, "--visitors")?;
        return Ok((Workload::Visitors { count, visits: Vec::new() }, None));
    }
    if let Some(file) = &args.trace {
        let is_pipe = |found: Metadata| !found.is_file() && !found.is_dir();
        if file == Path::new("-") || file.metadata().is_ok_and(is_pipe) {
            let file = file.display();
            let text = format!("--trace {file} is read several times: save it to a file first");
            return Err(CommandError::Usage(text));
        }
        return Ok((Workload::Trace { file: file.clone() }, None));
    }
    let with_host = |found: HostPaths| (Objects::Listed(found.paths), found.host);
    let (objects, host) = match (args.objects, &args.paths, &args.sitemap, origin) {
        (Some(count), ..) => (Objects::Numbered { count, sizes: args.sizes.clone() }, None),
        (_, Some(file), ..) => (Objects::Listed(read_paths(args, file).await?), None),
        (_, _, Some(source), _) => with_host(read_sitemap(args, source).await?),
        (.., Some(origin)) => (Objects::Listed(fetch_listing(origin).await?), None),
        (None, None, None, None) => {
            let edge = regions.iter().flat_map(|region| &region.edges).next();
            let edge = edge.ok_or_else(|| CommandError::Failed("there is no edge".to_owned()))?;
            let Some(found) =
                discover_paths(args, admins, &edge.url.to_string(), site_host).await?
            else {
                let count = count_default_visitors(args, regions);
                print_notice(&format!(
                    "found no cached URLs and no sitemap: browsing with --visitors {count}"
                ));
                return Ok((Workload::Visitors { count, visits: Vec::new() }, None));
            };
            with_host(found)
        }
    };
    Ok((Workload::Zipf { objects, alpha: args.alpha.unwrap_or_default() }, host))
}

/// The paths that the origin lists.
async fn fetch_listing(origin: &Endpoint) -> Result<Vec<ListedObject>, CommandError> {
    list_origin(origin)
        .await
        .inspect_err(|_error| {
            print_notice("use --paths, --objects or --trace instead");
        })
        .map_err(CommandError::from)
}

fn parse_endpoint(url: &str) -> Result<Endpoint, CommandError> {
    url.parse().map_err(|rule| CommandError::Load(LoadError::Options { rule }))
}

/// A progress bar on standard error, if that is a terminal.
struct BarProgress(ProgressBar);

impl BarProgress {
    fn new() -> Self {
        let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
        let style = "{bar:40} {percent:>3} %  {human_pos} of {human_len}  {per_sec}  {msg}";
        if let Ok(style) = ProgressStyle::with_template(style) {
            bar.set_style(style);
        }
        Self(bar)
    }
}

impl Progress for BarProgress {
    fn advance(&self, done: u64, failed: u64, total: u64) {
        self.0.set_length(total);
        self.0.set_position(done);
        if failed > 0 {
            self.0.set_message(format!("{failed} errors"));
        }
    }
}

/// Writes each second as a line of JSON to standard error.
#[derive(Default)]
struct JsonProgress(Mutex<(u64, u64)>);

/// A progress line of `JsonProgress`.
#[derive(Serialize)]
struct StepLine<'s> {
    sent: u64,
    of: u64,
    step: &'s Step,
}

impl Progress for JsonProgress {
    fn advance(&self, done: u64, _failed: u64, total: u64) {
        *self.0.lock() = (done, total);
    }

    fn report_step(&self, step: &Step) {
        let (sent, total) = *self.0.lock();
        if let Ok(line) = serde_json::to_string(&StepLine { sent, of: total, step }) {
            print_notice(&line);
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_support::target::EdgeAddress;

    use super::{external_regions, group_edges, split_off_others};

    fn edge(name: &str, region: &str) -> EdgeAddress {
        EdgeAddress {
            name: name.parse().unwrap(),
            region: region.parse().unwrap(),
            url: "http://127.0.0.1:1".to_owned(),
            admin: "http://127.0.0.1:2".to_owned(),
        }
    }

    #[test]
    fn reports_may_have_a_byte_order_mark() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("before.json");
        std::fs::write(&file, "\u{feff}{\"no\": 1}").unwrap();
        let error = super::read_report(&file).unwrap_err().to_string();
        assert!(error.contains("missing field"), "it was read as JSON: {error}");
        let error = super::read_report(&folder.path().join("none")).unwrap_err().to_string();
        assert!(error.contains("none: cannot be read"), "{error}");
    }

    #[test]
    fn targets_may_have_a_region() {
        let summary = |texts: &[&str]| {
            let all: Vec<_> = texts.iter().map(|text| text.parse().unwrap()).collect();
            let regions = external_regions(&all, false).unwrap();
            let summary = regions.iter().map(|r| format!("{}:{}", r.name, r.edges.len()));
            summary.collect::<Vec<_>>().join(" ")
        };
        assert_eq!(summary(&["http://a:1", "http://b"]), "target:2");
        assert_eq!(summary(&["fra=http://a:1", "iad=http://b", "fra=http://c"]), "fra:2 iad:1");
        assert!("f/a=http://a".parse::<crate::cli::load::ExternalTarget>().is_err());
    }

    #[test]
    fn selects_edges_by_region() {
        let edges = || vec![edge("fra-1", "fra"), edge("iad-1", "iad"), edge("fra-2", "fra")];
        let summary = |named| {
            let mut regions = group_edges(edges()).unwrap();
            let others = split_off_others(&mut regions, named).unwrap();
            assert_eq!(regions.len() + others.len(), 2);
            let summary = regions.iter().map(|r| format!("{}:{}", r.name, r.edges.len()));
            summary.collect::<Vec<_>>().join(" ")
        };
        assert_eq!(summary(None), "fra:2 iad:1");
        assert_eq!(summary(Some("fra=2")), "fra:2");
        let mut regions = group_edges(edges()).unwrap();
        let error = split_off_others(&mut regions, Some("fra,nrt")).unwrap_err();
        assert!(error.to_string().contains("\"nrt\""), "{error}");
        assert_eq!(error.exit_code(), 2.into());
    }
}
