//! The jobs of the Raft log writer, with their completion callbacks.

use std::fmt::{self, Debug};
use std::io;

use openraft::alias::{LogIdOf, VoteOf};
use openraft::storage::IOFlushed;
use tokio::sync::oneshot;

use crate::raft::types::TypeConfig;

type LogId = LogIdOf<TypeConfig>;
type Vote = VoteOf<TypeConfig>;

/// A write request for the log writer.
pub(crate) enum Job {
    Append(Vec<(u64, Vec<u8>)>, IOFlushed<TypeConfig>),
    Vote(Vote, oneshot::Sender<io::Result<()>>),
    /// Removes the entries after this one; `None` removes all.
    Truncate(Option<u64>, oneshot::Sender<io::Result<()>>),
    /// Removes the entries up to this one.
    Purge(LogId, oneshot::Sender<io::Result<()>>),
    /// The directory again has all acknowledged entries, and is no longer treated as a copy.
    MarkRecovered(oneshot::Sender<io::Result<()>>),
}

/// The jobs that share one sync, with their completion callbacks.
pub(crate) enum WriteBatch {
    /// Appends the buffered rows from this offset on.
    Append(usize, Vec<IOFlushed<TypeConfig>>),
    Vote(Vote, oneshot::Sender<io::Result<()>>),
    Truncate(Option<u64>, oneshot::Sender<io::Result<()>>),
    Purge(LogId, oneshot::Sender<io::Result<()>>),
    MarkRecovered(oneshot::Sender<io::Result<()>>),
}

impl Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Append(..) => "Append",
            Self::Vote(..) => "Vote",
            Self::Truncate(..) => "Truncate",
            Self::Purge(..) => "Purge",
            Self::MarkRecovered(..) => "Settle",
        })
    }
}

impl WriteBatch {
    /// Reports the result to all waiters.
    pub(crate) fn complete(self, result: io::Result<()>) {
        match self {
            Self::Append(_, callbacks) => {
                for flushed in callbacks {
                    flushed.io_completed(match &result {
                        Ok(()) => Ok(()),
                        Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
                    });
                }
            }
            Self::Vote(_, reply)
            | Self::Truncate(_, reply)
            | Self::Purge(_, reply)
            | Self::MarkRecovered(reply) => drop(reply.send(result)),
        }
    }
}
