//! One request to a function: its pending operations and its response.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::{Method, StatusCode};
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::call::{
    CacheAction, CacheCall, CallCost, CallOutcome, FunctionBody, FunctionError, FunctionRequest,
    FunctionResponse, Host, HostFuture, LogLevel,
};
use crate::limits::Limits;
use crate::pool::command::{CallResult, Job};
use crate::stream::BodyStream;
use crate::wire::{
    Blob, MAX_CHUNK, OpId, OpOutput, Operation, Payload, WireCacheCall, WireRequest, WireResponse,
    parse_headers,
};

/// Max pending operations of one request.
const MAX_WAITS: usize = 100;
/// Max bodies that one request reads as streams at a time.
const MAX_READERS: usize = 16;

/// A pending operation, with what is needed to cancel it.
pub(super) enum Wait {
    Task(AbortHandle),
    Timer {
        time: Instant,
        is_weak: bool,
    },
    /// The operation has completed, but the script has not received its result yet.
    Ready,
}

/// The timer or future behind an operation.
pub(super) enum Work {
    Timer { delay: Duration, is_weak: bool },
    Future(HostFuture<'static, Result<WorkResult, String>>),
}

/// The result of [`Work`].
pub(super) enum WorkResult {
    Value(OpOutput),
    /// A chunk, from the reader with this number.
    Read(OpOutput, u32, BodyReader),
    /// This stream has accepted a chunk.
    Written(OpId),
    /// The result of a fetch, which goes to the client without the script.
    Forwarded(Result<FunctionResponse, String>),
}

/// A body that the script writes. It is incomplete if it is dropped before the last chunk.
struct Output {
    /// Sends each chunk, with a flag that marks the last one.
    sender: mpsc::Sender<(Bytes, bool)>,
    /// The receiving end, until a request or response takes it as its body.
    body: Option<BodyStream>,
}

pub(super) struct Session {
    pub(super) host: Arc<dyn Host>,
    reply: Option<oneshot::Sender<CallResult>>,
    /// Keeps the function in the pool until the response is complete.
    user: Option<Arc<()>>,
    pub(super) cost: CallCost,
    /// CPU time since the start, or since the last chunk was sent.
    pub(super) cpu: Duration,
    pub(super) deadline: Instant,
    pub(super) waits: Vec<(OpId, Wait)>,
    pub(super) readers: BTreeMap<u32, BodyReader>,
    outputs: BTreeMap<OpId, Output>,
    /// The output that is streamed to the client, and a token that counts it among the open
    /// streams.
    pub(super) stream: Option<(OpId, Arc<()>)>,
    fetches: usize,
    log_lines: usize,
}

fn box_work(work: impl Future<Output = Result<WorkResult, String>> + Send + 'static) -> Work {
    Work::Future(Box::pin(work))
}

impl Session {
    pub(super) fn new(job: Job, deadline: Instant) -> Self {
        Self {
            host: job.host,
            reply: Some(job.reply),
            user: Some(job.user),
            cost: CallCost::default(),
            cpu: Duration::ZERO,
            deadline,
            waits: Vec::new(),
            readers: BTreeMap::new(),
            outputs: BTreeMap::new(),
            stream: None,
            fetches: 0,
            log_lines: 0,
        }
    }

    pub(super) const fn has_responded(&self) -> bool {
        self.reply.is_none()
    }

    /// Whether the function has responded and has only weak timers left.
    pub(super) fn is_finished(&self) -> bool {
        self.has_responded()
            && self.waits.iter().all(|(_, wait)| matches!(wait, Wait::Timer { is_weak: true, .. }))
    }

    /// Sends the first result to the caller and drops later ones. Logs a failure that the caller
    /// does not receive.
    pub(super) fn respond(&mut self, result: Result<FunctionResponse, FunctionError>) {
        if self.stream.is_none() {
            self.user = None;
        }
        let outcome = CallResult::Done(CallOutcome { result, cost: self.cost });
        let sent = match self.reply.take() {
            Some(reply) => reply.send(outcome),
            None => Err(outcome),
        };
        if let Err(CallResult::Done(CallOutcome { result: Err(failure), .. })) = sent {
            self.host.log(LogLevel::Error, format!("{}: {failure}", failure.label()));
        }
    }

