//! The line of a request, from its arrival to the queue.

use std::cell::Cell;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use http::{HeaderName, Request, header};
use meridian_config::signed_path::strip_token;
use meridian_control_node::trace_context::trace_id;
use meridian_control_wire::traffic::Cause;
use tracing::info;

use crate::downstream::access_log::entry::{Entry, Text, Whole};
use crate::downstream::access_log::queue::Lane;
use crate::downstream::access_log::watched::report_request;
use crate::http::host;
use crate::site::outcome::Outcome;
use crate::site::traffic::Watch;

/// The status of a request whose client left before there was a response. nginx has introduced it, and tools
/// know it.
const CLIENT_GONE: u16 = 499;

/// Longer values of fields are cut: no browser sends them.
const LONGEST: usize = 4 << 10;

/// A larger buffer is not kept for the next request.
const MAX_KEPT: usize = 64 << 10;

thread_local! {
    /// The memory of the last line, for the next one.
    static SPARE: Cell<Option<Box<Line>>> = const { Cell::new(None) };
}

/// The logs that want a line of a request.
#[derive(Debug, Default)]
pub(crate) struct Wanted {
    /// `log.access`.
    pub(super) is_traced: bool,
    /// `[access_log]`.
    pub(super) lane: Option<Arc<Lane>>,
    /// The top lists and tails.
    pub(crate) watch: Option<Watch>,
}

/// Who sent a request, and how.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sender {
    /// The other end of the connection.
    pub(crate) peer: IpAddr,
    /// The client, if a trusted proxy names it, or else the same.
    pub(crate) client: IpAddr,
    pub(crate) scheme: &'static str,
    pub(crate) tls: Option<&'static str>,
}

/// How a request ended.
#[derive(Debug)]
pub(crate) struct Ended<'e> {
    /// Empty if no site answered.
    pub(crate) site: &'e str,
    pub(crate) outcome: Option<Outcome>,
    pub(crate) cause: Option<Cause>,
    /// 0: the client left before there was a response.
    pub(crate) status: u16,
    pub(crate) sent: u64,
    pub(crate) took: Duration,
    pub(crate) waited: Option<Duration>,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Line {
    wanted: Wanted,
    peer: IpAddr,
    entry: Entry,
    texts: Vec<u8>,
}

impl Line {
    pub(crate) fn begin<B>(
        wanted: Wanted,
        request: &Request<B>,
        sender: &Sender,
        came: SystemTime,
    ) -> Box<Self> {
        let (target, fields) = (request.uri(), request.headers());
        let entry = Entry {
            came,
            client: sender.client,
            protocol: request.version(),
            tls: sender.tls,
            scheme: sender.scheme,
            trace: trace_id(fields),
            ..Entry::default()
        };
        let peer = sender.peer;
        let mut line = match SPARE.try_with(Cell::take).ok().flatten() {
            Some(mut line) => {
                (line.wanted, line.peer, line.entry) = (wanted, peer, entry);
                line.texts.clear();
                line
            }
            None => Box::new(Self { wanted, peer, entry, texts: Vec::new() }),
        };
        let field = |name: HeaderName| {
            let value = fields.get(name).map_or(&[][..], |value| value.as_bytes());
            value.get(..LONGEST).unwrap_or(value)
        };
        line.add(Text::Method, request.method().as_str().as_bytes());
        line.add(Text::Path, strip_token(target.path()).as_bytes());
        line.add(Text::Query, target.query().unwrap_or_default().as_bytes());
        line.add(Text::Host, host::host(target, fields).unwrap_or_default().as_bytes());
        line.add(Text::Referer, field(header::REFERER));
        line.add(Text::UserAgent, field(header::USER_AGENT));
        line
    }

    /// Adds a text, after those before it.
    fn add(&mut self, text: Text, value: &[u8]) {
        self.texts.extend_from_slice(value);
        if let Some(end) = self.entry.ends.get_mut(text as usize) {
            *end = self.texts.len();
        }
    }

    /// The first byte is sent. `after`: how long that took; it is asked once.
    pub(crate) fn sends(&mut self, after: impl FnOnce() -> Duration) {
        self.entry.first_byte.get_or_insert_with(after);
    }

    /// Hands the line over to the logs.
    pub(crate) fn end(mut self: Box<Self>, ended: &Ended<'_>) {
        if self.wanted.is_traced {
            self.trace(ended);
        }
        self.add(Text::Site, ended.site.as_bytes());
        let is_gone = ended.status == 0;
        let entry = Entry {
            status: if is_gone { CLIENT_GONE } else { ended.status },
            outcome: ended.outcome.map_or("", Outcome::token),
            cause: ended.cause,
            sent: ended.sent,
            took: ended.took,
            first_byte: self.entry.first_byte.or((!is_gone).then_some(ended.took)),
            waited: ended.waited,
            ..self.entry
        };
        if let Some(watch) = self.wanted.watch.take() {
            report_request(&watch, &Whole { entry: &entry, texts: &self.texts });
        }
        if let Some(lane) = self.wanted.lane.take() {
            lane.push(entry, &self.texts);
        }
        if self.texts.capacity() <= MAX_KEPT {
            // At the end of a thread there is no next one.
            let _kept = SPARE.try_with(|spare| spare.set(Some(self)));
        }
    }

    /// Writes the line of `log.access`.
    fn trace(&self, ended: &Ended<'_>) {
        let whole = Whole { entry: &self.entry, texts: &self.texts };
        let text = |text| str::from_utf8(whole.text(text)).unwrap_or_default();
        let cache = match (ended.status, ended.outcome) {
            (0, _) => "-",
            (_, outcome) => outcome.map_or("refused", Outcome::token),
        };
        info!(
            target: "access",
            peer = %self.peer,
            method = %text(Text::Method),
            path = text(Text::Path),
            status = ended.status,
            cache,
            bytes = ended.sent,
            milliseconds = u64::try_from(ended.took.as_millis()).unwrap_or(u64::MAX),
            "request",
        );
    }
}
