//! Trials: the current and a proposed version of a site, replayed side by side on live requests.
//!
//! For `meridian site try`. Requests only queue a copy of themselves ([`shadow`]), so nothing here
//! affects a response. The replay ([`simulation`]) runs on a thread that serves no clients.
//! `meridian tune` uses both for a [`recording`].

mod parts;
pub mod recording;
pub(crate) mod shadow;
mod simulation;

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use meridian_control_wire::traffic::{OTHER_NAME, PARAMETER, REPEATED_QUERY};
use meridian_control_wire::trial::{Conflict, TrialCounts, TrialReport, TrialRequest};
use meridian_edge_base::message::host;
use meridian_edge_semantics::last_resort::is_redirect;
use parking_lot::{Mutex, RwLock};

use crate::site::Site;
use crate::traffic::findings::Suspect;
use crate::traffic::inputs::RequestInputs;
use crate::traffic::set_cookies::{list_needed_cookies, list_set_cookies};
use crate::trials::recording::Recorder;
use crate::trials::shadow::{ResponseSource, ShadowQueue, ShadowRequest, ShadowResponse};
use crate::trials::simulation::{CacheResult, CurrentIds, SimulatedOutcome, Simulation};

/// Max concurrent trials, for different sites. Each may take about 70 MB.
const MAX_TRIALS: usize = 4;
const MAX_DURATION: Duration = Duration::from_hours(1);
const MAX_EXAMPLES: usize = 10;
const MAX_INPUTS: usize = 32;
/// How long the report of an ended trial waits for its reader.
const REPORT_RETENTION: Duration = Duration::from_secs(60);

/// Why a trial does not start.
#[derive(Debug, thiserror::Error)]
pub enum TrialError {
    #[error("a trial lasts from one second to one hour")]
    InvalidDuration,
    #[error("another trial of this site is running")]
    Running,
    #[error("{MAX_TRIALS} trials of other sites are running")]
    TooMany,
}

#[derive(Debug, Default)]
pub struct Trials {
    is_active: AtomicBool,
    by_site: RwLock<HashMap<String, Arc<Trial>>>,
    /// The queue of a recording, which gets the requests of all sites.
    recording: RwLock<Option<Arc<Mutex<ShadowQueue>>>>,
}

pub struct Trial {
    id: String,
    ends_at: Instant,
    queue: Arc<Mutex<ShadowQueue>>,
    replay: Mutex<Replay>,
}

struct Replay {
    current: Simulation,
    proposed: Simulation,
    report: TrialReport,
    /// A URL for each example that has not been checked yet.
    suspects: Vec<Suspect>,
    /// A client would lose its session cookie, or get the private response of another, whose
    /// credential may even be in its path. Whether pages are stable is then irrelevant.
    is_unsafe: bool,
    /// In all conflicts, the requests differed only in analytics cookies and parameters.
    is_analytics_only: bool,
    /// In all conflicts, they differed in analytics only, and in a parameter. Unlike
    /// `is_analytics_only`, this includes pages that the current site does not cache.
    is_click_id_only: bool,
}

impl fmt::Debug for Trial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Trial").field("id", &self.id).finish_non_exhaustive()
    }
}

impl Trials {
    pub fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// Starts a trial, or returns the one with the same id.
    pub fn start(
        &self,
        request: &TrialRequest,
        [current, proposed]: [Arc<Site>; 2],
        now: Instant,
    ) -> Result<Arc<Trial>, TrialError> {
        let duration = Duration::from_secs(request.seconds);
        if duration.is_zero() || duration > MAX_DURATION {
            return Err(TrialError::InvalidDuration);
        }
        let mut trials = self.by_site.write();
        match trials.get(&current.name) {
            Some(trial) if trial.id == request.id => return Ok(Arc::clone(trial)),
            Some(trial) if now < trial.ends_at => return Err(TrialError::Running),
            None if trials.len() >= MAX_TRIALS => return Err(TrialError::TooMany),
            Some(_) | None => {}
        }
        let name = current.name.clone();
        let id = request.id.clone();
        let replay = Mutex::new(Replay {
            current: Simulation::new(current),
            proposed: Simulation::new(proposed),
            report: TrialReport { id: id.clone(), ..TrialReport::default() },
            suspects: Vec::new(),
            is_unsafe: false,
            is_analytics_only: true,
            is_click_id_only: true,
        });
        let trial = Arc::new(Trial { id, ends_at: now + duration, queue: Arc::default(), replay });
        trials.insert(name, Arc::clone(&trial));
        self.is_active.store(true, Ordering::Relaxed);
        Ok(trial)
    }

