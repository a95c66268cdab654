//! One function: its process, and the requests that it handles.
//!
//! The process works on one message at a time. Meanwhile the edge does what scripts wait for.
//!
//! # Invariants
//! - Each request gets one answer, whatever the process does or sends.
//! - A request is known until nothing is left that its script waits for, or its time is over.

mod session;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::call::{Code, Cost, Failure, Outcome, Place, ScriptError};
use crate::limits::Limits;
use crate::pool::driver::session::{Session, Settled};
use crate::pool::options::Options;
use crate::pool::order::{Answered, Checked, Job, Order};
use crate::pool::process::{Ended, Process};
use crate::pool::share::Share;
use crate::wire::{AskId, Asked, Event, Load, Ticket, ToWorker, Turn, WorkerLimits, fields};

/// The process ends a script at its limit; if not, it is killed after this many times as long.
const GRACE: u32 = 5;
/// How long nothing is started again if that has failed.
const PAUSE: Duration = Duration::from_secs(1);

struct Driver {
    limits: Limits,
    share: Arc<Share>,
    process: Process,
    sessions: HashMap<Ticket, Session>,
    /// When their time is over, the next one first.
    ends: VecDeque<(Instant, Ticket)>,
    last: Ticket,
    /// What scripts wait for.
    waits: JoinSet<Settled>,
    /// Waits that are over without having begun.
    refused: VecDeque<Settled>,
    is_spent: bool,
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
    match Driver::load(&code, &options, share).await {
        Ok(mut driver) => {
            if let Err(culprit) = driver.run(&mut orders).await {
                driver.end(&code, &culprit);
            }
        }
        Err(why) => refuse(&why, options.limits.idle, &mut orders).await,
    }
    orders.close();
    while let Some(order) = orders.recv().await {
        order.send_back();
    }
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
            (Order::Call(job), why) => {
                let failure = match why {
                    NotLoaded::Broken(error) => Failure::Threw(error.to_string()),
                    NotLoaded::NoProcess => Failure::Lost("its process does not start"),
                };
                let outcome = Outcome { result: Err(failure), cost: Cost::default() };
                drop(job.reply.send(Answered::Done(outcome)));
            }
        }
    }
    for reply in checks {
        drop(reply.send(Checked::Again));
    }
}

/// The request during whose turn the process has ended.
struct Culprit(Ticket, Ended);

/// What comes next.
enum Next {
    Order(Option<Order>),
    Settled(Settled),
    /// A script does not wait for something any more.
    Withdrawn,
    TimeIsOver,
}

impl Driver {
    async fn load(code: &Code, options: &Options, share: Arc<Share>) -> Result<Self, NotLoaded> {
        let limits = options.limits.clone();
        let failed = |why: &dyn std::fmt::Display| {
            tracing::warn!(site = code.site, %why, "function process failed to start");
            NotLoaded::NoProcess
        };
        let mut process = Process::start(options).await.map_err(|error| failed(&error))?;
        let load = ToWorker::Load(Box::new(Load {
            file: code.file.clone(),
            source: code.source.to_string(),
            env: code.env.clone(),
            limits: WorkerLimits {
                turn: limits.turn,
                start: limits.start,
                memory: limits.memory,
                body: limits.body,
            },
        }));
        let turn = process.turn(&load, limits.start * GRACE, limits.time).await;
        let turn = turn.map_err(|ended| match ended {
            Ended::Late => NotLoaded::Broken(ScriptError {
                message: "it exceeded the CPU time limit while loading".to_owned(),
                place: None,
            }),
            Ended::Gone(error) => failed(&error),
        })?;
        share.use_up(Instant::now(), turn.total);
        for event in turn.events {
            if let Event::Loaded(Err(thrown)) = event {
                let place = thrown.place.map(|(line, column)| Place { line, column });
                return Err(NotLoaded::Broken(ScriptError { message: thrown.message, place }));
            }
        }
        Ok(Self {
            limits,
            share,
            process,
            sessions: HashMap::new(),
            ends: VecDeque::new(),
            last: 0,
            waits: JoinSet::new(),
            refused: VecDeque::new(),
            is_spent: false,
        })
    }

    async fn run(&mut self, orders: &mut mpsc::Receiver<Order>) -> Result<(), Culprit> {
        let mut used = Instant::now();
        while !(self.is_spent && self.sessions.is_empty()) {
            if self.is_spent {
                orders.close(); // the next request starts another process
                while let Ok(order) = orders.try_recv() {
                    order.send_back();
                }
            }
            match self.next(orders, used + self.limits.idle).await {
                Next::Order(Some(Order::Check(reply))) => drop(reply.send(Checked::Loaded(Ok(())))),
                Next::Order(Some(Order::Call(job))) => {
                    self.begin(*job).await?;
                    used = Instant::now();
                }
                Next::Settled(settled) => self.settle(settled).await?,
                Next::Withdrawn => {}
                Next::TimeIsOver if self.ends.is_empty() => break,
                Next::TimeIsOver => self.end_oldest(),
                Next::Order(None) => break,
            }
            self.find_stuck();
        }
        Ok(())
    }

    async fn next(&mut self, orders: &mut mpsc::Receiver<Order>, idle: Instant) -> Next {
        while self.ends.front().is_some_and(|(_, ticket)| !self.sessions.contains_key(ticket)) {
            self.ends.pop_front();
        }
        let end = self.ends.front().map_or(idle, |(end, _)| *end);
        if Instant::now() >= end {
            return Next::TimeIsOver; // first, as a script may always have something that is ready
        }
        if let Some(refused) = self.refused.pop_front() {
            return Next::Settled(refused);
        }
        let takes_more = !self.is_spent && self.sessions.len() < self.limits.waiting;
        tokio::select! {
            biased;
            Some(settled) = self.waits.join_next() => settled.map_or(Next::Withdrawn, Next::Settled),
            order = orders.recv(), if takes_more => Next::Order(order),
            () = sleep_until(end) => Next::TimeIsOver,
        }
    }

