//! The side of the edge: which process runs a function, and how much of a core it has used.
//!
//! - [`driver`] one function with its requests, which it gets as [`order`] · [`process`] its process · [`share`] its
//!   share of a core
//!
//! # Invariants
//! - A request is given to a process once. One that no process has begun may go to another.
//! - Nothing is started before a function is used.

mod driver;
mod options;
mod order;
mod process;
mod share;

pub use crate::pool::options::{Options, Workers};

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::call::{Call, Code, Cost, Failure, Host, Outcome, ScriptError};
use crate::pool::driver::drive;
use crate::pool::order::{Answered, Checked, Job, Order, QUEUE_FULL};
use crate::pool::share::Share;

/// How often code is tried if its process does not start.
const TRIES: usize = 10;

/// The functions of one core.
pub struct Functions {
    options: Arc<Options>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    running: Vec<Running>,
    /// By site: a function that is started again has used what it had used.
    shares: HashMap<String, Arc<Share>>,
    /// Those that drive processes. They end with this.
    drivers: JoinSet<()>,
}

/// A function with its process.
#[derive(Clone)]
struct Running {
    code: Arc<Code>,
    orders: mpsc::Sender<Order>,
    /// One for each request that is not answered.
    users: Arc<()>,
    used: Instant,
}

impl Running {
    fn is_idle(&self) -> bool {
        Arc::strong_count(&self.users) == 1
    }
}

fn failed(failure: Failure) -> Outcome {
    Outcome { result: Err(failure), cost: Cost::default() }
}

impl Functions {
    /// Starts no process yet.
    pub fn new(options: Options) -> Self {
        Self { options: Arc::new(options), state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Loads code, as before its first request.
    ///
    /// # Errors
    /// What is wrong with it.
    pub async fn check(&self, code: &Arc<Code>) -> Result<(), ScriptError> {
        for _ in 0..TRIES {
            let Some(running) = self.running(code, Instant::now()) else { continue };
            let (reply, checked) = oneshot::channel();
            if running.orders.send(Order::Check(reply)).await.is_err() {
                self.forget(&running);
                continue;
            }
            if let Ok(Checked::Loaded(result)) = checked.await {
                return result;
            }
        }
        let message =
            "it could not be checked: its worker process cannot start on this machine".to_owned();
        Err(ScriptError { message, place: None })
    }

    /// Lets a function handle a request. It goes on to its end, within its limits, if the result is not waited for.
    pub async fn call(&self, code: &Arc<Code>, call: Call, host: Arc<dyn Host>) -> Outcome {
        let (mut call, mut host, queued) = (call, host, Instant::now());
        loop {
            let Some(running) = self.running(code, queued) else {
                let why = "too many other functions are running (functions.max_running)";
                return failed(Failure::Shed(why));
            };
            let (reply, answered) = oneshot::channel();
            let job = Job { call, host, reply, queued, user: Arc::clone(&running.users) };
            match running.orders.try_send(Order::Call(Box::new(job))) {
                Ok(()) => match answered.await {
                    Ok(Answered::Done(outcome)) => return outcome,
                    Ok(Answered::Again(job)) => Job { call, host, .. } = *job,
                    Err(_gone) => return failed(Failure::Lost("its process was killed")),
                },
                Err(TrySendError::Closed(Order::Call(job))) => {
                    self.forget(&running);
                    Job { call, host, .. } = *job;
                }
                Err(_full) => return failed(QUEUE_FULL),
            }
        }
    }

    /// Waits for the work that functions do after their responses, within its limits.
    pub async fn finish(self) {
        let State { running, drivers, .. } = self.state.into_inner();
        drop(running);
        drivers.join_all().await;
    }

    fn find_share(&self, state: &mut State, site: &str) -> Arc<Share> {
        if let Some(share) = state.shares.get(site) {
            return Arc::clone(share);
        }
        let now = Instant::now();
        state.shares.retain(|_, share| Arc::strong_count(share) > 1 || !share.is_unused(now));
        let share = Arc::new(Share::new(self.options.limits.share, now));
        state.shares.insert(site.to_owned(), Arc::clone(&share));
        share
    }

    /// The process for this code, which may be a new one. `None`: all are at work for other functions.
    fn running(&self, code: &Arc<Code>, now: Instant) -> Option<Running> {
        let mut state = self.state();
        let is_same = |one: &Running| Arc::ptr_eq(&one.code, code) || one.code == *code;
        if let Some(running) = state.running.iter_mut().find(|one| is_same(one)) {
            running.used = now;
            running.code = Arc::clone(code); // comparing megabytes of source once is enough
            return Some(running.clone());
        }
        if state.running.len() >= self.options.limits.functions {
            // Only streams last longer than `time`, and they must not keep other sites out.
            let is_unused =
                |one: &Running| one.is_idle() || one.used + self.options.limits.time < now;
            let unused = state.running.iter().enumerate().filter(|(_, one)| is_unused(one));
            let oldest =
                unused.min_by_key(|(_, one)| (!one.is_idle(), one.used)).map(|(at, _)| at)?;
            state.running.swap_remove(oldest); // its driver ends with the last sender
        }
        while state.drivers.try_join_next().is_some() {}
        let share = self.find_share(&mut state, &code.site);
        let (orders, received) = mpsc::channel(self.options.limits.waiting.max(1));
        state.drivers.spawn(drive(Arc::clone(code), Arc::clone(&self.options), share, received));
        let running = Running { code: Arc::clone(code), orders, users: Arc::default(), used: now };
        state.running.push(running.clone());
        Some(running)
    }

    /// Its process takes no more requests.
    fn forget(&self, gone: &Running) {
        self.state().running.retain(|one| !one.orders.same_channel(&gone.orders));
    }
}
