//! One request of a function: what its script waits for, and its response.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode};
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::call::{
    CacheAction, CacheCall, Call, CallBody, Cost, Failure, Host, Later, Level, Outcome, Reply,
};
use crate::limits::Limits;
use crate::pool::driver::reader::Reader;
use crate::pool::order::{Answered, Job};
use crate::stream::BodyStream;
use crate::wire::{
    Answer, AskId, Asked, Blob, CacheWant, Given, MAX_CHUNK, Payload, Want, parse_headers,
};

/// Limit of what one request may wait for at a time.
const MAX_WAITS: usize = 100;
/// Limit of the bodies that it has begun to read as streams.
const MAX_READERS: usize = 16;

/// How to end a wait early.
pub(super) enum Wait {
    Task(AbortHandle),
    Timer {
        time: Instant,
        is_weak: bool,
    },
    /// Its result is on the way to the script.
    Ready,
}

/// What a wait consists of.
pub(super) enum Work {
    Timer { delay: Duration, is_weak: bool },
    Future(Later<'static, Result<Done, String>>),
}

/// The result of [`Work`].
pub(super) enum Done {
    Given(Given),
    /// A chunk, from the reader with this number.
    Read(Given, u32, Reader),
    /// This stream has taken a chunk.
    Written(AskId),
    /// The result of a fetch, which goes to the client without the script.
    Forwarded(Result<Reply, String>),
}

/// A body that the script writes. It is incomplete if it is dropped before the last chunk.
struct Output {
    /// Chunks, and whether each is the last.
    sender: mpsc::Sender<(Bytes, bool)>,
    /// Until a request or response takes it.
    body: Option<BodyStream>,
}

/// See the module.
pub(super) struct Session {
    pub(super) host: Arc<dyn Host>,
    reply: Option<oneshot::Sender<Answered>>,
    /// Keeps the function in the pool until the response is complete.
    user: Option<Arc<()>>,
    pub(super) cost: Cost,
    /// CPU time since the start, or since the last chunk was sent.
    pub(super) cpu: Duration,
    pub(super) deadline: Instant,
    pub(super) waits: Vec<(AskId, Wait)>,
    pub(super) readers: BTreeMap<u32, Reader>,
    outputs: BTreeMap<AskId, Output>,
    /// The output that goes to the client, and its entry in the count of these.
    pub(super) stream: Option<(AskId, Arc<()>)>,
    fetches: usize,
    lines: usize,
}

fn run_later(work: impl Future<Output = Result<Done, String>> + Send + 'static) -> Work {
    Work::Future(Box::pin(work))
}

impl Session {
    pub(super) fn new(job: Job, deadline: Instant) -> Self {
        Self {
            host: job.host,
            reply: Some(job.reply),
            user: Some(job.user),
            cost: Cost::default(),
            cpu: Duration::ZERO,
            deadline,
            waits: Vec::new(),
            readers: BTreeMap::new(),
            outputs: BTreeMap::new(),
            stream: None,
            fetches: 0,
            lines: 0,
        }
    }

    pub(super) const fn has_responded(&self) -> bool {
        self.reply.is_none()
    }

    /// Whether nothing is left to do for it.
    pub(super) fn is_over(&self) -> bool {
        self.has_responded()
            && self.waits.iter().all(|(_, wait)| matches!(wait, Wait::Timer { is_weak: true, .. }))
    }

    /// Only the first result goes to the caller. A failure that it does not get is logged.
    pub(super) fn respond(&mut self, result: Result<Reply, Failure>) {
        if self.stream.is_none() {
            self.user = None;
        }
        let answered = Answered::Done(Outcome { result, cost: self.cost });
        let sent = match self.reply.take() {
            Some(reply) => reply.send(answered),
            None => Err(answered),
        };
        if let Err(Answered::Done(Outcome { result: Err(failure), .. })) = sent {
            self.host.log(Level::Error, format!("{}: {failure}", failure.word()));
        }
    }

    pub(super) fn log(&mut self, level: u8, text: String, max: usize) {
        self.lines = self.lines.saturating_add(1);
        if self.lines <= max {
            self.host.log(Level::from_number(level), text);
        } else if self.lines == max + 1 {
            let text =
                format!("a request may log {max} lines (functions.log_lines): the rest is dropped");
            self.host.log(Level::Warn, text);
        }
    }

    /// Removes a wait, and the output that it represents. `time` is left for other work after a streamed response.
    pub(super) fn remove_wait(&mut self, ask: AskId, time: Duration) -> Option<Wait> {
        let index = self.waits.iter().position(|(other, _)| *other == ask)?;
        self.outputs.remove(&ask);
        if self.stream.take_if(|(stream, _)| *stream == ask).is_some() {
            (self.user, self.deadline) = (None, Instant::now() + time);
        }
        Some(self.waits.swap_remove(index).1)
    }

    pub(super) fn parse_reply(&mut self, answer: Answer) -> Result<Reply, String> {
        let body = self.take_body(answer.body)?;
        let status = StatusCode::from_u16(answer.status).ok();
        let status = status.filter(|status| !status.is_informational()).ok_or("invalid status")?;
        Ok(Reply { status, headers: parse_headers(answer.headers)?, body })
    }

