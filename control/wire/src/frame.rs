//! The stream from a control replica to an edge: frames, as server-sent events.
//!
//! `GET /v1/edge/{id}/stream` answers with them, without end:
//! ```text
//! event: op
//! id: <cursor>
//! data: <JSON on one line>
//! (an empty line)
//! ```
//! Only frames after which a reader can resume have an `id`: a snapshot has one at its end.
//!
//! # Invariants
//! - A frame has at most [`MAX_FRAME`] bytes; a decoder buffers at most one unfinished frame.
//! - Frames of an unknown kind are skipped, unknown fields are ignored.
//! - Network data never causes a panic.

use meridian_config::units::NodeName;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::cursor::{Cursor, Position};
use crate::lineage::Lineage;
use crate::operation::{Operation, selectors};
use crate::selector::Selector;

/// The largest frame, in bytes.
pub const MAX_FRAME: usize = 2 << 20;

/// The version of the stream, in its first frame.
pub const VERSION: u32 = 1;

/// One frame of the stream.
#[derive(Debug, Clone, PartialEq)]
pub enum Frame {
    /// The first frame: the replica and its version.
    Hello(Hello),
    /// The incarnations of the log. Precedes the first cursor of each one that has a predecessor.
    Lineage(Lineage),
    /// Starts a snapshot, whose frames replace the edge's state.
    SnapBegin {
        /// The cursor after the snapshot.
        cursor: Cursor,
        /// The edge must drop all cached responses, unless it understands `restored`.
        purge_all: bool,
        /// The edge's cursor belongs to another log, whose last purges may be lost. The snapshot has
        /// all purges of this log, so the edge may keep the other responses as unconfirmed.
        restored: bool,
    },
    /// Purges of a snapshot, older than its cursor.
    SnapItem(SnapItem),
    /// The snapshot is complete; normal changes follow.
    SnapEnd {
        /// The cursor after the snapshot.
        cursor: Cursor,
    },
    /// A purge.
    Op {
        /// The cursor after this purge.
        cursor: Cursor,
        /// The purge.
        operation: Operation,
    },
    /// A new value of a configuration key.
    Config {
        /// The cursor after this change.
        cursor: Cursor,
        /// The key: `site/<name>`.
        key: String,
        /// The value; `None` if the key was removed.
        value: Option<Value>,
    },
    /// Confirms that everything up to `cursor` has been sent.
    Bookmark {
        /// The edge's cursor.
        cursor: Cursor,
    },
    /// The last frame: reconnect.
    Bye(Bye),
}

/// The first frame of a stream, which describes the replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The replica.
    pub server: NodeName,
    /// How replicas agree on purges.
    pub mode: Mode,
    /// The incarnation of the log.
    pub incarnation: u64,
    /// The oldest retained entry; an edge that is further behind gets a snapshot.
    pub low_water: Position,
    /// A frame arrives at least this often.
    pub heartbeat_ms: u64,
}

/// How replicas agree on purges.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// Replicas commit all changes in one common order.
    Cp,
    /// Each replica accepts changes, and exchanges them with the others asynchronously.
    Ap,
}

/// Purges of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapItem {
    /// The purged selectors; at least one.
    #[serde(deserialize_with = "selectors")]
    pub selectors: Vec<Selector>,
    /// A soft purge.
    #[serde(default)]
    pub soft: bool,
    /// It keeps immutable responses.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub except_immutable: bool,
    /// The name of the site that it is limited to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    /// After a restore: the purges are at or before this entry of the log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seq: Option<u64>,
}

/// Why a stream ends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bye {
    /// The reason.
    pub reason: ByeReason,
    /// How long to wait before reconnecting.
    pub retry_after_ms: u64,
    /// Other replicas, by name.
    #[serde(default)]
    pub alternatives: Vec<NodeName>,
}

