//! Response bodies from the disk: in pieces over any protocol, or by the kernel in clear text.
//!
//! # Invariants
//! - Every byte is checked before it is sent. If the disk fails, the rest comes from [`Elsewhere`]. Without that,
//!   and while the kernel sends it, the body breaks off; the next request gets another one.
//! - A serving thread does not read from the disk: it asks for a piece, and goes on when that is in memory. Only what
//!   the system drops from memory within a second after its last use, the kernel reads again while it sends.

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use meridian_edge_disk::FileRange;
use meridian_edge_rules::ranges::{ByteRange, Piece};
use tokio::sync::oneshot;
use tokio::time::{Sleep, sleep};

use crate::downstream::body::{Body, Elsewhere, Segment, Segments};
use crate::error::BodyError;
use crate::store::disk_body::{CHECKED, DiskBody};

/// Bytes that are read at once for a client: as many have a checksum. Two of them are in memory for each
/// response, however slow its client is.
const READ: u64 = 64 << 10;

/// How long a client waits for these if another source has them, too. A busy disk takes some milliseconds.
const MAX_WAIT: Duration = Duration::from_secs(5);

/// Parts of a body, read one after the other.
pub(crate) struct FromDisk {
    /// `None`: it was given up a moment ago.
    file: Option<Arc<FileRange>>,
    plan: VecDeque<Piece>,
    reading: Option<Reading>,
    elsewhere: Option<Elsewhere>,
}

/// A part that is being read.
struct Reading {
    part: ByteRange,
    told: oneshot::Receiver<io::Result<Bytes>>,
    /// Runs while the client waits for it.
    overdue: Option<Pin<Box<Sleep>>>,
}

impl fmt::Debug for FromDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FromDisk").field("plan", &self.plan).finish_non_exhaustive()
    }
}

/// Bytes of these pieces.
fn length(plan: &VecDeque<Piece>) -> u64 {
    let length = |piece: &Piece| match piece {
        Piece::Head(text) | Piece::Tail(text) => text.len() as u64,
        Piece::Body(range) => range.length(),
    };
    plan.iter().map(length).sum()
}

impl FromDisk {
    /// These pieces of `body`, and their length.
    pub(crate) fn new(body: &DiskBody, plan: impl IntoIterator<Item = Piece>) -> (u64, Self) {
        let plan: VecDeque<Piece> = plan.into_iter().collect();
        (length(&plan), Self { file: body.file(), plan, reading: None, elsewhere: None })
    }

    /// Begins to read the next part, if the next step is one.
    fn read_ahead(&mut self) {
        let Some(Piece::Body(range)) = self.plan.front_mut() else { return };
        let last = range.last.min((range.first / READ + 1) * READ - 1);
        let part = ByteRange { first: range.first, last };
        if last < range.last {
            range.first = last + 1;
        } else {
            self.plan.pop_front();
        }
        let (tell, told) = oneshot::channel();
        if let Some(file) = &self.file {
            file.read(part.first..part.last + 1, move |read| drop(tell.send(read)));
        }
        self.reading = Some(Reading { part, told, overdue: None });
    }

    /// Leaves `part`, which the disk does not give, and all that follows it to the other source.
    fn leave(&mut self, part: ByteRange) -> Result<Segment, BodyError> {
        let elsewhere = self.elsewhere.take().ok_or(BodyError::Incomplete)?;
        let mut rest = std::mem::take(&mut self.plan);
        match rest.front_mut() {
            Some(Piece::Body(next)) if next.first == part.last + 1 => next.first = part.first,
            _ => rest.push_front(Piece::Body(part)),
        }
        Ok(Segment::Assembled(length(&rest), elsewhere(rest.into())))
    }
}

impl Segments for FromDisk {
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Segment, BodyError>>> {
        if self.reading.is_none() {
            if let Some(Piece::Head(_) | Piece::Tail(_)) = self.plan.front()
                && let Some(Piece::Head(text) | Piece::Tail(text)) = self.plan.pop_front()
            {
                return Poll::Ready(Some(Ok(Segment::There([Bytes::from(text)].into()))));
            }
            self.read_ahead();
        }
        let Some(reading) = &mut self.reading else { return Poll::Ready(None) };
        let part = reading.part;
        let read = match Pin::new(&mut reading.told).poll(context) {
            Poll::Ready(read) => read.ok().and_then(Result::ok),
            Poll::Pending if self.elsewhere.is_none() => return Poll::Pending,
            Poll::Pending => {
                let overdue = reading.overdue.get_or_insert_with(|| Box::pin(sleep(MAX_WAIT)));
                ready!(overdue.as_mut().poll(context));
                None
            }
        };
        self.reading = None;
        let Some(bytes) = read else { return Poll::Ready(Some(self.leave(part))) };
        self.read_ahead();
        Poll::Ready(Some(Ok(Segment::There([bytes].into()))))
    }

    fn go_on_with(&mut self, elsewhere: Elsewhere) {
        self.elsewhere = Some(elsewhere);
    }
}

/// A response with these pieces of a body.
pub(crate) fn from_disk(body: &DiskBody, plan: impl IntoIterator<Item = Piece>) -> Body {
    let (length, parts) = FromDisk::new(body, plan);
    Body::assembled(length, Box::new(parts))
}

/// All of a body.
pub(crate) fn whole(body: &DiskBody) -> Body {
    from_disk(body, [Piece::Body(body.whole())])
}

/// The unsent rest of a body that the kernel sends from its file.
#[derive(Debug)]
pub(crate) struct DiskRest {
    file: Arc<FileRange>,
    from: u64,
    /// Up to here the bytes are checked and in memory, once `checking` is over.
    ready: u64,
    checking: Option<oneshot::Receiver<io::Result<()>>>,
}

impl DiskRest {
    /// For a file that the kernel may send ([`DiskBody::may_be_sent`]).
    pub(crate) fn new(file: Arc<FileRange>) -> Self {
        let ready = file.len().min(CHECKED);
        Self { file, from: 0, ready, checking: None }
    }

    pub(crate) fn is_over(&self) -> bool {
        self.from == self.file.len()
    }

    pub(crate) fn advance(&mut self, sent: u64) {
        self.from += sent;
    }

    /// The file, and the part of it that may be sent now.
    pub(crate) fn poll_ready(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<(&FileRange, Range<u64>)>> {
        if self.from == self.ready {
            self.ready = self.file.len().min(self.from + CHECKED);
            let (tell, told) = oneshot::channel();
            self.file.checked(self.from..self.ready, move |checked| drop(tell.send(checked)));
            self.checking = Some(told);
        }
        if let Some(checking) = &mut self.checking {
            ready!(Pin::new(checking).poll(context)).map_err(io::Error::other)??;
            self.checking = None;
        }
        Poll::Ready(Ok((&self.file, self.from..self.ready)))
    }
}
