//! Clients that send requests continuously, and measurements of them and the edges every second.
//!
//! # Invariants
//! - The clients have their own threads and runtime, so measurements and additional clients do not
//!   delay them. But they share the machine with the cluster.
//! - Each request is counted in exactly one [`Phase`], the one in which it ended.
//! - Dropping a scene stops its clients.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use http::uri::PathAndQuery;
use meridian_load::arrivals::{Arrivals, arrive, burst};
use meridian_load::catalogue::list_origin;
use meridian_load::error::LoadError;
use meridian_load::options::Listed;
use meridian_load::seen::{Board, Seen};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::demo::pulse::Pulse;
use crate::demo::stage::Stage;
use crate::demo::story::{Second, Story, milliseconds};
use crate::demo::wait::{TIMEOUT, wait_until};
use crate::error::CommandError;
use crate::run::runtime;

/// Larger files are not used: they would measure the machine.
const LARGEST: u64 = 64 << 10;

/// Number of stored paths.
pub(crate) const STORED: usize = 40;

/// One in five requests is for a path that is not stored.
pub(crate) const UNIQUE_SHARE: f64 = 0.2;

/// Max seconds of a wait for a state of the breakers: several cool-downs, and a ramp.
const MAX_SECONDS: u32 = 120;

/// Min time between two measurements, also after a late one.
const MIN_INTERVAL: Duration = Duration::from_millis(500);

/// The paths that clients request.
#[derive(Debug, Clone)]
pub(crate) struct Paths {
    pub(crate) stored: Vec<PathAndQuery>,
    pub(crate) unique: PathAndQuery,
}

impl Paths {
    /// From the files of the origin: unique queries turn a few files into many URLs.
    pub(crate) async fn of(stage: &Stage) -> Result<Self, CommandError> {
        let listed = list_origin(&stage.origin_admin()?).await?;
        let is_small = |listed: &&Listed| listed.size.is_none_or(|size| size <= LARGEST);
        let files: Vec<_> = listed.iter().filter(is_small).map(|listed| &listed.path).collect();
        let none = || CommandError::Failed("the origin lists no small file".to_owned());
        let unique = (*files.first().ok_or_else(none)?).clone();
        let stored = files.iter().cycle().take(STORED).enumerate().map(|(number, path)| {
            PathAndQuery::try_from(format!("{}?stored={number}", path.path()))
                .map_err(|error| CommandError::Failed(error.to_string()))
        });
        Ok(Self { stored: stored.collect::<Result<_, _>>()?, unique })
    }

    /// Requests every stored path from every edge until all are stored.
    pub(crate) async fn warm(&self, stage: &Stage) -> Result<(), CommandError> {
        for edge in stage.edges()? {
            let results =
                burst(&[edge], &self.stored, self.stored.len(), Duration::ZERO, TIMEOUT).await?;
            if results.iter().any(|results| results.status != Some(200)) {
                let text = format!("a path was not cached before the demo: {results:?}");
                return Err(CommandError::Failed(text));
            }
        }
        Ok(())
    }
}

/// Running clients and their measurements.
#[derive(Debug)]
pub(crate) struct Scene<'a> {
    pub(crate) stage: &'a Stage,
    arrivals: Arrivals,
    board: Arc<Board>,
    clients: Clients,
    last: Pulse,
    next: Instant,
}

/// The thread of the clients.
#[derive(Debug)]
struct Clients {
    stop: CancellationToken,
    ended: oneshot::Receiver<Result<(), LoadError>>,
    /// Stops them on drop.
    _guard: DropGuard,
}

impl Clients {
    fn start(arrivals: &Arrivals, board: &Arc<Board>) -> Result<Self, CommandError> {
        let arrivals = Arrivals { seed: rand::random(), ..arrivals.clone() };
        let (stop, gone) = (CancellationToken::new(), CancellationToken::new());
        let (board, stopped, dropped) = (Arc::clone(board), stop.clone(), gone.clone());
        let (sender, ended) = oneshot::channel();
        let own = runtime(1)?;
        thread::spawn(move || {
            let ended =
                own.block_on(dropped.run_until_cancelled(arrive(&arrivals, &board, &stopped)));
            own.shutdown_timeout(Duration::ZERO);
            // The receiver is dropped only with the scene.
            drop(ended.map(|ended| sender.send(ended)));
        });
        Ok(Self { stop, ended, _guard: gone.drop_guard() })
    }

    /// Sends no more requests, and waits for those in flight.
    async fn finish(&mut self) -> Result<(), CommandError> {
        self.stop.cancel();
        let ended = (&mut self.ended).await;
        Ok(ended.map_err(|_gone| CommandError::Failed("the clients panicked".to_owned()))??)
    }
}

/// Measurements of one phase.
#[derive(Debug, Default)]
pub(crate) struct Phase {
    pub(crate) seen: Seen,
    pub(crate) seconds: Vec<Second>,
    /// The last status of the edges.
    pub(crate) end: Pulse,
    /// First attempts at the origin in the last second that were not probes.
    admitted: u64,
}

impl Phase {
    /// Whether all breakers are open, and let only probes through in the last second.
    pub(crate) fn is_shielded(&self) -> bool {
        let had_failures = self.seconds.last().is_some_and(|second| second.errors > 0);
        had_failures && self.admitted == 0 && self.end.all_broken()
    }

