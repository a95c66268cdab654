//! One function: its process, and when that runs.
//!
//! All tasks that are ready go to the process in one message. It answers when they are done or `functions.turn` is over, even in
//! the middle of a task, and continues only when the site's CPU share allows.

mod reader;
mod session;
mod sessions;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::{self, error::TryRecvError};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::call::{Code, Failure, Place, ScriptError};
use crate::limits::Limits;
use crate::pool::driver::sessions::{CPU_EXCEEDED, Sessions};
use crate::pool::options::Options;
use crate::pool::order::{Checked, Job, Order, QUEUE_FULL};
use crate::pool::process::{Ended, Process};
use crate::pool::share::Share;
use crate::wire::{Asked, Event, Load, Task, Ticket, ToWorker, Turn, WorkerLimits};

/// Turns by which a process may exceed its CPU limit in code that cannot yield, before it is killed.
const GRACE: u32 = 5;
/// How long nothing is started again if that has failed.
const PAUSE: Duration = Duration::from_secs(1);
/// Max wait of a new request for a function that has used up its CPU share.
const MAX_THROTTLED: Duration = Duration::from_secs(5);
/// How often timeouts are checked meanwhile.
const THROTTLE_STEP: Duration = Duration::from_millis(50);
/// Max new requests in a batch. Tasks that do not fit into the turn are sent again.
const MAX_BATCH: usize = 64;

struct Driver<'a> {
    limits: Limits,
    share: Arc<Share>,
    process: Process,
    orders: &'a mut mpsc::Receiver<Order>,
    /// Requests that have not begun.
    queue: VecDeque<Box<Job>>,
    sessions: Sessions,
    last_ticket: Ticket,
    /// Alternates, so that neither new requests nor running ones starve.
    prefers_new: bool,
}

/// Why a function cannot run.
enum NotLoaded {
    Broken(ScriptError),
    NoProcess,
}

/// Runs a function until it is not used any more.
pub(super) async fn drive(
    code: Arc<Code>,
    options: Arc<Options>,
    share: Arc<Share>,
    mut orders: mpsc::Receiver<Order>,
) {
    let mut sessions = Sessions::new(options.limits.clone());
    match load_code(&code, &options, &share, &mut sessions).await {
        Ok(process) => {
            let mut driver = Driver {
                limits: options.limits.clone(),
                share,
                process,
                orders: &mut orders,
                queue: VecDeque::new(),
                sessions,
                last_ticket: 0,
                prefers_new: false,
            };
            if let Err(why) = driver.run().await {
                tracing::warn!(site = code.site, %why, "function process killed");
                let why = "its process was killed because of another request";
                driver.sessions.fail_all(&Failure::Lost(why));
            }
            driver.return_queue();
        }
        Err(why) => refuse(&why, options.limits.idle, &mut orders).await,
    }
    orders.close();
    while let Some(order) = orders.recv().await {
        order.send_back();
    }
}

async fn load_code(
    code: &Code,
    options: &Options,
    share: &Share,
    sessions: &mut Sessions,
) -> Result<Process, NotLoaded> {
    let Limits { turn, start, time, memory, body, lines, .. } = options.limits;
    let failed = |why: &dyn std::fmt::Display| {
        tracing::warn!(site = code.site, %why, "function process failed to start");
        NotLoaded::NoProcess
    };
    let refuse =
        |why: &str| NotLoaded::Broken(ScriptError { message: why.to_owned(), place: None });
    options.check_sandbox().map_err(refuse)?;
    let mut process = Process::start(options).await.map_err(|error| failed(&error))?;
    let mut message = ToWorker::Load(Box::new(Load {
        file: code.file.clone(),
        source: code.source.to_string(),
        env: code.env.clone(),
        limits: WorkerLimits { turn, memory, body, lines },
    }));
    let (mut used, deadline) = (Duration::ZERO, Instant::now() + time.max(start));
    while used <= start && Instant::now() < deadline {
        let turn = match process.run_turn(&message, start + turn * GRACE, time.max(start)).await {
            Ok(turn) => turn,
            Err(Ended::Late) => break,
            Err(Ended::Gone(error)) => return Err(failed(&error)),
        };
        share.use_up(Instant::now(), turn.took);
        used += turn.took;
        for event in turn.events {
            match event {
                Event::Loaded(Ok(())) => return Ok(process),
                Event::Loaded(Err(thrown)) => {
                    let place = thrown.place.map(|(line, column)| Place { line, column });
                    return Err(NotLoaded::Broken(ScriptError { message: thrown.message, place }));
                }
                Event::Log { level, text } => sessions.log(level, text),
                _ => {}
            }
        }
        message = ToWorker::Resume;
    }
    let max = start.as_millis();
    let message = format!("it needs more than {max} ms of CPU time to load (functions.start)");
    Err(refuse(&message))
}

/// Answers without a process.
async fn refuse(why: &NotLoaded, idle: Duration, orders: &mut mpsc::Receiver<Order>) {
    let end = Instant::now() + if matches!(why, NotLoaded::Broken(_)) { idle } else { PAUSE };
    let mut checks = Vec::new();
    while let Ok(Some(order)) = timeout_at(end, orders.recv()).await {
        match (order, why) {
            (Order::Check(reply), NotLoaded::Broken(error)) => {
                drop(reply.send(Checked::Loaded(Err(error.clone()))));
            }
            (Order::Check(reply), NotLoaded::NoProcess) => checks.push(reply), // to be tried again
            (Order::Call(job), NotLoaded::Broken(error)) => {
                job.refuse(Failure::Threw(error.to_string()));
            }
            (Order::Call(job), NotLoaded::NoProcess) => {
                job.refuse(Failure::Lost("its process does not start"));
            }
        }
    }
    for reply in checks {
        drop(reply.send(Checked::Again));
    }
}

