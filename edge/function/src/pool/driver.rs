//! Drives one function: starts its process and schedules its time slices (turns).
//!
//! All ready tasks go to the process in one message. The process replies when they are done or
//! `functions.turn` has elapsed, even in the middle of a task, and continues only when the site's
//! CPU share allows.

mod session;
mod sessions;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::{self, error::TryRecvError};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::call::{FunctionCode, FunctionError, ScriptError, SourcePosition};
use crate::limits::Limits;
use crate::pool::command::{CheckResult, DriverCommand, Job, QUEUE_FULL};
use crate::pool::cpu_budget::CpuBudget;
use crate::pool::driver::sessions::{CPU_EXCEEDED, Sessions};
use crate::pool::options::Options;
use crate::pool::process::{Process, WorkerError};
use crate::wire::{Event, Load, Task, Ticket, ToWorker, Turn, WireRequest, WorkerLimits};

/// Number of time slices by which a process may exceed its CPU limit in code that cannot yield,
/// before it is killed.
const GRACE_TURNS: u32 = 5;
/// Delay before another start attempt after a process failed to start.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// Max wait of a new request for a function that has used up its CPU share.
const MAX_THROTTLED: Duration = Duration::from_secs(5);
/// How often timeouts are checked while a function is throttled.
const THROTTLE_STEP: Duration = Duration::from_millis(50);
/// Max new requests in a batch. Tasks that do not fit into the time slice are sent again.
const MAX_BATCH: usize = 64;

struct Driver<'a> {
    limits: Limits,
    share: Arc<CpuBudget>,
    process: Process,
    commands: &'a mut mpsc::Receiver<DriverCommand>,
    /// Requests that have not begun.
    queue: VecDeque<Box<Job>>,
    sessions: Sessions,
    last_ticket: Ticket,
    /// Alternates, so that neither new requests nor running ones starve.
    prefers_new: bool,
}

/// Why a function cannot run.
enum LoadError {
    Script(ScriptError),
    NoProcess,
}

/// Runs a function until it is not used any more.
pub(super) async fn drive(
    code: Arc<FunctionCode>,
    options: Arc<Options>,
    share: Arc<CpuBudget>,
    mut commands: mpsc::Receiver<DriverCommand>,
) {
    let mut sessions = Sessions::new(options.limits.clone());
    match load_code(&code, &options, &share, &mut sessions).await {
        Ok(process) => {
            let mut driver = Driver {
                limits: options.limits.clone(),
                share,
                process,
                commands: &mut commands,
                queue: VecDeque::new(),
                sessions,
                last_ticket: 0,
                prefers_new: false,
            };
            if let Err(why) = driver.run().await {
                tracing::warn!(site = code.site, %why, "function process killed");
                let why = "its process was killed because of another request";
                driver.sessions.fail_all(&FunctionError::ProcessLost(why));
            }
            driver.return_queue();
        }
        Err(why) => reject_commands(&why, options.limits.idle_timeout, &mut commands).await,
    }
    commands.close();
    while let Some(command) = commands.recv().await {
        command.send_back();
    }
}

