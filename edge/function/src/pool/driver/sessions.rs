//! The running requests of one process: performs their scripts' operations, and collects the
//! results.
//!
//! # Invariants
//! - Each request gets exactly one result, whatever the process does or sends.
//! - A request is tracked until its script has no pending operations, or it times out.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use foldhash::HashMap;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::call::{FunctionError, LogLevel};
use crate::limits::Limits;
use crate::pool::command::Job;
use crate::pool::driver::session::{Session, Wait, Work, WorkResult};
use crate::pool::process::WorkerError;
use crate::wire::{
    Event, Fault, OpId, OpOutput, Operation, Payload, Task, Ticket, Turn, WireResponse,
};

pub(super) const CPU_EXCEEDED: FunctionError =
    FunctionError::TimedOut("it exceeded the CPU time limit (functions.cpu)");

/// The error for operations of an ended request. `web/events.js` silently drops timers that fail with
/// it.
const ENDED: &str = "the request has ended or timed out";
/// Approximate max bytes of results in a batch.
const MAX_BATCH_BYTES: usize = 128 << 10;
/// Max unread results; a process that exceeds it is killed.
const MAX_RESULTS: usize = 100_000;
/// The max delay of `setTimeout`.
const MAX_TIMER: Duration = Duration::from_millis(1 << 31);

struct CompletedOp {
    ticket: Ticket,
    op_id: OpId,
    result: Result<WorkResult, String>,
}

pub(super) struct Sessions {
    limits: Limits,
    by_ticket: HashMap<Ticket, Box<Session>>,
    /// The request whose task is running or paused; 0 if there is none.
    current: Ticket,
    /// The CPU time that the current task may still use if its request has ended.
    spare_cpu: Duration,
    futures: JoinSet<CompletedOp>,
    /// Ordered, so that timers with the same delay fire in the order in which they were set.
    timers: BTreeSet<(Instant, OpId, Ticket)>,
    results: VecDeque<Task>,
    /// A lower bound of all deadlines.
    next_deadline: Instant,
    /// Each streamed response holds a clone.
    streams: Arc<()>,
    /// Set once the process takes no more requests: the deadline for its open streams.
    retired_until: Option<Instant>,
    /// Lines logged outside of any request. The next request reports them.
    orphan_lines: Vec<(u8, String)>,
}

