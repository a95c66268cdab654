//! The functions that the platform in `src/web` needs of this process, as the methods of one object.
//!
//! Nothing here waits: what a script wants is noted, and goes to the edge at the end of the turn.
//!
//! # Invariants
//! - Bytes come from scripts in base64, which the engine makes quickly: to look into their arrays would be `unsafe`.
//! - Header values are text whose characters are their bytes, as the Fetch standard has it.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use rquickjs::function::Func;
use rquickjs::{Array, Ctx, Exception, IntoJs, Object, Result, TypedArray, Value};

use crate::call::FetchOptions;
use crate::wire::{AskId, Asked, Blob, Event, Fault, Field, Payload, Ticket, Want};
use crate::worker::{crypto, html, text, urls};

/// Length limit of a line of the log.
const LONGEST_LINE: usize = 4 << 10;
/// Limit of what happens in a turn. No script that means well comes near it.
const MAX_EVENTS: usize = 1_000;

/// What has happened in this turn.
pub(super) struct Bridge {
    events: RefCell<Vec<Event>>,
    /// The request that the turn is for.
    ticket: Cell<Ticket>,
    next: Cell<AskId>,
    /// Bodies that are wanted as text.
    texts: RefCell<BTreeSet<AskId>>,
    /// Limit of a body.
    longest: usize,
}

impl Bridge {
    pub(super) fn new(longest: usize) -> Self {
        let (events, texts) = (RefCell::default(), RefCell::default());
        Self { events, ticket: Cell::new(0), next: Cell::new(1), texts, longest }
    }

    pub(super) fn begin(&self, ticket: Ticket) {
        self.ticket.set(ticket);
    }

    /// All that has happened.
    pub(super) fn take(&self) -> Vec<Event> {
        std::mem::take(&mut self.events.borrow_mut())
    }

    /// A body that a script has asked for, in the form that it wants.
    pub(super) fn read<'js>(&self, ctx: &Ctx<'js>, ask: AskId, body: &Bytes) -> Result<Value<'js>> {
        if self.texts.borrow_mut().remove(&ask) {
            return text::utf8(body).into_js(ctx);
        }
        TypedArray::new_copy(ctx.clone(), body).map(TypedArray::into_value)
    }

    fn happened(&self, ctx: &Ctx<'_>, event: Event) -> Result<()> {
        let mut events = self.events.borrow_mut();
        if events.len() >= MAX_EVENTS {
            return Err(Exception::throw_range(ctx, "too many logs and requests at once"));
        }
        events.push(event);
        Ok(())
    }

    fn ask(&self, ctx: &Ctx<'_>, ticket: Ticket, want: Want) -> Result<AskId> {
        let ask = self.next.replace(self.next.get().wrapping_add(1));
        self.happened(ctx, Event::Ask { ticket, ask, want })?;
        Ok(ask)
    }

    /// A body as the platform hands it over: nothing, a number of the edge, text, or an array with base64.
    fn payload(&self, ctx: &Ctx<'_>, body: &Value<'_>) -> Result<Payload> {
        if body.is_undefined() || body.is_null() {
            return Ok(Payload::Empty);
        }
        if body.is_number() {
            return Ok(Payload::Passed(body.get()?));
        }
        let bytes = match body.as_array() {
            None => Bytes::from(body.get::<String>()?),
            Some(array) => text::octets(ctx, &array.get::<String>(0)?)?.into(),
        };
        if bytes.len() > self.longest {
            let why = format!("a function may create bodies of at most {} bytes", self.longest);
            return Err(Exception::throw_type(ctx, &why));
        }
        Ok(if bytes.is_empty() { Payload::Empty } else { Payload::Bytes(Blob(bytes)) })
    }
}

/// Fields as scripts get them: name, value, name, value.
pub(super) fn flat<'js>(ctx: &Ctx<'js>, fields: &[Field]) -> Result<Array<'js>> {
    let flat = Array::new(ctx.clone())?;
    for (at, Field(name, value)) in fields.iter().enumerate() {
        flat.set(2 * at, name.as_str())?;
        flat.set(2 * at + 1, &*latin1(&value.0))?;
    }
    Ok(flat)
}

fn latin1(bytes: &[u8]) -> Cow<'_, str> {
    match std::str::from_utf8(bytes) {
        Ok(text) if text.is_ascii() => text.into(),
        _ => bytes.iter().copied().map(char::from).collect::<String>().into(),
    }
}