async fn load_code(
    code: &FunctionCode,
    options: &Options,
    share: &CpuBudget,
    sessions: &mut Sessions,
) -> Result<Process, LoadError> {
    let Limits { turn, load_cpu, timeout, memory, max_body, max_log_lines, .. } = options.limits;
    let failed = |why: &dyn std::fmt::Display| {
        tracing::warn!(site = code.site, %why, "function process failed to start");
        LoadError::NoProcess
    };
    let script_error =
        |why: &str| LoadError::Script(ScriptError { message: why.to_owned(), position: None });
    options.check_sandbox().map_err(script_error)?;
    let mut process = Process::start(options).await.map_err(|error| failed(&error))?;
    let mut message = ToWorker::Load(Box::new(Load {
        file: code.file.clone(),
        source: code.source.to_string(),
        env: code.env.clone(),
        limits: WorkerLimits { turn, memory, body: max_body, lines: max_log_lines },
    }));
    let mut used = Duration::ZERO;
    let deadline = Instant::now() + timeout.max(load_cpu);
    while used <= load_cpu && Instant::now() < deadline {
        let turn = match process
            .run_turn(&message, load_cpu + turn * GRACE_TURNS, timeout.max(load_cpu))
            .await
        {
            Ok(turn) => turn,
            Err(WorkerError::TimedOut) => break,
            Err(WorkerError::Disconnected(error)) => return Err(failed(&error)),
        };
        share.consume(Instant::now(), turn.cpu_time);
        used += turn.cpu_time;
        for event in turn.events {
            match event {
                Event::Loaded(Ok(())) => return Ok(process),
                Event::Loaded(Err(thrown)) => {
                    let position =
                        thrown.position.map(|(line, column)| SourcePosition { line, column });
                    return Err(LoadError::Script(ScriptError {
                        message: thrown.message,
                        position,
                    }));
                }
                Event::Log { level, text } => sessions.log(level, text),
                _ => {}
            }
        }
        message = ToWorker::Resume;
    }
    let max = load_cpu.as_millis();
    let message = format!("it needs more than {max} ms of CPU time to load (functions.start)");
    Err(script_error(&message))
}

/// Rejects commands for a while after loading has failed.
async fn reject_commands(
    why: &LoadError,
    idle: Duration,
    commands: &mut mpsc::Receiver<DriverCommand>,
) {
    let end =
        Instant::now() + if matches!(why, LoadError::Script(_)) { idle } else { RESTART_DELAY };
    let mut checks = Vec::new();
    while let Ok(Some(command)) = timeout_at(end, commands.recv()).await {
        match (command, why) {
            (DriverCommand::Check(reply), LoadError::Script(error)) => {
                drop(reply.send(CheckResult::Loaded(Err(error.clone()))));
            }
            (DriverCommand::Check(reply), LoadError::NoProcess) => checks.push(reply), // to be retried
            (DriverCommand::Call(job), LoadError::Script(error)) => {
                job.reject(FunctionError::Threw(error.to_string()));
            }
            (DriverCommand::Call(job), LoadError::NoProcess) => {
                job.reject(FunctionError::ProcessLost("its process does not start"));
            }
        }
    }
    for reply in checks {
        drop(reply.send(CheckResult::Retry));
    }
}

