//! The native functions through which the platform in `src/web` reaches the edge, as methods of one
//! object.
//!
//! A script's operations are recorded, and sent to the edge at the end of the time slice.
//!
//! # Invariants
//! - Scripts pass bytes in base64, which the engine encodes quickly: reading their arrays directly
//!   would need `unsafe`.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use rquickjs::function::Func;
use rquickjs::{Ctx, Exception, IntoJs, Object, Result, TypedArray, Value};

use crate::call::FetchOptions;
use crate::wire::{
    Blob, Event, Fault, MAX_CHUNK, MAX_HEAD_BYTES, OpId, Operation, Payload, Ticket, WireCacheCall,
    WireRequest, WireResponse, WorkerLimits,
};
use crate::worker::connection::EdgeConnection;
use crate::worker::{html, text};

/// Max length of a log line.
const MAX_LINE_LEN: usize = 4 << 10;
/// Max operations that one task may start. Legitimate scripts stay far below it.
const MAX_OPS: usize = 1_000;

/// The state behind the host object.
pub(super) struct Bridge {
    pub(super) link: Rc<EdgeConnection>,
    pub(super) limits: WorkerLimits,
    next_op_id: Cell<OpId>,
    /// The number of operations and log lines of the running task.
    ops: Cell<usize>,
    log_lines: Cell<usize>,
    /// The JavaScript platform has requested a call of `runDeferred` once the task has no
    /// microtasks left.
    pub(super) has_deferred: Cell<bool>,
}

impl Bridge {
    pub(super) fn new(link: Rc<EdgeConnection>, limits: WorkerLimits) -> Self {
        let (ops, log_lines, has_deferred) = Default::default();
        Self { link, limits, next_op_id: Cell::new(1), ops, log_lines, has_deferred }
    }

    pub(super) fn begin_task(&self, ticket: Ticket) {
        self.ops.set(0);
        self.log_lines.set(0);
        self.link.begin_task(ticket);
    }

    pub(super) fn log(&self, level: u8, mut text: String) {
        // Sends one line beyond the limit, so that the edge notices and reports it.
        if self.log_lines.replace(self.log_lines.get().saturating_add(1)) <= self.limits.lines {
            text.truncate(text.floor_char_boundary(MAX_LINE_LEN));
            self.link.push_event(Event::Log { level, text });
        }
    }

    pub(super) fn fail(&self, ticket: Ticket, mut why: String, is_memory: bool) {
        why.truncate(why.floor_char_boundary(MAX_LINE_LEN));
        let fault = if is_memory { Fault::Memory } else { Fault::Threw(why) };
        self.link.push_event(Event::Fail { ticket, fault });
    }

    fn push_checked(&self, ctx: &Ctx<'_>, event: Event) -> Result<()> {
        if event.estimate_size() > self.limits.body + MAX_HEAD_BYTES {
            return Err(Exception::throw_range(ctx, "the URL or the headers are too large"));
        }
        self.link.push_event(event);
        Ok(())
    }

    fn start_op(&self, ctx: &Ctx<'_>, ticket: Ticket, operation: Operation) -> Result<OpId> {
        if self.ops.replace(self.ops.get().saturating_add(1)) >= MAX_OPS {
            return Err(Exception::throw_range(ctx, "too many timers and requests at once"));
        }
        if self.link.ticket.get() == 0 {
            self.log(2, "a fetch or timer that starts while the module loads never ends".into());
        }
        let op_id = self.next_op_id.replace(self.next_op_id.get().wrapping_add(1));
        self.push_checked(ctx, Event::StartOp { ticket, op_id, operation })?;
        Ok(op_id)
    }

    /// Lets the result of a fetch go straight to the client, if this task has started nothing else.
    fn forward_fetch(&self, fetch: OpId) -> bool {
        for event in &mut *self.link.task_events() {
            if let Event::StartOp {
                ticket,
                op_id,
                operation: Operation::Fetch { is_response, .. },
            } = event
            {
                *is_response =
                    (*ticket, *op_id, 1) == (self.link.ticket.get(), fetch, self.ops.get());
                return *is_response;
            }
        }
        false
    }

    /// Parses a body from the platform: null, a handle of the edge, text, `{ base64 }` or
    /// `{ stream }`.
    fn parse_body(&self, body: &Value<'_>) -> Result<Payload> {
        if body.is_null() {
            return Ok(Payload::Empty);
        }
        if body.is_number() {
            return Ok(Payload::Passed(body.get()?));
        }
        let bytes = match body.as_object() {
            None => Bytes::from(body.get::<String>()?),
            Some(object) => match object.get::<_, Option<String>>("base64")? {
                Some(base64) => text::decode_base64(body.ctx(), &base64)?.into(),
                None => return Ok(Payload::Stream(object.get("stream")?)),
            },
        };
        let max = self.limits.body;
        if bytes.len() > max {
            let why = format!(
                "a function may create bodies of at most {max} bytes (functions.body), except as streams"
            );
            return Err(Exception::throw_type(body.ctx(), &why));
        }
        Ok(if bytes.is_empty() { Payload::Empty } else { Payload::Bytes(Blob(bytes)) })
    }
}