/// Why a stream ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ByeReason {
    /// The edge reads too slowly.
    Slow,
    /// The replica is shutting down.
    Stopping,
    /// The edge has opened another stream, or registered again.
    Replaced,
    /// The edge is no longer registered.
    Unregistered,
    /// The log is unreadable.
    Broken,
    /// The replica reaches no majority, so its data may be outdated.
    NoQuorum,
    /// An unknown reason, sent by a later version.
    #[serde(other)]
    Other,
}

impl ByeReason {
    /// Its name in JSON, logs and metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Slow => "slow",
            Self::Stopping => "stopping",
            Self::Replaced => "replaced",
            Self::Unregistered => "unregistered",
            Self::NoQuorum => "no_quorum",
            Self::Broken => "broken",
            Self::Other => "other",
        }
    }
}

#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    version: u32,
    #[serde(flatten)]
    hello: T,
}

#[derive(Serialize, Deserialize)]
struct SnapBeginData {
    cursor: Cursor,
    purge_all: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    restored: bool,
}

#[derive(Serialize, Deserialize)]
struct Register<K, V> {
    key: K,
    value: V,
}

#[derive(Serialize)]
struct EmptyData {}

impl Frame {
    /// The edge's cursor after this frame, if the stream can be resumed there.
    pub fn cursor(&self) -> Option<&Cursor> {
        match self {
            Self::SnapEnd { cursor }
            | Self::Op { cursor, .. }
            | Self::Config { cursor, .. }
            | Self::Bookmark { cursor } => Some(cursor),
            Self::Hello(_)
            | Self::Lineage(_)
            | Self::SnapBegin { .. }
            | Self::SnapItem(_)
            | Self::Bye(_) => None,
        }
    }

    /// Appends the serialized frame to `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Hello(hello) => {
                write_event(out, "hello", None, &Versioned { version: VERSION, hello })
            }
            Self::Lineage(lineage) => write_event(out, "lineage", None, lineage),
            Self::SnapBegin { cursor, purge_all, restored } => {
                let data = SnapBeginData {
                    cursor: cursor.clone(),
                    purge_all: *purge_all,
                    restored: *restored,
                };
                write_event(out, "snap-begin", None, &data);
            }
            Self::SnapItem(item) => write_event(out, "snap-item", None, item),
            Self::SnapEnd { cursor } => write_event(out, "snap-end", Some(cursor), &EmptyData {}),
            Self::Op { cursor, operation } => write_event(out, "op", Some(cursor), operation),
            Self::Config { cursor, key, value } => {
                write_event(out, "config", Some(cursor), &Register { key, value });
            }
            Self::Bookmark { cursor } => write_event(out, "bookmark", Some(cursor), &EmptyData {}),
            Self::Bye(bye) => write_event(out, "bye", None, bye),
        }
    }

    /// Serialises it.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.write(&mut out);
        out
    }
}

fn write_event(out: &mut Vec<u8>, name: &str, id: Option<&Cursor>, data: &impl Serialize) {
    out.extend_from_slice(b"event: ");
    out.extend_from_slice(name.as_bytes());
    if let Some(id) = id {
        out.extend_from_slice(b"\nid: ");
        out.extend_from_slice(id.as_str().as_bytes());
    }
    out.extend_from_slice(b"\ndata: ");
    serde_json::to_writer(&mut *out, data).expect("cannot fail: keys are strings");
    out.extend_from_slice(b"\n\n");
}

/// Why a stream is unreadable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// A frame is too long.
    #[error("a frame of the stream exceeds {MAX_FRAME} bytes")]
    TooLong,
    /// A frame is not UTF-8.
    #[error("a frame of the stream is not UTF-8")]
    NotText,
    /// The stream has an unsupported version.
    #[error("the stream has version {found}, this node reads version {VERSION}")]
    Version {
        /// The version that the replica sent.
        found: u32,
    },
    /// A frame is invalid.
    #[error("a frame {event:?} of the stream is broken: {why}")]
    Malformed {
        /// Kind of the frame.
        event: String,
        /// The error.
        why: String,
    },
}