impl Driver<'_> {
    async fn run(&mut self) -> Result<(), WorkerError> {
        let mut used_at = Instant::now();
        loop {
            self.wait_for_share().await;
            let tasks = self.take_batch();
            if !tasks.is_empty() {
                self.run_batch(tasks).await?;
                self.sessions.fail_stuck();
                used_at = Instant::now();
                continue;
            }
            let idle = used_at + self.limits.idle_timeout;
            let is_retired = self.sessions.is_retired();
            if self.sessions.is_empty() && (is_retired || Instant::now() >= idle) {
                return Ok(());
            }
            let wake = self.sessions.find_next_timeout().unwrap_or(idle);
            tokio::select! {
                biased;
                command = self.commands.recv(), if !is_retired => self.accept_command(command),
                () = self.sessions.wait_for_result() => {}
                () = sleep_until(wake) => {}
            }
        }
    }

    /// Collects new requests, results and timeouts until the process may run.
    async fn wait_for_share(&mut self) {
        loop {
            while !self.sessions.is_retired() {
                match self.commands.try_recv() {
                    Err(TryRecvError::Empty) => break,
                    command => self.accept_command(command.ok()),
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
                None => (self.limits.timeout, "other requests kept it busy (functions.time)"),
            };
            while let Some(job) = self.queue.pop_front_if(|job| job.queued_at + max < now) {
                job.reject(FunctionError::Shed(why));
            }
            let Some(delay) = delay else { return };
            sleep(delay.min(THROTTLE_STEP)).await;
        }
    }

    /// Handles a command. `None` means that the pool has dropped this function.
    fn accept_command(&mut self, command: Option<DriverCommand>) {
        match command {
            None => self.sessions.retire(),
            Some(DriverCommand::Check(reply)) => drop(reply.send(CheckResult::Loaded(Ok(())))),
            Some(DriverCommand::Call(job)) if self.queue.len() < self.limits.max_waiting => {
                self.queue.push_back(job);
            }
            Some(DriverCommand::Call(job)) => job.reject(QUEUE_FULL),
        }
    }

    /// Returns the queued requests, and all further ones, to the pool for a new process.
    fn return_queue(&mut self) {
        self.commands.close();
        self.queue.drain(..).map(DriverCommand::Call).for_each(DriverCommand::send_back);
        while let Ok(command) = self.commands.try_recv() {
            command.send_back();
        }
    }

    fn take_batch(&mut self) -> Vec<Task> {
        let mut tasks = self.sessions.take_results();
        let results = tasks.len();
        let capacity = self.limits.max_waiting.saturating_sub(self.sessions.count_running());
        for job in self.queue.iter().take(capacity.min(MAX_BATCH)) {
            self.last_ticket = self.last_ticket.checked_add(1).unwrap_or(1);
            tasks.push(Task::Begin {
                ticket: self.last_ticket,
                request: WireRequest::from_request(&job.call),
            });
        }
        self.prefers_new = !self.prefers_new;
        if self.prefers_new {
            tasks.rotate_left(results);
        }
        tasks
    }

    /// Runs the tasks that start within one time slice, each to its end, and requeues the rest.
    async fn run_batch(&mut self, tasks: Vec<Task>) -> Result<(), WorkerError> {
        let message = ToWorker::Run(tasks);
        let mut result = self.run_turn(&message).await;
        let ToWorker::Run(mut tasks) = message else { return Ok(()) };
        // If the process has died, any of the tasks may have run.
        let started = result.as_ref().map_or(usize::MAX, Turn::count_tasks).clamp(1, tasks.len());
        self.sessions.return_results(tasks.drain(started..));
        let now = Instant::now();
        for task in &tasks {
            match *task {
                Task::Settle { ticket, op_id, .. } => self.sessions.end_wait(ticket, op_id),
                Task::Resume { .. } => {}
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
            // Only the last task can be paused, so the others have finished.
            suspects = tasks.last().map_or(&[], std::slice::from_ref);
            self.wait_for_share().await;
            let message =
                if self.sessions.may_resume() { ToWorker::Resume } else { ToWorker::Stop };
            result = self.run_turn(&message).await;
            if matches!((&message, &result), (ToWorker::Stop, Ok(Turn { is_paused: true, .. }))) {
                return Err(WorkerError::TimedOut);
            }
        }
    }

    async fn run_turn(&mut self, message: &ToWorker) -> Result<Turn, WorkerError> {
        let Limits { turn, cpu, timeout, .. } = self.limits;
        let started_at = Instant::now();
        let limit = cpu + turn * GRACE_TURNS;
        let result = self.process.run_turn(message, limit, timeout).await;
        let elapsed =
            result.as_ref().map_or_else(|_| started_at.elapsed().min(limit), |turn| turn.cpu_time);
        self.share.consume(Instant::now(), elapsed);
        result
    }

    /// Fails the requests of the tasks that may have been running when the process died.
    fn fail_suspects(&mut self, tasks: &[Task], ended: &WorkerError) {
        let failure = match ended {
            WorkerError::TimedOut => CPU_EXCEEDED,
            WorkerError::Disconnected(_) => FunctionError::ProcessLost("its process has ended"),
        };
        for task in tasks {
            self.sessions.abandon(task.ticket(), failure.clone());
        }
    }
}