    async fn begin(&mut self, job: Job) -> Result<(), Culprit> {
        let Job { call, host, reply } = job;
        self.last = self.last.wrapping_add(1);
        let ticket = self.last;
        self.ends.push_back((Instant::now() + self.limits.time, ticket));
        self.sessions.insert(ticket, Session::new(host, reply));
        let request = Asked {
            method: call.method.as_str().to_owned(),
            url: call.url,
            fields: fields(&call.headers),
            body: call.body.into(),
            country: call.country,
            options: call.options,
        };
        self.turn(ticket, ToWorker::Begin { ticket, request }).await
    }

    /// Gives a script what it waited for.
    async fn settle(&mut self, settled: Settled) -> Result<(), Culprit> {
        let Settled { ticket, ask, result } = settled;
        if let Some(session) = self.sessions.get_mut(&ticket) {
            session.waits.remove(&ask);
        }
        self.turn(ticket, ToWorker::Settle { ticket, ask, result }).await
    }

    async fn turn(&mut self, ticket: Ticket, message: ToWorker) -> Result<(), Culprit> {
        let turn = self.process.turn(&message, self.limits.turn * GRACE, self.limits.time).await;
        let Turn { took, is_spent, events, .. } = turn.map_err(|ended| Culprit(ticket, ended))?;
        self.share.use_up(Instant::now(), took);
        self.is_spent |= is_spent;
        if let Some(session) = self.sessions.get_mut(&ticket) {
            session.cost.cpu += took;
        }
        for event in events {
            self.happened(event);
        }
        if self.sessions.get(&ticket).is_some_and(|session| session.cost.cpu > self.limits.total) {
            self.fail(ticket, Failure::Stopped("it exceeded the total CPU time limit"));
            self.abandon(ticket);
        }
        self.sessions.retain(|_, session| !session.is_over());
        Ok(())
    }

    fn happened(&mut self, event: Event) {
        match event {
            Event::Loaded(_) => {}
            Event::Log { ticket, level, text } => {
                if let Some(session) = self.sessions.get_mut(&ticket) {
                    session.log(level, text, self.limits.lines);
                }
            }
            Event::Ask { ticket, ask, want } => {
                let Some(session) = self.sessions.get_mut(&ticket) else {
                    self.is_spent = true; // a script that goes on after its end waits forever
                    return;
                };
                let begun = session.wait(ticket, ask, want, &self.limits, &mut self.waits);
                if let Err(why) = begun {
                    self.refuse_wait(ticket, ask, why);
                }
            }
            Event::Withdraw { ticket, ask } => {
                if let Some(session) = self.sessions.get_mut(&ticket) {
                    session.withdraw(ask);
                }
            }
            Event::Answer { ticket, status, fields, body } => {
                if let Some(session) = self.sessions.get_mut(&ticket) {
                    session.answer(status, fields, body);
                }
            }
            Event::Fail { ticket, fault } => self.fail(ticket, fault.into()),
        }
    }

    fn refuse_wait(&mut self, ticket: Ticket, ask: AskId, why: String) {
        self.refused.push_back(Settled { ticket, ask, result: Err(why) });
    }

    fn fail(&mut self, ticket: Ticket, failure: Failure) {
        if let Some(session) = self.sessions.get_mut(&ticket) {
            session.done(Err(failure));
        }
    }

    /// Leaves a script without what it waits for, so that it does not go on.
    fn abandon(&mut self, ticket: Ticket) {
        if let Some(mut session) = self.sessions.remove(&ticket) {
            session.stop_waiting();
        }
        self.refused.retain(|refused| refused.ticket != ticket);
        self.is_spent = true;
    }

    /// The time of the oldest request is over. Its script learns that from what it waits for.
    fn end_oldest(&mut self) {
        let Some((_, ticket)) = self.ends.pop_front() else { return };
        let Some(mut session) = self.sessions.remove(&ticket) else { return };
        session.done(Err(Failure::Stopped("it took too long")));
        for ask in session.stop_waiting() {
            self.refuse_wait(ticket, ask, "the request has timed out".to_owned());
        }
    }

    /// Requests that wait for each other, or for nothing, would wait until their time is over.
    fn find_stuck(&mut self) {
        if self.waits.is_empty() && self.refused.is_empty() {
            let why = "it ended without a response, and has nothing left to wait for";
            for mut session in std::mem::take(&mut self.sessions).into_values() {
                session.done(Err(Failure::Threw(why.to_owned())));
            }
        }
    }

    /// The process has ended during a turn.
    fn end(&mut self, code: &Code, Culprit(ticket, ended): &Culprit) {
        let (why, failure) = match ended {
            Ended::Late => (
                "it did not stop in time".to_owned(),
                Failure::Stopped("it used too much CPU time without yielding"),
            ),
            Ended::Gone(error) => (error.to_string(), Failure::Lost("its process has ended")),
        };
        tracing::warn!(site = code.site, why, "function process killed");
        let used = self.limits.turn * GRACE;
        self.share.use_up(Instant::now(), used);
        if let Some(session) = self.sessions.get_mut(ticket) {
            session.cost.cpu += used;
        }
        self.fail(*ticket, failure);
        for mut session in std::mem::take(&mut self.sessions).into_values() {
            session.done(Err(Failure::Lost("its process was killed because of another request")));
        }
    }
}
