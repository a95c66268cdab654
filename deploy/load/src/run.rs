//! A complete run: checks, requests, report.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use meridian_control_node::sys::platform::read_cpu_wait;
use meridian_origin_trace::reader::LeftOut;
use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::client::{Offer, open};
use crate::counts::{self, Counter, stores};
use crate::drive::{Crew, Tallies, drive};
use crate::error::LoadError;
use crate::estimate::estimates;
use crate::feed::Feed;
use crate::options::{Options, Workload};
use crate::predict::{Simulated, simulate};
use crate::progress::Progress;
use crate::report::Report;
use crate::summary::{Counted, Measured, report};
use crate::watch::Growth;
use crate::workload::{Source, survey, zipf_requests};

/// Runs the load and returns a report. After `stop` it sends no more requests and reports the
/// results so far. Errors are those that make a run impossible; failed requests are counted.
/// Dropping the future ends everything at once.
pub async fn run(
    options: Options,
    progress: &dyn Progress,
    stop: CancellationToken,
) -> Result<Report, LoadError> {
    options.check()?;
    let options = Arc::new(options);
    let (planned, left_out) = requests(&options).await?;
    let warm_up = options.warm_up;
    if warm_up >= planned {
        let rule = format!("{warm_up} of {planned} requests are warm-up: none is left to measure");
        return Err(LoadError::Options { rule });
    }
    reach(&options).await?;
    let reported = if options.stores.is_none() { stores(&options).await } else { None };
    let counter = Counter::of(&options);

    let allowed = if warm_up == 0 { u64::MAX } else { warm_up };
    let feed = Arc::new(Feed::new(Source::new(&options, planned)?, allowed));
    let (mut crew, mut sizes) = (Crew::new(&options)?, HashMap::new());
    if warm_up > 0 {
        let unmeasured = Tallies::new(&options.regions);
        (crew, _) = drive(crew, &feed, &unmeasured, (progress, warm_up), &stop).await?;
        if stop.is_cancelled() {
            return Err(LoadError::options("stopped during warm-up: nothing was measured"));
        }
        sizes = unmeasured.sizes();
        feed.go_on();
    }
    let before = if warm_up > 0 { counter.read_settled().await? } else { counter.read().await? };

    let tallies = Tallies::new(&options.regions);
    let purges = counts::purges(&options).await;
    let causes = counts::read_miss_causes(&options).await;
    let (started, worked, waited) = (Instant::now(), processor_time(), read_cpu_wait());
    let driving = drive(crew, &feed, &tallies, (progress, planned - warm_up), &stop);
    let (driven, growth) = Growth::during(driving, &counter, &before).await;
    let (_, timeline) = driven?;
    let (duration, worked) = (started.elapsed(), processor_time().saturating_sub(worked));
    let waited = read_cpu_wait().saturating_sub(waited);
    if let Some(error) = feed.failure() {
        return Err(error);
    }
    let counted = Counted::after(counter, before, duration, growth).await;
    let sent = warm_up + tallies.so_far().0;
    let stores = options.stores.or(reported.map(|(stores, _)| stores));
    let simulated = match stores {
        Some(stores) => {
            sizes.extend(tallies.sizes());
            Some(predict(&options, stores, planned, sent, sizes).await?)
        }
        None => None,
    };
    let measured = Measured {
        estimated: estimates(&options).await,
        tallies: &tallies,
        duration,
        timeline,
        worked,
        waited,
        purges: counts::purges(&options).await.saturating_sub(purges),
        threads: Handle::current().metrics().num_workers(),
        stopped: stop.is_cancelled(),
        was_filled: warm_up == 0 && reported.is_some_and(|(_, filled)| filled),
    };
    let mut report = report(&options, &measured, counted, simulated);
    report.misses_by_cause = counts::count_causes_since(&options, causes).await;
    report.notes.extend(left_out.notes());
    Ok(report)
}

/// Checks that every edge accepts connections.
async fn reach(options: &Options) -> Result<(), LoadError> {
    for edge in options.regions.iter().flat_map(|region| &region.edges) {
        if let Err(source) = open(&edge.url, Offer::Http1).await {
            let (edge, url) = (edge.name.clone(), edge.url.clone());
            return Err(LoadError::Unreachable { edge, url, source });
        }
    }
    Ok(())
}

/// Processor time of this process.
fn processor_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}

/// The number of requests, and the lines of a trace that are none; reads it to its end on a blocking
/// thread.
async fn requests(options: &Arc<Options>) -> Result<(u64, LeftOut), LoadError> {
    let Workload::Trace { file } = &options.workload else {
        return Ok((zipf_requests(options), LeftOut::default()));
    };
    let (file, options) = (file.clone(), Arc::clone(options));
    let surveyed = spawn_blocking(move || survey(&file, &options)).await;
    surveyed.map_err(LoadError::Panicked).flatten()
}

async fn predict(
    options: &Arc<Options>,
    stores: crate::options::Stores,
    planned: u64,
    sent: u64,
    sizes: HashMap<u64, u64>,
) -> Result<Simulated, LoadError> {
    let options = Arc::clone(options);
    let simulated = spawn_blocking(move || simulate(&options, stores, planned, sent, &sizes)).await;
    simulated.map_err(LoadError::Panicked).flatten()
}
