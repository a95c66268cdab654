//! Default options of a run: closed loop, one or several regions.

use std::num::{NonZeroU32, NonZeroU64};
use std::path::PathBuf;
use std::time::Duration;

use meridian_load::mix::RequestMix;
use meridian_load::options::{
    EdgeTarget, Entrance, Objects, Options, Pacing, Protocol, RegionTarget, Workload,
};
use meridian_load::progress::NoProgress;
use meridian_load::region_shares::RegionShares;
use meridian_load::report::Report;
use meridian_load::report::document::describe_run;
use meridian_load::run::run;
use tokio_util::sync::CancellationToken;

use crate::run::server::Server;

fn edge(server: &Server) -> EdgeTarget {
    let name = server.name.parse().unwrap();
    EdgeTarget { name, url: server.url(), admin: Some(server.url()), is_member: false }
}

pub(crate) fn region(name: &str, edges: &[&Server]) -> RegionTarget {
    RegionTarget {
        name: name.parse().unwrap(),
        edges: edges.iter().map(|server| edge(server)).collect(),
    }
}

pub(crate) fn options(regions: Vec<RegionTarget>, workload: Workload) -> Options {
    Options {
        regions,
        other_regions: Vec::new(),
        entrance: Entrance::Edges,
        origins: Vec::new(),
        is_third_party: false,
        caches: None,
        host: None,
        workload,
        mix: RequestMix::default(),
        requests: None,
        duration: None,
        default_host: None,
        headers: http::HeaderMap::new(),
        compares_policies: true,
        warm_up: 0,
        repeats_visits: false,
        pacing: Pacing::ClosedLoop { think_time: Duration::ZERO },
        protocol: Protocol::Http1,
        connections: NonZeroU32::new(4).unwrap(),
        shares: RegionShares::default(),
        seed: 1,
        timeout: Duration::from_secs(10),
    }
}

pub(crate) fn trace(folder: &tempfile::TempDir, text: &str) -> Workload {
    let file: PathBuf = folder.path().join("trace.csv");
    std::fs::write(&file, text).unwrap();
    Workload::Trace { file }
}

pub(crate) fn numbered(count: u64, sizes: &str) -> Workload {
    let count = NonZeroU64::new(count).unwrap();
    let objects = Objects::Numbered { count, sizes: Some(sizes.parse().unwrap()) };
    Workload::Zipf { objects, alpha: "0.9".parse().unwrap() }
}

pub(crate) fn render(report: &Report) -> String {
    describe_run(report).render_text(true)
}

pub(crate) async fn finish(options: Options) -> Report {
    let report = run(options, &NoProgress, CancellationToken::new()).await.unwrap();
    let json = serde_json::to_string(&report).unwrap();
    let read: Report = serde_json::from_str(&json).unwrap();
    assert_eq!(render(&read), render(&report), "{json}");
    report
}

/// The notes of a report, except those that any run gets on a busy machine.
pub(crate) fn filter_notes(notes: &[String]) -> Vec<&String> {
    let busy = ["the machine is busy", "the load generator was at its limit"];
    notes.iter().filter(|note| !busy.iter().any(|start| note.starts_with(*start))).collect()
}