    pub fn start_recording(&self) -> Recorder {
        let queue = Arc::new(Mutex::new(ShadowQueue::for_recording()));
        *self.recording.write() = Some(Arc::clone(&queue));
        self.is_active.store(true, Ordering::Relaxed);
        Recorder { queue }
    }

    pub fn stop_recording(&self) {
        *self.recording.write() = None;
    }

    pub fn find(&self, site: &str) -> Option<Arc<Trial>> {
        self.by_site.read().get(site).cloned()
    }

    /// The queue for a request of `site`, if a trial of it or a recording is running.
    pub(crate) fn find_queue(&self, site: &str, now: Instant) -> Option<Arc<Mutex<ShadowQueue>>> {
        let trial = self.find(site).filter(|trial| now < trial.ends_at);
        trial.map(|trial| Arc::clone(&trial.queue)).or_else(|| self.recording.read().clone())
    }

    pub fn remove(&self, site: &str) -> Option<Arc<Trial>> {
        self.by_site.write().remove(site)
    }

    /// Replays the queued requests, and drops abandoned trials. Blocks.
    pub fn replay_queued(&self, now: Instant) {
        let mut trials = self.by_site.write();
        let running: Vec<_> = trials.values().cloned().collect();
        trials.retain(|_, trial| now < trial.ends_at + REPORT_RETENTION);
        let is_active = !trials.is_empty() || self.recording.read().is_some();
        self.is_active.store(is_active, Ordering::Relaxed);
        drop(trials);
        running.iter().for_each(|trial| drop(trial.report(now)));
    }
}

impl Trial {
    /// The report, including all requests that have ended. Blocks.
    pub fn report(&self, now: Instant) -> TrialReport {
        let mut replay = self.replay.lock();
        let queue = std::mem::take(&mut *self.queue.lock());
        replay.report.skipped += queue.skipped;
        for (request, source) in queue.requests {
            replay.add_request(&request, source.map(ResponseSource::into_response).as_ref());
        }
        TrialReport { running: now < self.ends_at, ..replay.report.clone() }
    }

    /// Takes the suspects for a check, so that each is checked once. Blocks.
    pub fn take_suspects(&self) -> Vec<Suspect> {
        std::mem::take(&mut self.replay.lock().suspects)
    }

    /// Records the suspects whose responses also differ for identical requests, and adds that to
    /// `report`. A newer report could have conflicts that are not checked yet. Blocks.
    ///
    /// If such pages and analytics explain all conflicts, none is reported. `traffic misses` advises
    /// on the same grounds.
    pub fn add_unstable(
        &self,
        found: &[(Suspect, String)],
        mut report: TrialReport,
    ) -> TrialReport {
        let mut replay = self.replay.lock();
        if replay.is_unsafe {
            return report;
        }
        for example in replay.report.examples.iter_mut().chain(&mut report.examples) {
            if let Some((_, sample)) = found.iter().find(|(one, _)| one.name == example.url) {
                example.difference = Some(sample.clone());
            }
        }
        let is_excused = |sample: &str| {
            replay.is_analytics_only || replay.is_click_id_only && sample.ends_with(REPEATED_QUERY)
        };
        if report.examples.iter().all(|one| one.difference.as_deref().is_some_and(is_excused)) {
            report.conflicts = 0;
            report.examples.clear();
        }
        report
    }
}