    fn parse_call(&mut self, asked: Asked) -> Result<Call, String> {
        let Asked { method, url, headers, body, cf, options } = asked;
        let body = self.take_body(body)?;
        let method = Method::from_bytes(method.as_bytes()).map_err(|error| error.to_string())?;
        Ok(Call { method, url, headers: parse_headers(headers)?, body, client: None, cf, options })
    }

    fn take_body(&mut self, body: Payload) -> Result<CallBody, String> {
        Ok(match body {
            Payload::Empty => CallBody::Empty,
            Payload::Bytes(Blob(bytes)) => CallBody::Bytes(bytes),
            Payload::Passed(number) => CallBody::Passed(number),
            Payload::Stream(ask) => {
                let body = self.outputs.get_mut(&ask).and_then(|output| output.body.take());
                CallBody::Stream(body.ok_or("this stream was already sent")?)
            }
        })
    }

    /// Checks what the script wants to wait for. An error is thrown in the script.
    pub(super) fn prepare_work(
        &mut self,
        ask: AskId,
        want: Want,
        limits: &Limits,
    ) -> Result<Work, String> {
        if self.waits.len() >= MAX_WAITS {
            return Err(format!("a request may have at most {MAX_WAITS} pending operations"));
        }
        match want {
            Want::Sleep { time, is_weak } => Ok(Work::Timer { delay: time, is_weak }),
            Want::Fetch { request, is_response } => {
                let (host, call) = (Arc::clone(&self.host), self.parse_call(*request));
                self.fetches += 1;
                if self.fetches > limits.fetches {
                    return Err(format!("a request may fetch at most {} times", limits.fetches));
                }
                Ok(run_later(async move {
                    let result = async { host.fetch(call?).await }.await;
                    match is_response {
                        true => Ok(Done::Forwarded(result)),
                        false => Ok(Done::Given(Given::Reply(Answer::of(&result?)))),
                    }
                }))
            }
            Want::Cache(want) => self.prepare_cache_call(*want, limits.body),
            Want::Body { number, is_text } => {
                let all = self.host.open_body(number)?.read_all(limits.body);
                Ok(run_later(async move {
                    let data = Blob(all.await?);
                    Ok(Done::Given(match is_text {
                        true => Given::Text(data),
                        false => Given::Bytes { data, is_last: true },
                    }))
                }))
            }
            Want::Chunk { number, reader: id } => {
                let mut reader = match self.readers.remove(&id) {
                    Some(reader) => reader,
                    None if self.readers.len() < MAX_READERS => {
                        Reader::new(self.host.open_body(number)?)
                    }
                    None => return Err(format!("a request may read {MAX_READERS} bodies at once")),
                };
                Ok(run_later(async move { Ok(Done::Read(reader.read_chunk().await?, id, reader)) }))
            }
            Want::Stream => Ok(self.open_output(ask)),
            Want::Write { stream, data: Blob(data), is_last } => {
                const CLOSED: &str = "the receiver has closed the stream";
                let is_valid = data.len() <= MAX_CHUNK && (is_last || !data.is_empty());
                let output = self.outputs.get(&stream).filter(|_| is_valid);
                let sender = output.ok_or(CLOSED)?.sender.clone();
                Ok(run_later(async move {
                    sender.send((data, is_last)).await.map_err(|_closed| CLOSED)?;
                    Ok(Done::Written(stream))
                }))
            }
        }
    }

    fn prepare_cache_call(&mut self, want: CacheWant, max: usize) -> Result<Work, String> {
        let CacheWant { name, url, headers, response, is_delete } = want;
        let (host, headers) = (Arc::clone(&self.host), parse_headers(headers)?);
        let action = match response.map(|answer| self.parse_reply(answer)).transpose()? {
            None if is_delete => CacheAction::Delete,
            None => CacheAction::Match,
            Some(reply) => match &reply.body {
                CallBody::Empty => CacheAction::Put(reply),
                CallBody::Bytes(bytes) if bytes.len() <= max => CacheAction::Put(reply),
                _ => return Err("this body cannot be cached".to_owned()),
            },
        };
        Ok(run_later(async move {
            let found = host.use_cache(CacheCall { name, url, headers, action }).await?;
            Ok(Done::Given(found.as_ref().map(Answer::of).map_or(Given::Nothing, Given::Reply)))
        }))
    }

    /// The work ends when the receiver drops the body.
    fn open_output(&mut self, ask: AskId) -> Work {
        let (sender, mut receiver) = mpsc::channel::<(Bytes, bool)>(1);
        let mut has_ended = false;
        let body = BodyStream::new(None, move |context| {
            if has_ended {
                return Poll::Ready(Ok(None));
            }
            receiver.poll_recv(context).map(|received| {
                let (data, is_last) = received.ok_or("the function's stream has failed")?;
                has_ended = is_last;
                Ok((!data.is_empty()).then_some(data))
            })
        });
        self.outputs.insert(ask, Output { sender: sender.clone(), body: Some(body) });
        run_later(async move {
            sender.closed().await;
            Ok(Done::Given(Given::Nothing))
        })
    }
}
