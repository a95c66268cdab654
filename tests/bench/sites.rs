//! Many run-time sites: the cost of storing them, the CPU time of a new edge, and the delay of a
//! purge behind site changes.
//!
//! ```text
//! cargo build --release && cargo run --release -p meridian-tests --example bench sites
//! ```
//!
//! Optional arguments: the number of sites (10,000), then options of `meridian up`, such as
//! `--consistency ap` or `--replicas 3`.

use std::fs;
use std::io::{self, Write};
use std::time::{Duration, Instant};

use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use meridian_tests::many_sites::{format_host, put_sites, start_new_edge};
use meridian_tests::process::{Signal, freeze, read_proc_memory};
use serde_json::json;

pub(crate) async fn run(arguments: &[String]) -> io::Result<()> {
    let sites = arguments.first().map_or(Ok(10_000), |text| text.parse::<usize>());
    let sites = sites.map_err(io::Error::other)?;
    let options = arguments.iter().skip(1).map(String::as_str);
    let cluster = Cluster::start(&options.chain(["--direct"]).collect::<Vec<_>>()).await;
    let (control, mut out, tenth) = (Control::for_cluster(&cluster), io::stdout(), sites / 10);

    let first_rate = time_writes(&control, 0..tenth).await;
    let small = measure_new_edge(&cluster, tenth).await?;
    put_sites(&control, tenth..sites - tenth, "1m").await;
    let last_rate = time_writes(&control, sites - tenth..sites).await;
    let large = measure_new_edge(&cluster, sites).await?;
    let factor = large.as_secs_f64() / small.as_secs_f64();
    writeln!(out, "ten times the sites: {factor:.1} times the CPU time")?;
    writeln!(out, "writes per second: {first_rate:.0} at first, {last_rate:.0} at last")?;

    // A frozen edge has all the changes ahead of the purge; a running one has applied some.
    let pid = cluster.edge("fra").pid.ok_or_else(|| io::Error::other("the edge has no process"))?;
    let purge = json!({"url": format!("http://{}/", format_host(0))});
    for (state, ttl) in [("running", "2m"), ("frozen", "3m")] {
        control.purge_everywhere(&purge).await;
        let frozen = (state == "frozen").then(|| freeze(pid));
        put_sites(&control, 0..tenth, ttl).await;
        let begun = Instant::now();
        drop(frozen);
        control.purge_everywhere(&purge).await;
        let time = begun.elapsed();
        writeln!(out, "purge behind {tenth} site changes at a {state} edge: {time:.0?}")?;
    }
    Ok(())
}

/// Stores these sites, and returns how many per second.
async fn time_writes(control: &Control, numbers: std::ops::Range<usize>) -> f64 {
    let (count, begun) = (numbers.len(), Instant::now());
    put_sites(control, numbers, "1m").await;
    count as f64 / begun.elapsed().as_secs_f64()
}

/// The CPU time of a new edge until it is ready, including its start.
async fn measure_new_edge(cluster: &Cluster, sites: usize) -> io::Result<Duration> {
    let begun = Instant::now();
    let mut edge = start_new_edge(cluster, &format!("new-{sites}")).await;
    let (time, pid) = (begun.elapsed(), edge.process().pid());
    let (cpu, peak) = (read_cpu_time(pid)?, read_proc_memory(pid, "VmHWM") >> 20);
    writeln!(
        io::stdout(),
        "{sites} sites at a new edge: {cpu:.2?} of CPU, ready after {time:.2?}, {peak} MiB"
    )?;
    edge.process().signal(Signal::TERM); // it unregisters, so that purges do not wait for it
    edge.process().wait().await;
    Ok(cpu)
}

/// The sum over the threads of a process, in nanoseconds rather than the ticks of `stat`.
fn read_cpu_time(pid: u32) -> io::Result<Duration> {
    let mut nanos = 0;
    for task in fs::read_dir(format!("/proc/{pid}/task"))? {
        let text = fs::read_to_string(task?.path().join("schedstat"))?;
        let running = text.split(' ').next().unwrap_or_default();
        nanos += running.parse::<u64>().map_err(io::Error::other)?;
    }
    Ok(Duration::from_nanos(nanos))
}
