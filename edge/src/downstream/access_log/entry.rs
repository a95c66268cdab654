//! What a line says of its request, before it is written.

use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, SystemTime};

use http::Version;
use meridian_control_node::trace_context::TraceId;
use meridian_control_wire::traffic::Cause;

/// What has no fixed size. It is kept one after the other, in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Text {
    Method,
    Path,
    Query,
    Host,
    Referer,
    UserAgent,
    Site,
}

impl Text {
    pub(super) const COUNT: usize = 7;
}

/// An entry without its texts.
#[derive(Debug, Clone, Copy)]
pub(super) struct Entry {
    pub(super) came: SystemTime,
    pub(super) client: IpAddr,
    pub(super) protocol: Version,
    pub(super) tls: Option<&'static str>,
    pub(super) scheme: &'static str,
    pub(super) trace: Option<TraceId>,
    pub(super) status: u16,
    pub(super) outcome: &'static str,
    pub(super) cause: Option<Cause>,
    pub(super) sent: u64,
    pub(super) took: Duration,
    pub(super) first_byte: Option<Duration>,
    pub(super) waited: Option<Duration>,
    /// Where each text ends.
    pub(super) ends: [usize; Text::COUNT],
}

impl Default for Entry {
    fn default() -> Self {
        Self {
            came: SystemTime::UNIX_EPOCH,
            client: Ipv4Addr::UNSPECIFIED.into(),
            protocol: Version::HTTP_11,
            tls: None,
            scheme: "http",
            trace: None,
            status: 0,
            outcome: "",
            cause: None,
            sent: 0,
            took: Duration::ZERO,
            first_byte: None,
            waited: None,
            ends: [0; Text::COUNT],
        }
    }
}

/// An entry with its texts.
#[derive(Debug, Clone, Copy)]
pub(super) struct Whole<'b> {
    pub(super) entry: &'b Entry,
    pub(super) texts: &'b [u8],
}

impl<'b> Whole<'b> {
    /// Empty if the request has none.
    pub(super) fn text(&self, text: Text) -> &'b [u8] {
        let at = text as usize;
        let end = |at: usize| self.entry.ends.get(at).copied().unwrap_or_default();
        let start = at.checked_sub(1).map_or(0, end);
        self.texts.get(start..end(at)).unwrap_or_default()
    }
}

/// Entries that wait to be written.
#[derive(Debug, Default)]
pub(super) struct Batch {
    entries: Vec<Entry>,
    texts: Vec<u8>,
}

impl Batch {
    /// Its size in memory.
    pub(super) fn size(&self) -> usize {
        self.entries.len() * size_of::<Entry>() + self.texts.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn push(&mut self, entry: Entry, texts: &[u8]) {
        self.entries.push(entry);
        self.texts.extend_from_slice(texts);
    }

    pub(super) fn clear(&mut self) {
        self.entries.clear();
        self.texts.clear();
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Whole<'_>> {
        let mut rest = &*self.texts;
        self.entries.iter().map(move |entry| {
            let length = entry.ends.last().copied().unwrap_or_default();
            let (texts, after) = rest.split_at_checked(length).unwrap_or((rest, &[]));
            rest = after;
            Whole { entry, texts }
        })
    }
}