    pub(super) fn log(&mut self, level: u8, text: String, max: usize) {
        self.log_lines = self.log_lines.saturating_add(1);
        if self.log_lines <= max {
            self.host.log(LogLevel::from_number(level), text);
        } else if self.log_lines == max + 1 {
            let text =
                format!("a request may log {max} lines (functions.log_lines): the rest is dropped");
            self.host.log(LogLevel::Warn, text);
        }
    }

    /// Removes a pending operation, and its output stream if it has one. If that stream was the
    /// response body, the request gets `time` for its remaining work.
    pub(super) fn remove_wait(&mut self, op_id: OpId, time: Duration) -> Option<Wait> {
        let index = self.waits.iter().position(|(other, _)| *other == op_id)?;
        self.outputs.remove(&op_id);
        if self.stream.take_if(|(stream, _)| *stream == op_id).is_some() {
            (self.user, self.deadline) = (None, Instant::now() + time);
        }
        Some(self.waits.swap_remove(index).1)
    }

    pub(super) fn parse_reply(
        &mut self,
        response: WireResponse,
    ) -> Result<FunctionResponse, String> {
        let body = self.take_body(response.body)?;
        let status = StatusCode::from_u16(response.status).ok();
        let status = status.filter(|status| !status.is_informational()).ok_or("invalid status")?;
        Ok(FunctionResponse { status, headers: parse_headers(response.headers)?, body })
    }

    fn parse_call(&mut self, request: WireRequest) -> Result<FunctionRequest, String> {
        let WireRequest { method, url, headers, body, cf, options } = request;
        let body = self.take_body(body)?;
        let method = Method::from_bytes(method.as_bytes()).map_err(|error| error.to_string())?;
        Ok(FunctionRequest {
            method,
            url,
            headers: parse_headers(headers)?,
            body,
            client: None,
            cf,
            options,
        })
    }

    fn take_body(&mut self, body: Payload) -> Result<FunctionBody, String> {
        Ok(match body {
            Payload::Empty => FunctionBody::Empty,
            Payload::Bytes(Blob(bytes)) => FunctionBody::Bytes(bytes),
            Payload::Passed(number) => FunctionBody::Handle(number),
            Payload::Stream(op_id) => {
                let body = self.outputs.get_mut(&op_id).and_then(|output| output.body.take());
                FunctionBody::Stream(body.ok_or("this stream was already sent")?)
            }
        })
    }

    /// Validates an operation that the script starts. An error is thrown in the script.
    pub(super) fn prepare_work(
        &mut self,
        op_id: OpId,
        want: Operation,
        limits: &Limits,
    ) -> Result<Work, String> {
        if self.waits.len() >= MAX_WAITS {
            return Err(format!("a request may have at most {MAX_WAITS} pending operations"));
        }
        match want {
            Operation::Sleep { time, is_weak } => Ok(Work::Timer { delay: time, is_weak }),
            Operation::Fetch { request, is_response } => {
                let host = Arc::clone(&self.host);
                let call = self.parse_call(*request);
                self.fetches += 1;
                if self.fetches > limits.max_fetches {
                    return Err(format!(
                        "a request may fetch at most {} times",
                        limits.max_fetches
                    ));
                }
                Ok(box_work(async move {
                    let result = async { host.fetch(call?).await }.await;
                    match is_response {
                        true => Ok(WorkResult::Forwarded(result)),
                        false => Ok(WorkResult::Value(OpOutput::Reply(
                            WireResponse::from_response(&result?),
                        ))),
                    }
                }))
            }
            Operation::Cache(want) => self.prepare_cache_call(*want, limits.max_body),
            Operation::Body { number, is_text } => {
                let all = self.host.open_body(number)?.read_all(limits.max_body);
                Ok(box_work(async move {
                    let data = Blob(all.await?);
                    Ok(WorkResult::Value(match is_text {
                        true => OpOutput::Text(data),
                        false => OpOutput::Bytes { data, is_last: true },
                    }))
                }))
            }
            Operation::Chunk { number, reader: id } => {
                let mut reader = match self.readers.remove(&id) {
                    Some(reader) => reader,
                    None if self.readers.len() < MAX_READERS => {
                        BodyReader::new(self.host.open_body(number)?)
                    }
                    None => return Err(format!("a request may read {MAX_READERS} bodies at once")),
                };
                Ok(box_work(
                    async move { Ok(WorkResult::Read(reader.read_chunk().await?, id, reader)) },
                ))
            }
            Operation::Stream => Ok(self.open_output(op_id)),
            Operation::Write { stream, data: Blob(data), is_last } => {
                const CLOSED: &str = "the receiver has closed the stream";
                let is_valid = data.len() <= MAX_CHUNK && (is_last || !data.is_empty());
                let output = self.outputs.get(&stream).filter(|_| is_valid);
                let sender = output.ok_or(CLOSED)?.sender.clone();
                Ok(box_work(async move {
                    sender.send((data, is_last)).await.map_err(|_closed| CLOSED)?;
                    Ok(WorkResult::Written(stream))
                }))
            }
        }
    }

