//! The running requests of one process: carries out what their scripts do, and collects the results.
//!
//! # Invariants
//! - Each request gets one answer, whatever the process does or sends.
//! - A request is known until nothing is left that its script waits for, or its time is over.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use foldhash::HashMap;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::call::{Failure, Level};
use crate::limits::Limits;
use crate::pool::driver::session::{Done, Session, Wait, Work};
use crate::pool::order::Job;
use crate::pool::process::Ended;
use crate::wire::{Answer, AskId, Event, Fault, Given, Payload, Task, Ticket, Turn, Want};

pub(super) const CPU_EXCEEDED: Failure =
    Failure::Stopped("it exceeded the CPU time limit (functions.cpu)");

/// `web/wait.js` drops timers with this error silently.
const ENDED: &str = "the request has ended or timed out";
/// A batch has about this many bytes of results at most.
const MAX_BATCH_BYTES: usize = 128 << 10;
/// A process that has more unread results is killed.
const MAX_RESULTS: usize = 100_000;
/// That of `setTimeout`.
const MAX_TIMER: Duration = Duration::from_millis(1 << 31);

struct Finished {
    ticket: Ticket,
    ask: AskId,
    result: Result<Done, String>,
}

/// See the module.
pub(super) struct Sessions {
    limits: Limits,
    by_ticket: HashMap<Ticket, Box<Session>>,
    /// The request whose task runs, or is paused; 0: none.
    current: Ticket,
    /// What is left of the CPU time for that task, if its request has ended.
    spare_cpu: Duration,
    futures: JoinSet<Finished>,
    /// Ordered, so that timers with the same delay fire in the order in which they were set.
    timers: BTreeSet<(Instant, AskId, Ticket)>,
    results: VecDeque<Task>,
    /// No deadline is earlier.
    next_deadline: Instant,
    /// Each streamed response holds a clone.
    streams: Arc<()>,
    /// Set when the process takes no more requests: its streams must end by then.
    retired_until: Option<Instant>,
    /// Lines that were logged outside of any request. The next one reports them.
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

