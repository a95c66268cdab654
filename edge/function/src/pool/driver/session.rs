//! One request of a function: what its script waits for, and its answer.

use std::collections::HashMap;
use std::sync::Arc;

use http::{Method, StatusCode};
use tokio::sync::oneshot;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;

use crate::call::{Call, CallBody, Cost, Failure, Host, Level, Outcome, Reply};
use crate::limits::Limits;
use crate::pool::order::Answered;
use crate::wire::{AskId, Blob, Fault, Field, Given, Payload, Ticket, Want, fields, headers};

/// Limit of what one request may wait for at a time.
const MAX_WAITS: usize = 100;

/// Something that a script waited for.
pub(super) struct Settled {
    pub(super) ticket: Ticket,
    pub(super) ask: AskId,
    pub(super) result: Result<Given, String>,
}

/// See the module.
pub(super) struct Session {
    host: Arc<dyn Host>,
    reply: Option<oneshot::Sender<Answered>>,
    pub(super) cost: Cost,
    pub(super) waits: HashMap<AskId, AbortHandle>,
    fetches: usize,
    lines: usize,
}

impl From<Fault> for Failure {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Threw(why) => Self::Threw(why),
            Fault::Stopped => Self::Stopped("it used too much CPU time without yielding"),
            Fault::Memory => Self::Memory("it exceeded the memory limit"),
        }
    }
}

impl Session {
    pub(super) fn new(host: Arc<dyn Host>, reply: oneshot::Sender<Answered>) -> Self {
        let (cost, waits) = (Cost::default(), HashMap::new());
        Self { host, reply: Some(reply), cost, waits, fetches: 0, lines: 0 }
    }

    /// Whether nothing is left to do for it.
    pub(super) fn is_over(&self) -> bool {
        self.reply.is_none() && self.waits.is_empty()
    }

    /// Only the first result counts.
    pub(super) fn done(&mut self, result: Result<Reply, Failure>) {
        if let Some(reply) = self.reply.take() {
            drop(reply.send(Answered::Done(Outcome { result, cost: self.cost })));
        }
    }

    pub(super) fn answer(&mut self, status: u16, fields: Vec<Field>, body: Payload) {
        let reply = StatusCode::from_u16(status).ok().zip(headers(fields));
        let reply = reply.map(|(status, headers)| Reply { status, headers, body: body.into() });
        self.done(reply.ok_or(Failure::Lost("its process sent an invalid HTTP response")));
    }

    pub(super) fn log(&mut self, level: u8, text: String, most: usize) {
        self.lines = self.lines.saturating_add(1);
        if self.lines <= most {
            let level = match level {
                0 => Level::Debug,
                1 => Level::Info,
                2 => Level::Warn,
                _ => Level::Error,
            };
            self.host.log(level, text);
        } else if self.lines == most + 1 {
            self.host
                .log(Level::Warn, format!("a request may log {most} lines: the rest is dropped"));
        }
    }

    /// Begins what the script wants to wait for.
    pub(super) fn wait(
        &mut self,
        ticket: Ticket,
        ask: AskId,
        want: Want,
        limits: &Limits,
        waits: &mut JoinSet<Settled>,
    ) -> Result<(), String> {
        if self.waits.len() >= MAX_WAITS {
            return Err(format!("a request may have at most {MAX_WAITS} pending operations"));
        }
        let host = Arc::clone(&self.host);
        let settled = move |result| Settled { ticket, ask, result };
        let handle = match want {
            Want::Fetch(asked) => {
                self.fetches += 1;
                if self.fetches > limits.fetches {
                    return Err(format!("a request may fetch at most {} times", limits.fetches));
                }
                let method = Method::from_bytes(asked.method.as_bytes()).ok();
                let (method, headers) =
                    method.zip(headers(asked.fields)).ok_or("this is not a valid HTTP request")?;
                let body: CallBody = asked.body.into();
                let call = Call {
                    method,
                    url: asked.url,
                    headers,
                    body,
                    client: None,
                    country: None,
                    options: asked.options,
                };
                waits.spawn(async move { settled(host.fetch(call).await.map(given)) })
            }
            Want::Body(number) => {
                let most = limits.body;
                waits.spawn(async move {
                    let body = host.body(number, most).await;
                    settled(body.map(|bytes| Given::Body(Blob(bytes))))
                })
            }
            Want::Sleep(time) => {
                let time = time.min(limits.time * 2); // the request ends before
                waits.spawn(async move {
                    sleep(time).await;
                    settled(Ok(Given::Time))
                })
            }
        };
        self.waits.insert(ask, handle);
        Ok(())
    }

    pub(super) fn withdraw(&mut self, ask: AskId) {
        if let Some(wait) = self.waits.remove(&ask) {
            wait.abort();
        }
    }

    /// Ends all waits. The result has their numbers.
    pub(super) fn stop_waiting(&mut self) -> Vec<AskId> {
        let waits = self.waits.drain();
        let stopped = waits.map(|(ask, wait)| {
            wait.abort();
            ask
        });
        stopped.collect()
    }
}

fn given(reply: Reply) -> Given {
    Given::Reply {
        status: reply.status.as_u16(),
        fields: fields(&reply.headers),
        body: reply.body.into(),
    }
}