    fn prepare_cache_call(&mut self, want: WireCacheCall, max: usize) -> Result<Work, String> {
        let WireCacheCall { name, url, headers, response, is_delete } = want;
        let host = Arc::clone(&self.host);
        let headers = parse_headers(headers)?;
        let action = match response.map(|wire| self.parse_reply(wire)).transpose()? {
            None if is_delete => CacheAction::Delete,
            None => CacheAction::Match,
            Some(reply) => match &reply.body {
                FunctionBody::Empty => CacheAction::Put(reply),
                FunctionBody::Bytes(bytes) if bytes.len() <= max => CacheAction::Put(reply),
                _ => return Err("this body cannot be cached".to_owned()),
            },
        };
        Ok(box_work(async move {
            let found = host.use_cache(CacheCall { name, url, headers, action }).await?;
            Ok(WorkResult::Value(
                found
                    .as_ref()
                    .map(WireResponse::from_response)
                    .map_or(OpOutput::Nothing, OpOutput::Reply),
            ))
        }))
    }

    /// Opens a body for the script to write. The returned `Work` completes when the receiver drops
    /// the body.
    fn open_output(&mut self, op_id: OpId) -> Work {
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
        self.outputs.insert(op_id, Output { sender: sender.clone(), body: Some(body) });
        box_work(async move {
            sender.closed().await;
            Ok(WorkResult::Value(OpOutput::Nothing))
        })
    }
}

/// Reads a body for a script in large chunks, because each costs a round trip.
pub(super) struct BodyReader {
    body: BodyStream,
    /// The data that did not fit into the last chunk, or the error that follows it.
    rest: Result<Bytes, String>,
}

impl BodyReader {
    const fn new(body: BodyStream) -> Self {
        Self { body, rest: Ok(Bytes::new()) }
    }

    /// Returns the available data, and waits only if there is none.
    async fn read_chunk(&mut self) -> Result<OpOutput, String> {
        let mut data = BytesMut::new();
        let is_last = poll_fn(|context| {
            loop {
                let rest = match &mut self.rest {
                    Ok(rest) => rest,
                    Err(why) if data.is_empty() => return Poll::Ready(Err(why.clone())),
                    Err(_) => break,
                };
                data.extend_from_slice(&rest.split_to(rest.len().min(MAX_CHUNK - data.len())));
                if !rest.is_empty() {
                    break;
                }
                match self.body.poll_chunk(context).map(Result::transpose) {
                    Poll::Ready(Some(next)) => self.rest = next,
                    Poll::Ready(None) => return Poll::Ready(Ok(true)),
                    Poll::Pending if data.is_empty() => return Poll::Pending,
                    Poll::Pending => break,
                }
            }
            Poll::Ready(Ok(false))
        })
        .await?;
        Ok(OpOutput::Bytes { data: Blob(data.freeze()), is_last })
    }
}