/// Decodes a stream as its bytes arrive.
#[derive(Debug, Default)]
pub struct FrameDecoder {
    unread: Vec<u8>,
}

impl FrameDecoder {
    /// Adds bytes, and returns the frames that are complete now.
    ///
    /// # Errors
    /// If the stream is invalid and has to be opened again. Earlier frames in the same bytes are
    /// lost, too; the edge gets them again from its last cursor.
    pub fn push(&mut self, bytes: &[u8]) -> Result<Vec<Frame>, WireError> {
        // The two newlines that end a frame may span two calls, so rescan the last buffered byte.
        let mut from = self.unread.len().saturating_sub(1);
        self.unread.extend_from_slice(bytes);
        let mut frames = Vec::new();
        let mut start = 0;
        while let Some(end) = find_event_end(&self.unread, from) {
            let event = self.unread.get(start..end).unwrap_or_default();
            if event.len() > MAX_FRAME {
                return Err(WireError::TooLong);
            }
            let text = std::str::from_utf8(event).map_err(|_invalid| WireError::NotText)?;
            frames.extend(parse_frame(text)?);
            start = end + 2;
            from = start;
        }
        self.unread.drain(..start);
        if self.unread.len() > MAX_FRAME {
            return Err(WireError::TooLong);
        }
        Ok(frames)
    }
}

/// The position of the next empty line, at or after `from`.
fn find_event_end(bytes: &[u8], from: usize) -> Option<usize> {
    bytes.get(from..)?.windows(2).position(|two| two == b"\n\n").map(|at| from + at)
}

/// Decodes an event; `None` for a comment or an unknown kind.
fn parse_frame(text: &str) -> Result<Option<Frame>, WireError> {
    let mut event = "";
    let mut id = None;
    let mut data = String::new();
    for line in text.lines() {
        let (field, value) = line.split_once(':').unwrap_or((line, ""));
        let value = value.strip_prefix(' ').unwrap_or(value);
        match field {
            "event" => event = value,
            "id" => id = Some(value),
            "data" => data.push_str(value),
            _ => {}
        }
    }
    let malformed = |why: String| WireError::Malformed { event: event.to_owned(), why };
    let cursor = || {
        let id = id.ok_or_else(|| malformed("it has no id".to_owned()))?;
        id.parse::<Cursor>().map_err(|rule| malformed(format!("its id {rule}")))
    };
    Ok(Some(match event {
        "hello" => Frame::Hello(parse_hello(&data)?),
        "lineage" => Frame::Lineage(parse_json(event, &data)?),
        "snap-begin" => {
            let SnapBeginData { cursor, purge_all, restored } = parse_json(event, &data)?;
            Frame::SnapBegin { cursor, purge_all, restored }
        }
        "snap-item" => Frame::SnapItem(parse_json(event, &data)?),
        "snap-end" => Frame::SnapEnd { cursor: cursor()? },
        "op" => Frame::Op { cursor: cursor()?, operation: parse_json(event, &data)? },
        "config" => {
            let Register { key, value } = parse_json(event, &data)?;
            Frame::Config { cursor: cursor()?, key, value }
        }
        "bookmark" => Frame::Bookmark { cursor: cursor()? },
        "bye" => Frame::Bye(parse_json(event, &data)?),
        _ => return Ok(None),
    }))
}

/// Checks the version first, because another one may use different fields.
fn parse_hello(data: &str) -> Result<Hello, WireError> {
    #[derive(Deserialize)]
    struct Version {
        version: u32,
    }
    let Version { version: found } = parse_json("hello", data)?;
    if found == VERSION { parse_json("hello", data) } else { Err(WireError::Version { found }) }
}

fn parse_json<T: DeserializeOwned>(event: &str, data: &str) -> Result<T, WireError> {
    serde_json::from_str(data)
        .map_err(|error| WireError::Malformed { event: event.to_owned(), why: error.to_string() })
}

#[cfg(test)]
mod tests;
