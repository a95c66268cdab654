//! The messages between siblings, and the one from a child to its shield.
//!
//! Each is the JSON body of an `OPTIONS *`, which no edge of any version forwards to an origin. Times
//! are sent as ages, so clocks need not agree.

use std::sync::Arc;
use std::time::Duration;

use http::{Method, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Limited};
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_base::message::request_body_memory::BodyReservation;
use meridian_edge_upstream::body::UpstreamBody;
use meridian_edge_upstream::hop_request::{HopKind, HopRequest};
use meridian_edge_upstream::request::OriginRequest;
use meridian_edge_upstream::request_headers::RequestHeaderLines;
use meridian_edge_upstream::server::Upstream;
use meridian_edge_upstream::shield_protocol::is_from_shield;
use meridian_edge_upstream::subrequest::send_unreported;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::downstream::uncounted::{COUNTED_BY_PEER, UNCOUNTED};
use crate::state::Core;
use crate::state::announcements::Position;

/// Max size of a message or its reply. All tombstones of an edge fit.
pub(crate) const MAX_MESSAGE_SIZE: usize = 16 << 20;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Message {
    /// The reply is a [`StatusReply`].
    Status(Status),
    /// Makes the recipient drop older responses. The owner of their URLs also records them.
    Tombstones { list: Vec<SentTombstone>, is_for_owner: bool },
    /// Makes the recipient fetch these keys from the sender. The reply has a [`MoveResult`] for each.
    Offer { sender: String, entries: Vec<OfferedKey> },
    /// The reply is a [copy](super::copy), or 404.
    Fetch(CopyRequest),
    /// From a child, with the position in the last [`PollReply`] that it got.
    Poll { after: Option<Position> },
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PollReply {
    pub(crate) position: Position,
    pub(crate) tombstones: Vec<SentTombstone>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Status {
    pub(crate) sender: String,
    pub(crate) process: u64,
    /// Set if the sender is stopping: its `shield.handover_timeout`.
    pub(crate) leaves_within: Option<Duration>,
    /// The hashes of the groups for which it has nothing left for the recipient.
    pub(crate) finished: Vec<u64>,
    /// Set at the end of a handover.
    pub(crate) report: Option<Report>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StatusReply {
    pub(crate) process: u64,
    pub(crate) is_leaving: bool,
    pub(crate) groups: Vec<u64>,
    /// Whether it has the sender's address, and so can fetch from it.
    pub(crate) knows_sender: bool,
    /// For a sender that has just started, perhaps with old responses on its disk.
    pub(crate) tombstones: Vec<SentTombstone>,
    /// For the same sender: the announcements that it may have missed, whoever owns their URLs.
    #[serde(default)]
    pub(crate) notices: Vec<SentTombstone>,
}

/// The URLs of a handover to one sibling.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) moved: u64,
    pub(crate) skipped: u64,
    /// Found, but neither moved nor skipped.
    pub(crate) remaining: u64,
    pub(crate) is_complete: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SentTombstone {
    pub(crate) name: String,
    pub(crate) age: Duration,
    pub(crate) spared: Option<u16>,
    pub(crate) was_cached: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct OfferedKey {
    pub(crate) key: Arc<str>,
    pub(crate) uses: u8,
    pub(crate) is_on_disk: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CopyRequest {
    pub(crate) key: String,
    /// Counted from 0.
    pub(crate) variant: usize,
    pub(crate) accepts_hot_copy: bool,
}

/// The result for a key is the greatest one of its variants and slices.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum MoveResult {
    /// The sibling has nothing that may move.
    Absent,
    /// This edge has a response that is as good, or a tombstone.
    Obsolete,
    Moved,
    /// This edge may not cache it, or has no room.
    Refused,
    /// Another attempt may succeed.
    Failed,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum MessageError {
    #[error("it takes no part in handovers")]
    Unsupported,
    #[error("{0}")]
    Failed(String),
}

impl MessageError {
    fn from_cause(cause: impl std::fmt::Display) -> Self {
        Self::Failed(cause.to_string())
    }
}

/// Sends `message`, and returns the head of the reply. The caller limits the time.
pub(super) async fn send_message(
    core: &Core,
    recipient: &Arc<Upstream>,
    hop: &HopRequest,
    message: &Message,
) -> Result<Response<UpstreamBody>, MessageError> {
    let protocol = core.edge.shield_protocol.as_ref().ok_or(MessageError::Unsupported)?;
    let json = serde_json::to_vec(message).map_err(MessageError::from_cause)?;
    let body = RequestBody::Buffered(json.into(), BodyReservation::default());
    let mut lines = RequestHeaderLines::default();
    lines.push(&header::HOST, &recipient.authority);
    protocol.write_request(hop, &mut lines);
    lines.push(&UNCOUNTED, &COUNTED_BY_PEER);
    lines.extend(body.framing_header(true));
    let request = OriginRequest { method: Method::OPTIONS, body, ..OriginRequest::get("*", lines) };
    let response = send_unreported(recipient, request, core.index, &core.tasks).await;
    let response = response.map_err(MessageError::from_cause)?;
    if is_from_shield(response.headers()) {
        return Ok(response);
    }
    if response.status() != StatusCode::NO_CONTENT {
        return Err(MessageError::from_cause(response.status()));
    }
    core.edge.peers.update(|roster| roster.edit_contact(&recipient.name).is_unsupported = true);
    Err(MessageError::Unsupported)
}

/// Sends a message whose reply is JSON.
pub(crate) async fn call_edge<T: DeserializeOwned>(
    core: &Core,
    recipient: &Arc<Upstream>,
    message: &Message,
    limit: Duration,
) -> Result<T, MessageError> {
    let call = async {
        let hop = HopRequest::for_message(HopKind::Handover, "*");
        let response = send_message(core, recipient, &hop, message).await?;
        if response.status() != StatusCode::OK {
            return Err(MessageError::from_cause(response.status()));
        }
        let body = Limited::new(response.into_body(), MAX_MESSAGE_SIZE).collect().await;
        let json = body.map_err(MessageError::from_cause)?.to_bytes();
        serde_json::from_slice(&json).map_err(MessageError::from_cause)
    };
    timeout(limit, call).await.map_err(MessageError::from_cause)?
}