impl Sessions {
    pub(super) fn new(limits: Limits) -> Self {
        Self {
            limits,
            by_ticket: HashMap::default(),
            current: 0,
            spare_cpu: Duration::ZERO,
            futures: JoinSet::new(),
            timers: BTreeSet::new(),
            results: VecDeque::new(),
            next_deadline: Instant::now(),
            streams: Arc::default(),
            retired_until: None,
            orphan_lines: Vec::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_ticket.is_empty()
    }

    fn count_streams(&self) -> usize {
        Arc::strong_count(&self.streams) - 1
    }

    /// Number of running requests, excluding streamed responses, which have their own limit.
    pub(super) fn count_running(&self) -> usize {
        self.by_ticket.len() - self.count_streams()
    }

    pub(super) const fn is_retired(&self) -> bool {
        self.retired_until.is_some()
    }

    pub(super) fn retire(&mut self) {
        self.retired_until.get_or_insert_with(|| Instant::now() + self.limits.stream_idle);
    }

    /// Whether the paused task is still within its limits.
    pub(super) fn may_resume(&self) -> bool {
        // The script of an ended request gets one time slice of CPU time to clean up.
        self.by_ticket.contains_key(&self.current) || self.spare_cpu > Duration::ZERO
    }

    pub(super) fn begin(&mut self, ticket: Ticket, job: Job, now: Instant) {
        for (level, text) in self.orphan_lines.drain(..) {
            job.host.log(LogLevel::from_number(level), text);
        }
        self.by_ticket.insert(ticket, Box::new(Session::new(job, now + self.limits.timeout)));
    }

    pub(super) fn log(&mut self, level: u8, text: String) {
        if let Some(session) = self.by_ticket.get_mut(&self.current) {
            session.log(level, text, self.limits.max_log_lines);
        } else if self.orphan_lines.len() < self.limits.max_log_lines {
            self.orphan_lines.push((level, text));
        }
    }

    /// The results for the next batch.
    pub(super) fn take_results(&mut self) -> Vec<Task> {
        let mut bytes = 0;
        let fitting = self.results.iter().take_while(|task| {
            let fits = bytes < MAX_BATCH_BYTES;
            bytes += task.estimate_size();
            fits
        });
        self.results.drain(..fitting.count()).collect()
    }

    /// Requeues the results that the process has not handled.
    pub(super) fn return_results(&mut self, tasks: impl DoubleEndedIterator<Item = Task>) {
        for task in tasks.rev().filter(|task| !matches!(task, Task::Begin { .. })) {
            self.results.push_front(task);
        }
    }

    pub(super) fn find_next_timeout(&self) -> Option<Instant> {
        let timer = self.timers.first().map_or(self.next_deadline, |(time, ..)| *time);
        (!self.is_empty()).then_some(timer.min(self.next_deadline))
    }

    pub(super) async fn wait_for_result(&mut self) {
        match self.futures.join_next().await {
            Some(Ok(finished)) => self.finish_work(finished),
            Some(Err(_aborted)) => {}
            None => std::future::pending().await,
        }
    }

    pub(super) fn collect_results(&mut self, now: Instant) {
        while let Some(finished) = self.futures.try_join_next() {
            finished.into_iter().for_each(|finished| self.finish_work(finished));
        }
        while let Some(&(_, op_id, ticket)) = self.timers.first().filter(|(time, ..)| *time <= now)
        {
            self.timers.pop_first();
            self.results.push_back(Task::Settle { ticket, op_id, result: Ok(OpOutput::Nothing) });
        }
        if now >= self.next_deadline {
            self.fail_timed_out(now);
        }
    }

    pub(super) fn apply_turn(&mut self, turn: Turn) -> Result<(), WorkerError> {
        // Tasks are timed by the wall clock, which needs no system call. The `Turn`'s CPU time is
        // split among them in proportion.
        let elapsed: f64 = turn.list_task_times().map(|time| time.as_secs_f64()).sum();
        let now = Instant::now();
        let mut touched = Vec::with_capacity(turn.events.len());
        for event in turn.events {
            if let Event::Task { ticket, elapsed: task_time } = event {
                if std::mem::replace(&mut self.current, ticket) != ticket {
                    self.spare_cpu = self.limits.turn;
                }
                self.add_cpu(turn.cpu_time.mul_f64((task_time.as_secs_f64() / elapsed).min(1.0)));
            }
            touched.push(self.apply_event(event, now));
            if self.results.len() > MAX_RESULTS {
                return Err(WorkerError::Disconnected(io::Error::other(
                    "it has too many pending operations",
                )));
            }
        }
        if !turn.is_paused {
            self.current = 0;
        }
        touched.dedup();
        touched.into_iter().for_each(|ticket| self.remove_if_finished(ticket));
        if turn.is_retiring {
            self.retire();
        }
        Ok(())
    }

    fn add_cpu(&mut self, cpu: Duration) {
        self.spare_cpu = self.spare_cpu.saturating_sub(cpu);
        if let Some(session) = self.by_ticket.get_mut(&self.current) {
            session.cost.cpu += cpu;
            session.cpu += cpu;
        }
    }

    fn remove_if_finished(&mut self, ticket: Ticket) {
        let Some(session) = self.by_ticket.get(&ticket) else { return };
        if session.is_finished() && ticket != self.current {
            let timers = self.by_ticket.remove(&ticket).map(|session| session.waits);
            for (op_id, timer) in timers.unwrap_or_default() {
                self.cancel_wait(ticket, op_id, &timer);
                self.results.push_back(Task::Settle {
                    ticket,
                    op_id,
                    result: Err(ENDED.to_owned()),
                });
            }
        } else if session.cpu > self.limits.cpu {
            self.abandon(ticket, CPU_EXCEEDED);
        }
    }

    /// Returns the ticket of the request that the event belongs to.
    fn apply_event(&mut self, event: Event, now: Instant) -> Ticket {
        let ticket = event.ticket().unwrap_or(self.current);
        match event {
            Event::Loaded(_) | Event::Task { .. } => {}
            Event::Log { level, text } => self.log(level, text),
            Event::StartOp { op_id, operation, .. } => {
                self.start_work(ticket, op_id, operation, now)
            }
            Event::CancelOp { op_id, .. } => self.end_wait(ticket, op_id),
            Event::Resume { .. } => self.resume(ticket),
            Event::Respond { response, .. } => self.respond(ticket, response),
            Event::Fail { fault: Fault::Memory, .. } => {
                let why = "it exceeded the memory limit (functions.memory)";
                self.abandon(ticket, FunctionError::OutOfMemory(why));
            }
            Event::Fail { fault: Fault::Threw(why), .. } => {
                self.with_session(ticket, |session| {
                    session.respond(Err(FunctionError::Threw(why)))
                });
            }
            Event::ShareBody { number, .. } => {
                self.with_session(ticket, |session| session.host.share_body(number));
            }
            Event::CloseReader { reader, .. } => {
                self.with_session(ticket, |session| drop(session.readers.remove(&reader)));
            }
        }
        ticket
    }

    /// An ended request is resumed too, since others may wait for its promises. Without any running
    /// request the process ends instead: two ended ones could resume each other for ever.
    fn resume(&mut self, ticket: Ticket) {
        if self.is_empty() {
            return self.retire();
        }
        self.results.push_back(Task::Resume { ticket });
    }

    fn with_session(&mut self, ticket: Ticket, change: impl FnOnce(&mut Session)) {
        if let Some(session) = self.by_ticket.get_mut(&ticket) {
            change(session);
        }
    }

    fn find_stream_deadline(&self) -> Instant {
        self.retired_until.unwrap_or_else(|| Instant::now() + self.limits.stream_idle)
    }

    fn respond(&mut self, ticket: Ticket, response: WireResponse) {
        let stream = match response.body {
            Payload::Stream(op_id) => Some((op_id, self.find_stream_deadline())),
            _ => None,
        };
        let is_full = self.count_streams() >= self.limits.max_streams;
        let Some(session) = self.by_ticket.get_mut(&ticket) else { return };
        let mut result = session.parse_reply(response).map_err(FunctionError::Threw);
        match stream.filter(|_| result.is_ok() && !session.has_responded()) {
            Some(_) if is_full => {
                result = Err(FunctionError::Shed(
                    "it has too many open streams (functions.max_streams)",
                ));
            }
            Some((op_id, deadline)) => {
                session.stream = Some((op_id, Arc::clone(&self.streams)));
                session.deadline = deadline;
            }
            None => {}
        }
        session.respond(result);
    }

    fn start_work(&mut self, ticket: Ticket, op_id: OpId, want: Operation, now: Instant) {
        let Some(session) = self.by_ticket.get_mut(&ticket) else {
            let Some(current) = self.by_ticket.get_mut(&self.current) else {
                return self.retire(); // a script that continues after its request has ended waits forever
            };
            current.waits.push((op_id, Wait::Ready));
            let why = "this belongs to another request, which has ended".to_owned();
            return self.finish_work(CompletedOp { ticket: self.current, op_id, result: Err(why) });
        };
        // Decoding bodies inline for an entire batch would block other clients for too long.
        let may_poll_inline = !matches!(want, Operation::Body { .. } | Operation::Chunk { .. });
        let result = match session.prepare_work(op_id, want, &self.limits) {
            Err(why) => Err(why),
            Ok(Work::Timer { delay, is_weak }) => {
                let time = now + delay.min(MAX_TIMER);
                self.timers.insert((time, op_id, ticket));
                return session.waits.push((op_id, Wait::Timer { time, is_weak }));
            }
            Ok(Work::Future(mut work)) => {
                // A cache hit is ready immediately, and needs no task.
                let mut context = Context::from_waker(Waker::noop());
                let polled = may_poll_inline.then(|| work.as_mut().poll(&mut context));
                let Some(Poll::Ready(result)) = polled else {
                    let handle = self
                        .futures
                        .spawn(async move { CompletedOp { ticket, op_id, result: work.await } });
                    return session.waits.push((op_id, Wait::Task(handle)));
                };
                result
            }
        };
        session.waits.push((op_id, Wait::Ready));
        self.finish_work(CompletedOp { ticket, op_id, result });
    }

    fn finish_work(&mut self, CompletedOp { ticket, op_id, result }: CompletedOp) {
        let result = match result {
            Err(why) => Err(why),
            Ok(WorkResult::Value(value)) => Ok(value),
            Ok(WorkResult::Read(value, id, reader)) => {
                if matches!(value, OpOutput::Bytes { is_last: false, .. }) {
                    self.with_session(ticket, |session| drop(session.readers.insert(id, reader)));
                }
                Ok(value)
            }
            Ok(WorkResult::Written(stream)) => {
                let deadline = self.find_stream_deadline();
                self.with_session(ticket, |session| {
                    session.cpu = Duration::ZERO;
                    if session.stream.as_ref().is_some_and(|(open, _)| *open == stream) {
                        session.deadline = deadline;
                    }
                });
                Ok(OpOutput::Nothing)
            }
            Ok(WorkResult::Forwarded(result)) => {
                let result =
                    result.map_err(|why| FunctionError::Threw(format!("TypeError: {why}")));
                self.with_session(ticket, |session| session.respond(result));
                self.end_wait(ticket, op_id);
                return self.remove_if_finished(ticket);
            }
        };
        self.results.push_back(Task::Settle { ticket, op_id, result });
    }

    /// Removes an operation whose result the script has received or no longer wants.
    pub(super) fn end_wait(&mut self, ticket: Ticket, op_id: OpId) {
        let session = self.by_ticket.get_mut(&ticket);
        if let Some(wait) =
            session.and_then(|session| session.remove_wait(op_id, self.limits.timeout))
        {
            self.cancel_wait(ticket, op_id, &wait);
        }
    }

    fn cancel_wait(&mut self, ticket: Ticket, op_id: OpId, wait: &Wait) {
        match wait {
            Wait::Task(handle) => handle.abort(),
            Wait::Timer { time, .. } => drop(self.timers.remove(&(*time, op_id, ticket))),
            Wait::Ready => {}
        }
    }

    /// Fails and removes a request. Returns the operations that its script still waits for.
    fn remove_failed(&mut self, ticket: Ticket, failure: FunctionError) -> Vec<(OpId, Wait)> {
        let Some(mut session) = self.by_ticket.remove(&ticket) else { return Vec::new() };
        session.respond(Err(failure));
        for (op_id, wait) in &session.waits {
            self.cancel_wait(ticket, *op_id, wait);
        }
        self.results.retain(|task| task.ticket() != ticket || matches!(task, Task::Resume { .. }));
        session.waits
    }

    /// Fails a request without settling its operations, so that its script never resumes. Only a
    /// new process frees its memory.
    pub(super) fn abandon(&mut self, ticket: Ticket, failure: FunctionError) {
        self.remove_failed(ticket, failure);
        self.retire();
    }

    /// Fails the requests that have timed out. All their pending operations get an error.
    fn fail_timed_out(&mut self, now: Instant) {
        let timed_out = self.by_ticket.iter().filter(|(_, session)| session.deadline <= now);
        let timed_out = timed_out.map(|(ticket, session)| {
            let why = match (&session.stream, session.has_responded()) {
                (Some(_), _) if self.is_retired() => "its process was replaced during a stream",
                (Some(_), _) => "its stream sent nothing for too long (functions.stream_timeout)",
                (None, true) => "its work after the response took too long (functions.time)",
                (None, false) => "it took too long (functions.time)",
            };
            (*ticket, why)
        });
        for (ticket, why) in timed_out.collect::<Vec<_>>() {
            for (op_id, _) in self.remove_failed(ticket, FunctionError::TimedOut(why)) {
                self.results.push_back(Task::Settle {
                    ticket,
                    op_id,
                    result: Err(ENDED.to_owned()),
                });
            }
        }
        // A deadline that is set later cannot be earlier than this.
        let earliest_new = now + self.limits.timeout.min(self.limits.stream_idle);
        let deadlines = self.by_ticket.values().map(|session| session.deadline);
        self.next_deadline = deadlines.fold(earliest_new, Instant::min);
    }

    /// Fails requests that wait only for each other or for nothing, rather than letting them time
    /// out.
    pub(super) fn fail_stuck(&mut self) {
        if !self.is_empty()
            && self.results.is_empty()
            && self.by_ticket.values().all(|session| session.waits.is_empty())
        {
            let why = "it ended without a response, and has nothing left to wait for";
            self.fail_all(&FunctionError::Threw(why.to_owned()));
        }
    }

    pub(super) fn fail_all(&mut self, failure: &FunctionError) {
        for (_, mut session) in self.by_ticket.drain() {
            session.respond(Err(failure.clone()));
        }
    }
}