impl Replay {
    fn add_request(&mut self, request: &ShadowRequest, response: Option<&ShadowResponse>) {
        let inputs = response
            .map_or(RequestInputs::NONE, |response| self.current.collect_inputs(request, response));
        let current = self.current.replay(request, response, inputs, None);
        let current_id = match &current {
            SimulatedOutcome::Cached(cached) => cached.id,
            SimulatedOutcome::Rejected
            | SimulatedOutcome::Redirected
            | SimulatedOutcome::Uncached => None,
        };
        let untracked =
            response.and_then(|response| self.current.hash_untracked(request, response));
        let ids = CurrentIds { id: current_id, untracked };
        let proposed =
            self.proposed.replay(request, response, inputs, Some((&self.current.site, ids)));
        self.report.requests += 1;
        count_outcome(&mut self.report.current, &current);
        count_outcome(&mut self.report.proposed, &proposed);
        let stripped = response.filter(|response| {
            self.proposed.strips_cookies(request, response)
                && !self.current.strips_cookies(request, response)
        });
        let needed = stripped.map(|response| list_needed_cookies(&response.headers));
        if let Some(needed) = needed.filter(|names| !names.is_empty()) {
            self.mark_unsafe();
            return self.add_conflict(request, &needed);
        }
        let SimulatedOutcome::Cached(CacheResult { hit: Some(entry), loses_cookies, .. }) =
            &proposed
        else {
            return;
        };
        let digests = entry.digest.zip(response.and_then(|response| response.digest));
        let differs = digests.is_some_and(|(cached, real)| cached.is_equal(real) == Some(false));
        // If the two requests share a response today, the content has only changed over time.
        if differs && (current_id.is_none() || current_id != entry.current.id) {
            let inputs = inputs.describe_difference(&entry.inputs);
            let cookies = stripped.map(|response| list_set_cookies(&response.headers));
            let is_private = response.is_some_and(ShadowResponse::is_private);
            let is_same_visit = untracked.is_some() && untracked == entry.current.untracked;
            let is_click_id =
                is_same_visit && inputs.split(' ').any(|input| input.starts_with(PARAMETER));
            // Some applications make a page private for any cookie. Without its analytics cookies,
            // the request gets what the current site gives to all new visitors.
            let is_analytics = is_same_visit
                && entry.current.id.is_some()
                && !entry.is_private
                && (!is_private || *loses_cookies);
            // A redirect repeats the query, which does not show that the origin uses a click id.
            let has_redirect = is_redirect(entry.head.status)
                || response.is_some_and(|response| is_redirect(response.status));
            let is_public = is_analytics || !is_private && !entry.is_private;
            if is_click_id && has_redirect && is_public {
                return;
            }
            self.is_analytics_only &= is_analytics;
            self.is_click_id_only &= is_click_id;
            if !is_public {
                self.mark_unsafe();
            }
            self.add_conflict(request, &format!("{inputs} {}", cookies.unwrap_or_default()));
        }
    }

    fn mark_unsafe(&mut self) {
        self.is_unsafe = true;
        self.suspects.clear();
        self.report.examples.iter_mut().for_each(|example| example.difference = None);
    }

    fn add_conflict(&mut self, request: &ShadowRequest, inputs: &str) {
        let TrialReport { conflicts, examples, inputs: all_inputs, .. } = &mut self.report;
        *conflicts += 1;
        for input in inputs.split_whitespace() {
            let fits = all_inputs.len() < MAX_INPUTS || all_inputs.contains(input);
            all_inputs.insert(if fits { input } else { OTHER_NAME }.to_owned());
        }
        let host = host::host(&request.target, &request.headers).unwrap_or_default();
        let url = format!("{host}{}", request.target.path());
        if examples.len() < MAX_EXAMPLES && examples.iter().all(|example| example.url != url) {
            let full_url = format_url(request).filter(|_| !self.is_unsafe);
            self.suspects
                .extend(full_url.and_then(|full_url| Suspect::new(&url, inputs, full_url)));
            let inputs = inputs.split_whitespace().map(str::to_owned).collect();
            examples.push(Conflict { url, inputs, difference: None });
        }
    }
}

fn format_url(request: &ShadowRequest) -> Option<String> {
    let authority = host::authority(&request.target, &request.headers)?;
    Some(format!("{}://{authority}{}", request.scheme, request.target.path()))
}

fn count_outcome(counts: &mut TrialCounts, outcome: &SimulatedOutcome) {
    match outcome {
        SimulatedOutcome::Rejected => counts.refused += 1,
        SimulatedOutcome::Redirected => counts.redirected += 1,
        SimulatedOutcome::Cached(cached) => {
            counts.hits += u64::from(cached.hit.is_some() && !cached.lacks_bytes)
        }
        SimulatedOutcome::Uncached => {}
    }
}