    /// Whether the breakers have had far more time and failures than they need to open.
    pub(crate) fn is_overdue(&self) -> bool {
        let failing = self.seconds.iter().filter(|second| second.errors > 0);
        failing.count() >= 8 && self.seen.unique.errors >= 60
    }

    /// The maximum over all seconds.
    pub(crate) fn most(&self, of: impl Fn(&Second) -> u64) -> f64 {
        self.seconds.iter().map(of).max().unwrap_or(0) as f64
    }
}

impl<'a> Scene<'a> {
    /// Starts the clients.
    pub(crate) async fn begin(
        stage: &'a Stage,
        paths: &Paths,
        rate: f64,
        unique_share: f64,
        timeout: Duration,
    ) -> Result<Self, CommandError> {
        // Without a limit, a machine that is too slow for the rate would queue requests until they
        // time out. The timeouts of a running cluster keep more requests in flight.
        #[expect(clippy::cast_possible_truncation, reason = "rates are small whole numbers")]
        let most_in_flight = if stage.is_own() { 2 * rate as usize } else { 4_000 };
        let arrivals = Arrivals {
            servers: stage.edges()?,
            stored: paths.stored.clone(),
            unique: paths.unique.clone(),
            unique_share,
            rate,
            most_in_flight,
            timeout,
            seed: 0, // new for each start
        };
        let (board, last) = (Arc::new(Board::default()), stage.pulse().await);
        let clients = Clients::start(&arrivals, &board)?;
        Ok(Self { stage, arrivals, board, clients, last, next: Instant::now() })
    }

    /// Measures one second.
    async fn second(&mut self, story: &mut Story, phase: &mut Phase) -> Result<(), CommandError> {
        self.next = (self.next + Duration::from_secs(1)).max(Instant::now() + MIN_INTERVAL);
        sleep_until(self.next).await;
        let (pulse, seen) = (self.stage.pulse().await, self.board.take());
        let all = seen.all();
        let second = Second {
            at: story.now(),
            phase: story.marks.last().map(|mark| mark.phase.clone()).unwrap_or_default(),
            requests: all.requests,
            hits: all.hits,
            stale: all.stale,
            errors: all.errors,
            stored_errors: seen.stored.errors,
            p50_ms: all.latency(0.5).map(milliseconds),
            p99_ms: all.latency(0.99).map(milliseconds),
            stored_p99_ms: seen.stored.latency(0.99).map(milliseconds),
            unsent: seen.unsent,
            attempts: pulse.attempts.saturating_sub(self.last.attempts),
            breaker: pulse.breaker().to_owned(),
            in_flight: pulse.in_flight,
            queue: pulse.queue,
            connections: pulse.connections,
            clients: pulse.clients,
            tasks: pulse.tasks,
            files: pulse.files,
            memory_mib: pulse.memory_mib,
        };
        phase.seen.add(&seen);
        phase.seconds.push(second.clone());
        phase.admitted = pulse.admitted_since(&self.last);
        phase.end = pulse.clone();
        self.last = pulse;
        story.second(second)
    }

    /// Measures for a number of seconds.
    pub(crate) async fn watch(
        &mut self,
        story: &mut Story,
        seconds: u32,
    ) -> Result<Phase, CommandError> {
        let mut phase = Phase::default();
        for _ in 0..seconds {
            self.second(story, &mut phase).await?;
        }
        Ok(phase)
    }

    /// Measures until a condition is true, at most for [`MAX_SECONDS`]. Returns whether it is.
    pub(crate) async fn watch_until(
        &mut self,
        story: &mut Story,
        is_done: impl Fn(&Phase) -> bool,
    ) -> Result<(Phase, bool), CommandError> {
        let mut phase = Phase::default();
        for _ in 0..MAX_SECONDS {
            self.second(story, &mut phase).await?;
            if is_done(&phase) {
                return Ok((phase, true));
            }
        }
        Ok((phase, false))
    }

    /// Measures until all breakers are closed and nothing from before is in flight. Returns whether
    /// they closed.
    pub(crate) async fn watch_recovery(
        &mut self,
        story: &mut Story,
    ) -> Result<(Phase, bool), CommandError> {
        let mut phase = Phase::default();
        for _ in 0..MAX_SECONDS {
            self.second(story, &mut phase).await?;
            if phase.end.all_closed() {
                phase.seen.add(&self.drain().await?);
                // The last failures may have opened one again.
                if self.stage.pulse().await.all_closed() {
                    return Ok((phase, true));
                }
            }
        }
        Ok((phase, false))
    }

    /// Pauses the clients until nothing is in flight, so that no late result counts for the next
    /// phase. Returns the results since the last second.
    pub(crate) async fn drain(&mut self) -> Result<Seen, CommandError> {
        self.clients.finish().await?;
        // Fetches in the background; other clients of a running cluster may keep it busy.
        wait_until(async || self.stage.pulse().await.in_flight == 0).await;
        let seen = self.board.take();
        self.clients = Clients::start(&self.arrivals, &self.board)?;
        self.next = Instant::now();
        Ok(seen)
    }

    /// Stops the clients. Returns the results since the last second.
    pub(crate) async fn end(mut self) -> Result<Seen, CommandError> {
        self.clients.finish().await?;
        Ok(self.board.take())
    }
}