impl<'js> IntoJs<'js> for Payload {
    fn into_js(self, ctx: &Ctx<'js>) -> Result<Value<'js>> {
        match self {
            Self::Empty | Self::Stream(_) => Ok(Value::new_null(ctx.clone())),
            Self::Passed(number) => number.into_js(ctx),
            Self::Bytes(Blob(bytes)) => TypedArray::new_copy(ctx.clone(), &bytes).into_js(ctx),
        }
    }
}

/// Sets a method of the host object to a closure with its own reference to the bridge.
macro_rules! define {
    ($host:ident, $bridge:ident, $name:literal, $closure:expr) => {{
        let $bridge = Rc::clone($bridge);
        $host.set($name, Func::from($closure))?;
    }};
}

/// Builds the object with all native functions.
pub(super) fn build_host<'js>(ctx: &Ctx<'js>, bridge: &Rc<Bridge>) -> Result<Object<'js>> {
    let host = Object::new(ctx.clone())?;
    host.set("maxBody", bridge.limits.body)?;
    host.set("maxChunk", MAX_CHUNK)?;
    define_tasks(&host, bridge)?;
    define_requests(&host, bridge)?;
    define_bodies(&host, bridge)?;
    html::define(&host)?;
    Ok(host)
}

fn define_tasks<'js>(host: &Object<'js>, bridge: &Rc<Bridge>) -> Result<()> {
    define!(host, bridge, "ticket", move || bridge.link.ticket.get());
    define!(host, bridge, "defer", move || bridge.has_deferred.set(true));
    define!(host, bridge, "log", move |level, text: rquickjs::String<'js>| {
        text.to_string_lossy().map(|text| bridge.log(level, text))
    });
    define!(host, bridge, "sleep", move |ctx: Ctx<'js>, ticket, ms: f64, is_weak| {
        let time = Duration::try_from_secs_f64(ms / 1e3).unwrap_or_default();
        bridge.start_op(&ctx, ticket, Operation::Sleep { time, is_weak })
    });
    define!(host, bridge, "withdraw", move |ticket, op_id| {
        bridge.link.push_event(Event::CancelOp { ticket, op_id });
    });
    define!(host, bridge, "resume", move |ticket| bridge.link.push_event(Event::Resume { ticket }));
    define!(host, bridge, "answer", move |ticket, status, headers, body: Value<'js>| {
        let response = WireResponse { status, headers, body: bridge.parse_body(&body)? };
        bridge.push_checked(body.ctx(), Event::Respond { ticket, response })
    });
    define!(host, bridge, "fail", move |ticket, why: rquickjs::String<'js>, is_memory| {
        why.to_string_lossy().map(|why| bridge.fail(ticket, why, is_memory))
    });
    Ok(())
}

fn define_requests<'js>(host: &Object<'js>, bridge: &Rc<Bridge>) -> Result<()> {
    type More<'js> = Option<Object<'js>>;
    define!(host, bridge, "fetch", move |ticket,
                                         method,
                                         url,
                                         headers,
                                         body: Value<'js>,
                                         more: More<'js>| {
        let (mut options, mut cf) = (FetchOptions::default(), None);
        if let Some(more) = more {
            options.assigned_headers = more.get("assigned")?;
            options.skips_access_rules = more.get("skipAccessRules")?;
            options.cache = more.get("cache")?;
            cf = more.get("cf")?;
        }
        let request =
            WireRequest { method, url, headers, body: bridge.parse_body(&body)?, cf, options };
        let want = Operation::Fetch { request: Box::new(request), is_response: false };
        bridge.start_op(body.ctx(), ticket, want)
    });
    define!(host, bridge, "forward", move |ask| bridge.forward_fetch(ask));
    define!(host, bridge, "useCache", move |ticket, call: Object<'js>| {
        let parse_response = |response: Object<'js>| -> Result<WireResponse> {
            let body = bridge.parse_body(&response.get("body")?)?;
            Ok(WireResponse {
                status: response.get("status")?,
                headers: response.get("headers")?,
                body,
            })
        };
        let want = WireCacheCall {
            name: call.get("name")?,
            url: call.get("url")?,
            headers: call.get("headers")?,
            response: call.get::<_, More<'js>>("response")?.map(parse_response).transpose()?,
            is_delete: call.get("isDelete")?,
        };
        bridge.start_op(call.ctx(), ticket, Operation::Cache(Box::new(want)))
    });
    Ok(())
}

fn define_bodies<'js>(host: &Object<'js>, bridge: &Rc<Bridge>) -> Result<()> {
    define!(host, bridge, "readBody", move |ctx: Ctx<'js>, ticket, number, is_text| {
        bridge.start_op(&ctx, ticket, Operation::Body { number, is_text })
    });
    define!(host, bridge, "readChunk", move |ctx: Ctx<'js>, ticket, number, reader| {
        bridge.start_op(&ctx, ticket, Operation::Chunk { number, reader })
    });
    define!(host, bridge, "closeReader", move |ticket, reader| {
        bridge.link.push_event(Event::CloseReader { ticket, reader });
    });
    define!(host, bridge, "shareBody", move |ticket, number| {
        bridge.link.push_event(Event::ShareBody { ticket, number });
    });
    define!(host, bridge, "openStream", move |ctx: Ctx<'js>, ticket| {
        bridge.start_op(&ctx, ticket, Operation::Stream)
    });
    define!(host, bridge, "writeChunk", move |ctx: Ctx<'js>,
                                              ticket,
                                              stream,
                                              data: String,
                                              is_last| {
        let data = Blob(text::decode_base64(&ctx, &data)?.into());
        bridge.start_op(&ctx, ticket, Operation::Write { stream, data, is_last })
    });
    Ok(())
}
