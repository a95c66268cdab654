//! The data of one access log line, before it is formatted.

use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, SystemTime};

use http::Version;
use meridian_control_node::trace_context::TraceId;
use meridian_control_wire::traffic::Cause;

/// The variable-length fields of an entry. They are stored back to back, in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TextField {
    Method,
    Path,
    Query,
    Host,
    Referer,
    UserAgent,
    Site,
}

impl TextField {
    pub(super) const COUNT: usize = 7;
}

/// The fixed-size fields of an entry.
#[derive(Debug, Clone, Copy)]
pub(super) struct LogEntry {
    pub(super) received_at: SystemTime,
    pub(super) client: IpAddr,
    pub(super) protocol: Version,
    pub(super) tls: Option<&'static str>,
    pub(super) scheme: &'static str,
    pub(super) trace: Option<TraceId>,
    pub(super) status: u16,
    pub(super) outcome: &'static str,
    pub(super) cause: Option<Cause>,
    pub(super) bytes_sent: u64,
    pub(super) duration: Duration,
    pub(super) first_byte: Option<Duration>,
    pub(super) upstream_time: Option<Duration>,
    /// The `Age` of the response.
    pub(super) age: Option<u64>,
    /// The end offset of each text field.
    pub(super) ends: [usize; TextField::COUNT],
}

impl Default for LogEntry {
    fn default() -> Self {
        Self {
            received_at: SystemTime::UNIX_EPOCH,
            client: Ipv4Addr::UNSPECIFIED.into(),
            protocol: Version::HTTP_11,
            tls: None,
            scheme: "http",
            trace: None,
            status: 0,
            outcome: "",
            cause: None,
            bytes_sent: 0,
            duration: Duration::ZERO,
            first_byte: None,
            upstream_time: None,
            age: None,
            ends: [0; TextField::COUNT],
        }
    }
}

/// An entry with its text fields.
#[derive(Debug, Clone, Copy)]
pub(super) struct EntryView<'b> {
    pub(super) entry: &'b LogEntry,
    pub(super) texts: &'b [u8],
}

impl<'b> EntryView<'b> {
    /// The value of a text field; empty if the request has none.
    pub(super) fn text(&self, text: TextField) -> &'b [u8] {
        let index = text as usize;
        let end = |index: usize| self.entry.ends.get(index).copied().unwrap_or_default();
        let start = index.checked_sub(1).map_or(0, end);
        self.texts.get(start..end(index)).unwrap_or_default()
    }
}

/// Entries that wait to be written.
#[derive(Debug, Default)]
pub(super) struct EntryBatch {
    entries: Vec<LogEntry>,
    texts: Vec<u8>,
}

impl EntryBatch {
    /// Memory used by the entries, in bytes.
    pub(super) fn size(&self) -> usize {
        self.entries.len() * size_of::<LogEntry>() + self.texts.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn push(&mut self, entry: LogEntry, texts: &[u8]) {
        self.entries.push(entry);
        self.texts.extend_from_slice(texts);
    }

    pub(super) fn clear(&mut self) {
        self.entries.clear();
        self.texts.clear();
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = EntryView<'_>> {
        let mut rest = &*self.texts;
        self.entries.iter().map(move |entry| {
            let length = entry.ends.last().copied().unwrap_or_default();
            let (texts, after) = rest.split_at_checked(length).unwrap_or((rest, &[]));
            rest = after;
            EntryView { entry, texts }
        })
    }
}
