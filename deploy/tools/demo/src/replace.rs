//! The origin is down, and every edge is replaced by one with an empty cache. The site stays up,
//! because each edge hands its cache over before it exits.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use meridian_control_wire::purge::PurgeSpec;
use meridian_control_wire::selector::Selector;
use meridian_report::client::Client;
use meridian_support::cluster::EdgeEntry;
use meridian_support::error::CommandError;
use rustix::process::Signal;
use serde_json::json;

use crate::clients::ClientPool;
use crate::cluster::{ClusterOptions, DemoCluster, signal_edge};
use crate::load::Paths;
use crate::report::{Bound, Report};
use crate::results::format_share;
use crate::wait::{connect, wait_until};

/// Pages that clients request meanwhile. A request can move a page, so most get none until the end.
const BUSY_PAGES: usize = 10;
const PURGED_PAGES: usize = 10;
const CLIENTS: usize = 2;

pub(crate) async fn run(report: &mut Report) -> Result<(), CommandError> {
    let edges = if report.is_long() { 3 } else { 2 };
    let count = if report.is_long() { 200 } else { 40 };
    let cluster = start_cluster(edges, report.broken).await?;
    let file = Paths::discover(&cluster).await?.unique;
    let build_url = |number: usize| format!("{}?page={number}", file.path());
    let pages: Arc<[String]> = (0..count).map(build_url).collect();
    let purged: Vec<String> = (count..count + PURGED_PAGES).map(build_url).collect();

    let cached = count_served(&cluster, &pages).await? + count_served(&cluster, &purged).await?;
    let text = format!("{edges} edges without disks share one cache, which has {cached} pages.");
    report.begin_phase("normal", &text);

    cluster.set_faults(&json!([{ "path": "/*", "reset": true }])).await?;
    cluster.expire_all().await?;
    let selectors = purged.iter().cloned().map(Selector::Url).collect();
    cluster.purge_everywhere(&PurgeSpec::new(selectors, false)).await?;
    let text = format!("The origin goes down, all pages expire, and {PURGED_PAGES} are purged.");
    report.begin_phase("gone", &text);
    let before = count_served(&cluster, &pages).await?;
    report.show("origin is down", "pages served", format_share(before, count));

    report.begin_phase("replace", "Each edge in turn is replaced by one with an empty cache.");
    let mut errors = 0;
    for edge in &cluster.reload_info()?.edges {
        errors += replace_edge(&cluster, edge, &pages, report).await?;
    }

    report.begin_phase("after", "Every page is requested again.");
    let after = count_served(&cluster, &pages).await?;
    let returned = count_served(&cluster, &purged).await?;
    report.show("edges are replaced", "failed requests", errors);
    report.show("all edges are new", "pages served", format_share(after, count));
    report.show("all edges are new", "purged pages served", format_share(returned, PURGED_PAGES));
    let rest = "pages were still served after every edge was replaced during an origin outage";
    report.set_answer(format_share(after, count), rest);

    let total = format!("of {count}");
    let all = Bound::Exactly(count as f64);
    let zero = Bound::Exactly(0.0);
    report.check_amount("gone: pages that are served", before as f64, &total, all);
    report.check_count("replace: failed requests", errors as f64, zero);
    report.check_amount("after: pages that are served", after as f64, &total, all);
    report.check_count("after: purged pages that are served", returned as f64, zero);
    Ok(())
}

async fn start_cluster(edges: u16, is_broken: bool) -> Result<DemoCluster, CommandError> {
    let options = ClusterOptions {
        edges,
        site: Some(ClusterOptions::long_ttl()),
        // Only the demo changes the members, not a stall of the machine.
        control_settings: Some("health.heartbeat_timeout = '30s'"),
        ..ClusterOptions::new("fra")
    };
    let cluster = DemoCluster::start(&options).await?;
    if is_broken {
        for edge in &cluster.info.edges {
            disable_handover(&cluster, edge)?;
            signal_edge(edge, Signal::TERM)?;
            cluster.wait_for_restart(edge).await?;
        }
    }
    wait_for_members(&cluster).await?;
    Ok(cluster)
}

/// Takes effect at the next start of the edge.
fn disable_handover(cluster: &DemoCluster, edge: &EdgeEntry) -> Result<(), CommandError> {
    let file = cluster.dir().join(format!("nodes/{}.toml", edge.name));
    let system = |source| CommandError::System { action: "edit the file of an edge", source };
    let config = fs::read_to_string(&file).map_err(system)?.parse::<toml::Table>();
    let mut config = config.map_err(|error| CommandError::Failed(error.to_string()))?;
    if let Some(toml::Value::Table(shield)) = config.get_mut("shield") {
        shield.insert("handover_timeout".to_owned(), "0s".into());
    }
    fs::write(&file, config.to_string()).map_err(system)
}

/// Returns the number of requests that failed meanwhile.
async fn replace_edge(
    cluster: &DemoCluster,
    edge: &EdgeEntry,
    pages: &Arc<[String]>,
    report: &Report,
) -> Result<usize, CommandError> {
    let others = connect_all(cluster.info.edges.iter().filter(|other| other.name != edge.name))?;
    let pages = Arc::clone(pages);
    let clients = ClientPool::start(CLIENTS, move |number| {
        let client = others.get(number / BUSY_PAGES % others.len().max(1)).cloned();
        let request = client.zip(pages.get(number % BUSY_PAGES).cloned());
        async move {
            let Some((client, page)) = request else { return Ok(false) };
            Ok(client.probe(&page).await?.0.is_success())
        }
    });
    signal_edge(edge, Signal::TERM)?;
    cluster.wait_for_restart(edge).await?;
    wait_for_members(cluster).await?;
    clients.run_for(Duration::from_secs(report.seconds.into()) / 4).await?;
    let requests = clients.stop().await;
    Ok(requests.iter().filter(|request| request.result != Some(true)).count())
}

async fn wait_for_members(cluster: &DemoCluster) -> Result<(), CommandError> {
    let line = format!("\nedge_peers {}\n", cluster.info.edges.len());
    for edge in &cluster.info.edges {
        let admin = connect(&edge.admin, None)?;
        let has_all = async || {
            let metrics = admin.get_bytes("/metrics").await;
            metrics.is_ok_and(|metrics| String::from_utf8_lossy(&metrics).contains(&line))
        };
        if !wait_until(has_all).await {
            return Err(CommandError::Failed(format!("{} misses another edge", edge.name)));
        }
    }
    Ok(())
}

fn connect_all<'a>(
    edges: impl Iterator<Item = &'a EdgeEntry>,
) -> Result<Vec<Client>, CommandError> {
    edges.map(|edge| Ok(connect(&edge.url, None)?)).collect()
}

/// Requests each page once, from the edges in turn.
async fn count_served(cluster: &DemoCluster, pages: &[String]) -> Result<usize, CommandError> {
    let clients = connect_all(cluster.info.edges.iter())?;
    let mut served = 0;
    for (page, client) in pages.iter().zip(clients.iter().cycle()) {
        served += usize::from(client.probe(page).await?.0.is_success());
    }
    Ok(served)
}
