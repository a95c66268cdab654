//! The edge's side: which process runs a function, and how much CPU it has used.
//!
//! - [`driver`] drives one function, and receives its requests as [`command`] messages
//! - [`process`] its worker process
//! - [`cpu_budget`] its CPU budget
//!
//! # Invariants
//! - A request runs at most once. One that no process has started may be moved to another.
//! - No process is started before a function is used.

mod command;
mod cpu_budget;
mod driver;
mod options;
mod process;

pub use crate::pool::options::{Options, Workers};

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::call::{
    CallCost, CallOutcome, FunctionCode, FunctionError, FunctionRequest, Host, ScriptError,
};
use crate::pool::command::{CallResult, CheckResult, DriverCommand, Job, QUEUE_FULL};
use crate::pool::cpu_budget::CpuBudget;
use crate::pool::driver::drive;

/// Max attempts to check code if its process does not start.
const MAX_START_ATTEMPTS: usize = 10;

/// The functions of one core.
pub struct FunctionPool {
    options: Arc<Options>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    running: Vec<FunctionHandle>,
    /// CPU budgets by site, so that restarting a function does not reset its usage.
    shares: HashMap<String, Arc<CpuBudget>>,
    /// The driver tasks, which are aborted when the pool is dropped.
    drivers: JoinSet<()>,
}

/// A handle to a running function.
#[derive(Clone)]
struct FunctionHandle {
    code: Arc<FunctionCode>,
    commands: mpsc::Sender<DriverCommand>,
    /// Each request in flight holds a clone.
    users: Arc<()>,
    used_at: Instant,
}

impl FunctionHandle {
    fn is_idle(&self) -> bool {
        Arc::strong_count(&self.users) == 1
    }
}

fn failed_outcome(failure: FunctionError) -> CallOutcome {
    CallOutcome { result: Err(failure), cost: CallCost::default() }
}

impl FunctionPool {
    /// Creates an empty pool. Processes start on demand.
    pub fn new(options: Options) -> Self {
        Self { options: Arc::new(options), state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Checks that the code loads, by loading it as for a first request.
    ///
    /// # Errors
    /// If the code cannot be loaded.
    pub async fn check(&self, code: &Arc<FunctionCode>) -> Result<(), ScriptError> {
        for _ in 0..MAX_START_ATTEMPTS {
            let Some(running) = self.get_or_start(code, Instant::now()) else { continue };
            let (reply, checked) = oneshot::channel();
            if running.commands.send(DriverCommand::Check(reply)).await.is_err() {
                self.remove(&running);
                continue;
            }
            if let Ok(CheckResult::Loaded(result)) = checked.await {
                return result;
            }
        }
        let message =
            "it could not be checked: its worker process cannot start on this machine".to_owned();
        Err(ScriptError { message, position: None })
    }

    /// Runs a function for a request. If this future is dropped, the function still runs to
    /// completion, within its limits.
    pub async fn call(
        &self,
        code: &Arc<FunctionCode>,
        call: FunctionRequest,
        host: Arc<dyn Host>,
    ) -> CallOutcome {
        let mut call = call;
        let mut host = host;
        let queued_at = Instant::now();
        loop {
            let Some(running) = self.get_or_start(code, queued_at) else {
                let why = "too many other functions are running (functions.max_running)";
                return failed_outcome(FunctionError::Shed(why));
            };
            let (reply, result) = oneshot::channel();
            let job = Job { call, host, reply, queued_at, user: Arc::clone(&running.users) };
            match running.commands.try_send(DriverCommand::Call(Box::new(job))) {
                Ok(()) => match result.await {
                    Ok(CallResult::Done(outcome)) => return outcome,
                    Ok(CallResult::Retry(job)) => Job { call, host, .. } = *job,
                    Err(_gone) => {
                        return failed_outcome(FunctionError::ProcessLost(
                            "its process was killed",
                        ));
                    }
                },
                Err(TrySendError::Closed(DriverCommand::Call(job))) => {
                    self.remove(&running);
                    Job { call, host, .. } = *job;
                }
                Err(_full) => return failed_outcome(QUEUE_FULL),
            }
        }
    }

    /// Waits for the work that functions do after their responses, within its limits.
    pub async fn finish(self) {
        let State { running, drivers, .. } = self.state.into_inner();
        drop(running);
        drivers.join_all().await;
    }

    fn find_share(&self, state: &mut State, site: &str) -> Arc<CpuBudget> {
        if let Some(share) = state.shares.get(site) {
            return Arc::clone(share);
        }
        let now = Instant::now();
        state.shares.retain(|_, share| Arc::strong_count(share) > 1 || !share.is_full(now));
        let share = Arc::new(CpuBudget::new(self.options.limits.cpu_share, now));
        state.shares.insert(site.to_owned(), Arc::clone(&share));
        share
    }

    /// The process for this code, started if needed. `None` if all slots are busy with other
    /// functions.
    fn get_or_start(&self, code: &Arc<FunctionCode>, now: Instant) -> Option<FunctionHandle> {
        let mut state = self.state();
        let is_same =
            |handle: &FunctionHandle| Arc::ptr_eq(&handle.code, code) || handle.code == *code;
        if let Some(running) = state.running.iter_mut().find(|handle| is_same(handle)) {
            running.used_at = now;
            running.code = Arc::clone(code); // comparing megabytes of source once is enough
            return Some(running.clone());
        }
        if state.running.len() >= self.options.limits.max_running {
            // Only streams outlive `limits.timeout`, and they must not lock other sites out of the
            // pool.
            let is_unused = |handle: &FunctionHandle| {
                handle.is_idle() || handle.used_at + self.options.limits.timeout < now
            };
            let unused = state.running.iter().enumerate().filter(|(_, handle)| is_unused(handle));
            let oldest = unused
                .min_by_key(|(_, handle)| (!handle.is_idle(), handle.used_at))
                .map(|(at, _)| at)?;
            state.running.swap_remove(oldest); // its driver ends with the last sender
        }
        while state.drivers.try_join_next().is_some() {}
        let share = self.find_share(&mut state, &code.site);
        let (commands, received) = mpsc::channel(self.options.limits.max_waiting.max(1));
        state.drivers.spawn(drive(Arc::clone(code), Arc::clone(&self.options), share, received));
        let running = FunctionHandle {
            code: Arc::clone(code),
            commands,
            users: Arc::default(),
            used_at: now,
        };
        state.running.push(running.clone());
        Some(running)
    }

    /// Removes a function whose process accepts no more requests.
    fn remove(&self, stopped: &FunctionHandle) {
        self.state().running.retain(|handle| !handle.commands.same_channel(&stopped.commands));
    }
}