fn fields(flat: Vec<String>) -> Vec<Field> {
    let mut flat = flat.into_iter();
    let mut fields = Vec::with_capacity(flat.len() / 2);
    while let (Some(name), Some(value)) = (flat.next(), flat.next()) {
        let value = match value.is_ascii() {
            true => Bytes::from(value),
            false => {
                value.chars().map(|one| u8::try_from(u32::from(one)).unwrap_or(b'?')).collect()
            }
        };
        fields.push(Field(name, Blob(value)));
    }
    fields
}

/// A body for a script: see [`Bridge::payload`].
pub(super) fn value<'js>(ctx: &Ctx<'js>, body: Payload) -> Result<Value<'js>> {
    match body {
        Payload::Empty => Ok(Value::new_null(ctx.clone())),
        Payload::Passed(number) => number.into_js(ctx),
        Payload::Bytes(Blob(bytes)) => {
            TypedArray::new_copy(ctx.clone(), &bytes).map(TypedArray::into_value)
        }
    }
}

/// The object with all functions.
pub(super) fn host<'js>(ctx: &Ctx<'js>, bridge: &Rc<Bridge>) -> Result<Object<'js>> {
    let host = Object::new(ctx.clone())?;
    wishes(&host, bridge)?;
    endings(&host, bridge)?;
    text::define(&host)?;
    urls::define(&host)?;
    crypto::define(&host)?;
    html::define(&host)?;
    Ok(host)
}

/// What a script can wait for.
fn wishes<'js>(host: &Object<'js>, bridge: &Rc<Bridge>) -> Result<()> {
    let at = Rc::clone(bridge);
    let fetch = move |ctx: Ctx<'js>,
                      ticket,
                      method,
                      url,
                      flat: Vec<String>,
                      body: Value<'js>,
                      options: Object<'js>| {
        let body = at.payload(&ctx, &body)?;
        let options = FetchOptions {
            assigned_headers: options.get("assigned")?,
            skips_access_rules: options.get("skipAccessRules")?,
        };
        let request = Asked { method, url, fields: fields(flat), body, country: None, options };
        at.ask(&ctx, ticket, Want::Fetch(request))
    };
    host.set("fetch", Func::from(fetch))?;
    let at = Rc::clone(bridge);
    let read = move |ctx: Ctx<'js>, number, is_text| {
        let ask = at.ask(&ctx, at.ticket.get(), Want::Body(number))?;
        if is_text {
            at.texts.borrow_mut().insert(ask);
        }
        Ok::<_, rquickjs::Error>(ask)
    };
    host.set("read", Func::from(read))?;
    let at = Rc::clone(bridge);
    let sleep = move |ctx: Ctx<'js>, ms: f64| {
        let time = Duration::try_from_secs_f64(ms / 1e3).unwrap_or_default();
        at.ask(&ctx, at.ticket.get(), Want::Sleep(time))
    };
    host.set("sleep", Func::from(sleep))?;
    let at = Rc::clone(bridge);
    let withdraw = move |ctx: Ctx<'js>, ask| {
        let ticket = at.ticket.get();
        at.happened(&ctx, Event::Withdraw { ticket, ask })
    };
    host.set("withdraw", Func::from(withdraw))?;
    let at = Rc::clone(bridge);
    host.set("ticket", Func::from(move || at.ticket.get()))
}

/// What a script says, and how its work ends.
fn endings<'js>(host: &Object<'js>, bridge: &Rc<Bridge>) -> Result<()> {
    let at = Rc::clone(bridge);
    let log = move |ctx: Ctx<'js>, level, mut text: String| {
        text.truncate(text.floor_char_boundary(LONGEST_LINE));
        at.happened(&ctx, Event::Log { ticket: at.ticket.get(), level, text })
    };
    host.set("log", Func::from(log))?;
    let at = Rc::clone(bridge);
    let answer = move |ctx: Ctx<'js>, ticket, status, flat: Vec<String>, body: Value<'js>| {
        let body = at.payload(&ctx, &body)?;
        at.happened(&ctx, Event::Answer { ticket, status, fields: fields(flat), body })
    };
    host.set("answer", Func::from(answer))?;
    let at = Rc::clone(bridge);
    let fail = move |ctx: Ctx<'js>, ticket, mut why: String, is_memory| {
        why.truncate(why.floor_char_boundary(LONGEST_LINE));
        let fault = if is_memory { Fault::Memory } else { Fault::Threw(why) };
        at.happened(&ctx, Event::Fail { ticket, fault })
    };
    host.set("fail", Func::from(fail))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_fields_keep_their_bytes() {
        for value in [&b"a b"[..], "é€".as_bytes(), &[0x80, 0xff, b'x']] {
            let field = Field("x-a".to_owned(), Blob(Bytes::copy_from_slice(value)));
            assert_eq!(fields(vec!["x-a".to_owned(), latin1(value).into_owned()]), [field]);
        }
    }
}