impl Driver<'_> {
    async fn run(&mut self) -> Result<(), Ended> {
        let mut used = Instant::now();
        loop {
            self.wait_for_share().await;
            let tasks = self.take_batch();
            if !tasks.is_empty() {
                self.run_batch(tasks).await?;
                self.sessions.fail_stuck();
                used = Instant::now();
                continue;
            }
            let (idle, is_retired) = (used + self.limits.idle, self.sessions.is_retired());
            if self.sessions.is_empty() && (is_retired || Instant::now() >= idle) {
                return Ok(());
            }
            let wake = self.sessions.find_next_timeout().unwrap_or(idle);
            tokio::select! {
                biased;
                order = self.orders.recv(), if !is_retired => self.accept_order(order),
                () = self.sessions.wait_for_result() => {}
                () = sleep_until(wake) => {}
            }
        }
    }

    /// Collects new requests, results and timeouts until the process may run.
    async fn wait_for_share(&mut self) {
        loop {
            while !self.sessions.is_retired() {
                match self.orders.try_recv() {
                    Err(TryRecvError::Empty) => break,
                    order => self.accept_order(order.ok()),
                }
            }
            let now = Instant::now();
            self.sessions.collect_results(now);
            if self.sessions.is_retired() {
                self.return_queue();
            }
            let delay = self.share.find_delay(now);
            let (max, why) = match delay {
                Some(_) => (MAX_THROTTLED, "it has used up its CPU share (functions.share)"),
                None => (self.limits.time, "other requests kept it busy (functions.time)"),
            };
            while let Some(job) = self.queue.pop_front_if(|job| job.queued + max < now) {
                job.refuse(Failure::Shed(why));
            }
            let Some(delay) = delay else { return };
            sleep(delay.min(THROTTLE_STEP)).await;
        }
    }

    /// `None`: the pool has dropped this function.
    fn accept_order(&mut self, order: Option<Order>) {
        match order {
            None => self.sessions.retire(),
            Some(Order::Check(reply)) => drop(reply.send(Checked::Loaded(Ok(())))),
            Some(Order::Call(job)) if self.queue.len() < self.limits.waiting => {
                self.queue.push_back(job);
            }
            Some(Order::Call(job)) => job.refuse(QUEUE_FULL),
        }
    }

    /// Leaves the waiting requests, and all further ones, to a new process.
    fn return_queue(&mut self) {
        self.orders.close();
        self.queue.drain(..).map(Order::Call).for_each(Order::send_back);
        while let Ok(order) = self.orders.try_recv() {
            order.send_back();
        }
    }

    fn take_batch(&mut self) -> Vec<Task> {
        let mut tasks = self.sessions.take_results();
        let results = tasks.len();
        let room = self.limits.waiting.saturating_sub(self.sessions.count_running());
        for job in self.queue.iter().take(room.min(MAX_BATCH)) {
            self.last_ticket = self.last_ticket.checked_add(1).unwrap_or(1);
            tasks.push(Task::Begin { ticket: self.last_ticket, request: Asked::of(&job.call) });
        }
        self.prefers_new = !self.prefers_new;
        if self.prefers_new {
            tasks.rotate_left(results);
        }
        tasks
    }

    /// Runs as many tasks as begin within one turn, each to its end.
    async fn run_batch(&mut self, tasks: Vec<Task>) -> Result<(), Ended> {
        let message = ToWorker::Run(tasks);
        let mut result = self.run_turn(&message).await;
        let ToWorker::Run(mut tasks) = message else { return Ok(()) };
        // If the process has died, any of them may have run.
        let begun = result.as_ref().map_or(usize::MAX, Turn::count_tasks).clamp(1, tasks.len());
        self.sessions.return_results(tasks.drain(begun..));
        let now = Instant::now();
        for task in &tasks {
            match *task {
                Task::Settle { ticket, ask, .. } => self.sessions.end_wait(ticket, ask),
                Task::Begin { ticket, .. } => {
                    let Some(job) = self.queue.pop_front() else { continue };
                    self.sessions.begin(ticket, *job, now);
                }
            }
        }
        let mut suspects = &tasks[..];
        loop {
            let turn = result.inspect_err(|ended| self.fail_suspects(suspects, ended))?;
            let is_paused = turn.is_paused;
            self.sessions.apply_turn(turn)?;
            if !is_paused {
                return Ok(());
            }
            suspects = tasks.last().map_or(&[], std::slice::from_ref);
            self.wait_for_share().await;
            let message =
                if self.sessions.may_resume() { ToWorker::Resume } else { ToWorker::Stop };
            result = self.run_turn(&message).await;
            if matches!((&message, &result), (ToWorker::Stop, Ok(Turn { is_paused: true, .. }))) {
                return Err(Ended::Late);
            }
        }
    }

    async fn run_turn(&mut self, message: &ToWorker) -> Result<Turn, Ended> {
        let Limits { turn, total, time, .. } = self.limits;
        let (begun, limit) = (Instant::now(), total + turn * GRACE);
        let result = self.process.run_turn(message, limit, time).await;
        let took = result.as_ref().map_or_else(|_| begun.elapsed().min(limit), |turn| turn.took);
        self.share.use_up(Instant::now(), took);
        result
    }

    /// The process has ended in one of these tasks.
    fn fail_suspects(&mut self, tasks: &[Task], ended: &Ended) {
        let failure = match ended {
            Ended::Late => CPU_EXCEEDED,
            Ended::Gone(_) => Failure::Lost("its process has ended"),
        };
        for task in tasks {
            self.sessions.abandon(task.ticket(), failure.clone());
        }
    }
}