    /// Without streamed responses, which have their own limit.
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
        // The script of an ended request gets one turn of CPU time to clean up.
        self.by_ticket.contains_key(&self.current) || self.spare_cpu > Duration::ZERO
    }

    pub(super) fn begin(&mut self, ticket: Ticket, job: Job, now: Instant) {
        for (level, text) in self.orphan_lines.drain(..) {
            job.host.log(Level::from_number(level), text);
        }
        self.by_ticket.insert(ticket, Box::new(Session::new(job, now + self.limits.time)));
    }

    pub(super) fn log(&mut self, level: u8, text: String) {
        if let Some(session) = self.by_ticket.get_mut(&self.current) {
            session.log(level, text, self.limits.lines);
        } else if self.orphan_lines.len() < self.limits.lines {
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

    /// Takes back those that the process has not come to.
    pub(super) fn return_results(&mut self, tasks: impl DoubleEndedIterator<Item = Task>) {
        for task in tasks.rev().filter(|task| matches!(task, Task::Settle { .. })) {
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
        while let Some(&(_, ask, ticket)) = self.timers.first().filter(|(time, ..)| *time <= now) {
            self.timers.pop_first();
            self.results.push_back(Task::Settle { ticket, ask, result: Ok(Given::Nothing) });
        }
        if now >= self.next_deadline {
            self.end_overdue(now);
        }
    }

    pub(super) fn apply_turn(&mut self, turn: Turn) -> Result<(), Ended> {
        // Tasks are timed by the wall clock, which needs no system call, and share the turn's CPU time accordingly.
        let elapsed: f64 = turn.list_task_times().map(|time| time.as_secs_f64()).sum();
        let (now, mut touched) = (Instant::now(), Vec::with_capacity(turn.events.len()));
        for event in turn.events {
            if let Event::Task { ticket, elapsed: own } = event {
                if std::mem::replace(&mut self.current, ticket) != ticket {
                    self.spare_cpu = self.limits.turn;
                }
                self.add_cpu(turn.took.mul_f64((own.as_secs_f64() / elapsed).min(1.0)));
            }
            touched.push(self.apply_event(event, now));
            if self.results.len() > MAX_RESULTS {
                return Err(Ended::Gone(io::Error::other("it has too many pending operations")));
            }
        }
        if !turn.is_paused {
            self.current = 0;
        }
        touched.dedup();
        touched.into_iter().for_each(|ticket| self.remove_if_over(ticket));
        if turn.is_spent {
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

    fn remove_if_over(&mut self, ticket: Ticket) {
        let Some(session) = self.by_ticket.get(&ticket) else { return };
        if session.is_over() && ticket != self.current {
            let timers = self.by_ticket.remove(&ticket).map(|session| session.waits);
            for (ask, timer) in timers.unwrap_or_default() {
                self.cancel_wait(ticket, ask, &timer);
                self.results.push_back(Task::Settle { ticket, ask, result: Err(ENDED.to_owned()) });
            }
        } else if session.cpu > self.limits.total {
            self.abandon(ticket, CPU_EXCEEDED);
        }
    }

    /// Returns the request that it is about.
    fn apply_event(&mut self, event: Event, now: Instant) -> Ticket {
        let ticket = event.ticket().unwrap_or(self.current);
        match event {
            Event::Loaded(_) | Event::Task { .. } => {}
            Event::Log { level, text } => self.log(level, text),
            Event::Ask { ask, want, .. } => self.start_work(ticket, ask, want, now),
            Event::Withdraw { ask, .. } => self.end_wait(ticket, ask),
            Event::Answer { answer, .. } => self.respond(ticket, answer),
            Event::Fail { fault: Fault::Memory, .. } => {
                let why = "it exceeded the memory limit (functions.memory)";
                self.abandon(ticket, Failure::Memory(why));
            }
            Event::Fail { fault: Fault::Threw(why), .. } => {
                self.change_session(ticket, |session| session.respond(Err(Failure::Threw(why))));
            }
            Event::ShareBody { number, .. } => {
                self.change_session(ticket, |session| session.host.share_body(number));
            }
            Event::CloseReader { reader, .. } => {
                self.change_session(ticket, |session| drop(session.readers.remove(&reader)));
            }
        }
        ticket
    }

    fn change_session(&mut self, ticket: Ticket, change: impl FnOnce(&mut Session)) {
        if let Some(session) = self.by_ticket.get_mut(&ticket) {
            change(session);
        }
    }

    fn find_stream_deadline(&self) -> Instant {
        self.retired_until.unwrap_or_else(|| Instant::now() + self.limits.stream_idle)
    }

    fn respond(&mut self, ticket: Ticket, answer: Answer) {
        let stream = match answer.body {
            Payload::Stream(ask) => Some((ask, self.find_stream_deadline())),
            _ => None,
        };
        let is_full = self.count_streams() >= self.limits.streams;
        let Some(session) = self.by_ticket.get_mut(&ticket) else { return };
        let mut result = session.parse_reply(answer).map_err(Failure::Threw);
        match stream.filter(|_| result.is_ok() && !session.has_responded()) {
            Some(_) if is_full => {
                result = Err(Failure::Shed("it has too many open streams (functions.max_streams)"));
            }
            Some((ask, deadline)) => {
                session.stream = Some((ask, Arc::clone(&self.streams)));
                session.deadline = deadline;
            }
            None => {}
        }
        session.respond(result);
    }

    fn start_work(&mut self, ticket: Ticket, ask: AskId, want: Want, now: Instant) {
        let Some(session) = self.by_ticket.get_mut(&ticket) else {
            let Some(current) = self.by_ticket.get_mut(&self.current) else {
                return self.retire(); // a script that goes on after its end waits forever
            };
            current.waits.push((ask, Wait::Ready));
            let why = "this belongs to another request, which has ended".to_owned();
            return self.finish_work(Finished { ticket: self.current, ask, result: Err(why) });
        };
        // Decoding takes too long to do it for a whole batch without a pause for other clients.
        let is_quick = !matches!(want, Want::Body { .. } | Want::Chunk { .. });
        let result = match session.prepare_work(ask, want, &self.limits) {
            Err(why) => Err(why),
            Ok(Work::Timer { delay, is_weak }) => {
                let time = now + delay.min(MAX_TIMER);
                self.timers.insert((time, ask, ticket));
                return session.waits.push((ask, Wait::Timer { time, is_weak }));
            }
            Ok(Work::Future(mut work)) => {
                // A cache hit is ready at once, and needs no task.
                let mut context = Context::from_waker(Waker::noop());
                let polled = is_quick.then(|| work.as_mut().poll(&mut context));
                let Some(Poll::Ready(result)) = polled else {
                    let handle = self
                        .futures
                        .spawn(async move { Finished { ticket, ask, result: work.await } });
                    return session.waits.push((ask, Wait::Task(handle)));
                };
                result
            }
        };
        session.waits.push((ask, Wait::Ready));
        self.finish_work(Finished { ticket, ask, result });
    }

    fn finish_work(&mut self, Finished { ticket, ask, result }: Finished) {
        let result = match result {
            Err(why) => Err(why),
            Ok(Done::Given(given)) => Ok(given),
            Ok(Done::Read(given, id, reader)) => {
                if matches!(given, Given::Bytes { is_last: false, .. }) {
                    self.change_session(ticket, |session| drop(session.readers.insert(id, reader)));
                }
                Ok(given)
            }
            Ok(Done::Written(stream)) => {
                let deadline = self.find_stream_deadline();
                self.change_session(ticket, |session| {
                    session.cpu = Duration::ZERO;
                    if session.stream.as_ref().is_some_and(|(own, _)| *own == stream) {
                        session.deadline = deadline;
                    }
                });
                Ok(Given::Nothing)
            }
            Ok(Done::Forwarded(result)) => {
                let result = result.map_err(|why| Failure::Threw(format!("TypeError: {why}")));
                self.change_session(ticket, |session| session.respond(result));
                self.end_wait(ticket, ask);
                return self.remove_if_over(ticket);
            }
        };
        self.results.push_back(Task::Settle { ticket, ask, result });
    }

    /// The script has got the result, or does not want it any more.
    pub(super) fn end_wait(&mut self, ticket: Ticket, ask: AskId) {
        let session = self.by_ticket.get_mut(&ticket);
        if let Some(wait) = session.and_then(|session| session.remove_wait(ask, self.limits.time)) {
            self.cancel_wait(ticket, ask, &wait);
        }
    }

    fn cancel_wait(&mut self, ticket: Ticket, ask: AskId, wait: &Wait) {
        match wait {
            Wait::Task(handle) => handle.abort(),
            Wait::Timer { time, .. } => drop(self.timers.remove(&(*time, ask, ticket))),
            Wait::Ready => {}
        }
    }

    /// Returns what its script still waits for.
    fn remove_failed(&mut self, ticket: Ticket, failure: Failure) -> Vec<(AskId, Wait)> {
        let Some(mut session) = self.by_ticket.remove(&ticket) else { return Vec::new() };
        session.respond(Err(failure));
        for (ask, wait) in &session.waits {
            self.cancel_wait(ticket, *ask, wait);
        }
        self.results.retain(|task| task.ticket() != ticket);
        session.waits
    }

    /// Leaves a script without what it waits for, so that it does not go on. Only a new process frees its memory.
    pub(super) fn abandon(&mut self, ticket: Ticket, failure: Failure) {
        self.remove_failed(ticket, failure);
        self.retire();
    }

    /// Their scripts get an error for all that they wait for.
    fn end_overdue(&mut self, now: Instant) {
        let overdue = self.by_ticket.iter().filter(|(_, session)| session.deadline <= now);
        let overdue = overdue.map(|(ticket, session)| {
            let why = match (&session.stream, session.has_responded()) {
                (Some(_), _) if self.is_retired() => "its process was replaced during a stream",
                (Some(_), _) => "its stream sent nothing for too long (functions.stream_timeout)",
                (None, true) => "its work after the response took too long (functions.time)",
                (None, false) => "it took too long (functions.time)",
            };
            (*ticket, why)
        });
        for (ticket, why) in overdue.collect::<Vec<_>>() {
            for (ask, _) in self.remove_failed(ticket, Failure::Stopped(why)) {
                self.results.push_back(Task::Settle { ticket, ask, result: Err(ENDED.to_owned()) });
            }
        }
        let earliest_new = now + self.limits.time.min(self.limits.stream_idle);
        let deadlines = self.by_ticket.values().map(|session| session.deadline);
        self.next_deadline = deadlines.fold(earliest_new, Instant::min);
    }

    /// Requests that wait for each other, or for nothing, would wait until their time is over.
    pub(super) fn fail_stuck(&mut self) {
        if !self.is_empty()
            && self.results.is_empty()
            && self.by_ticket.values().all(|session| session.waits.is_empty())
        {
            let why = "it ended without a response, and has nothing left to wait for";
            self.fail_all(&Failure::Threw(why.to_owned()));
        }
    }

    pub(super) fn fail_all(&mut self, failure: &Failure) {
        for (_, mut session) in self.by_ticket.drain() {
            session.respond(Err(failure.clone()));
        }
    }
}
