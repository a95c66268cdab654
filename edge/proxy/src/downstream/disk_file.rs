//! Response bodies that are sent from disk with `sendfile`, in plaintext.
//!
//! # Invariants
//! - Every byte is verified before it is sent. If the disk fails, the body is aborted; the next request
//!   gets another copy.
//! - A serving thread reads only pages that the system has evicted within a second of their last use.

use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use meridian_edge_cache::store::disk_body::CHECK_WINDOW;
use meridian_edge_disk::FileRange;
use tokio::sync::oneshot;

/// The unsent remainder of a body that is sent with `sendfile`.
#[derive(Debug)]
pub(crate) struct DiskSendfile {
    file: Arc<FileRange>,
    offset: u64,
    /// The bytes up to this offset are verified and in memory, once `verifying` has completed.
    verified: u64,
    verifying: Option<oneshot::Receiver<io::Result<()>>>,
}

impl DiskSendfile {
    /// For a file that the kernel may send (`DiskBody::can_sendfile`).
    pub(crate) fn new(file: Arc<FileRange>) -> Self {
        let verified = file.len().min(CHECK_WINDOW);
        Self { file, offset: 0, verified, verifying: None }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.offset == self.file.len()
    }

    pub(crate) fn advance(&mut self, sent: u64) {
        self.offset += sent;
    }

    /// The file, and the part of it that may be sent now.
    pub(crate) fn poll_ready(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<(&FileRange, Range<u64>)>> {
        if self.offset == self.verified {
            self.verified = self.file.len().min(self.offset + CHECK_WINDOW);
            let (sender, receiver) = oneshot::channel();
            self.file
                .prefetch(self.offset..self.verified, move |checked| drop(sender.send(checked)));
            self.verifying = Some(receiver);
        }
        if let Some(verifying) = &mut self.verifying {
            ready!(Pin::new(verifying).poll(context)).map_err(io::Error::other)??;
            self.verifying = None;
        }
        Poll::Ready(Ok((&self.file, self.offset..self.verified)))
    }
}
