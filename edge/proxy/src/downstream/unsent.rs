//! The rest of a response that is written without hyper, and what is released once it is sent.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::fd::AsFd as _;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use meridian_edge_access::limit::in_flight::InFlightPermits;
use meridian_edge_base::sys::memory_file::MemoryFile;
use meridian_edge_http::http2::service::Transport;
use meridian_edge_http::server::direct_write::UnsentBody;
use meridian_edge_http::server::socket::{can_send_files, poll_send_file};

use crate::downstream::disk_file::DiskSendfile;
use crate::downstream::record::RequestRecord;

#[derive(Debug, Default)]
pub struct Unsent {
    bytes: UnsentBytes,
    /// The request's record, written when everything is sent or the client has left.
    pub(crate) record: Option<RequestRecord>,
    /// Permits of concurrency limits, released at the same time.
    pub(crate) permits: InFlightPermits,
}

/// Where the unsent bytes of a body are.
#[derive(Debug, Default)]
pub(crate) enum UnsentBytes {
    /// The body is small, and was copied behind its head.
    #[default]
    None,
    Memory(Bytes),
    File {
        file: Arc<MemoryFile>,
        part: Range<u64>,
    },
    Disk(DiskSendfile),
}

impl Unsent {
    /// The rest of a body of `length` bytes.
    pub(crate) fn new(bytes: UnsentBytes, mut record: RequestRecord, length: u64) -> Self {
        // The bytes of a body that was not copied are counted when they are sent.
        record.bytes_sent = if matches!(bytes, UnsentBytes::None) { length } else { 0 };
        Self { bytes, record: Some(record), permits: InFlightPermits::NONE }
    }

    /// The next bytes, if they are in memory.
    pub fn next_bytes(&self) -> &[u8] {
        match &self.bytes {
            UnsentBytes::Memory(bytes) => bytes,
            UnsentBytes::File { file, part } => file.rest_of_chunk(part.clone()),
            UnsentBytes::None | UnsentBytes::Disk(_) => &[],
        }
    }
}

impl UnsentBody for Unsent {
    fn is_sent(&self) -> bool {
        match &self.bytes {
            UnsentBytes::None => true,
            UnsentBytes::Memory(bytes) => bytes.is_empty(),
            UnsentBytes::File { part, .. } => part.is_empty(),
            UnsentBytes::Disk(rest) => rest.is_done(),
        }
    }

    fn poll_write<S: Transport>(
        &mut self,
        socket: &mut S,
        context: &mut Context<'_>,
        head: &[u8],
    ) -> Poll<io::Result<usize>> {
        match &mut self.bytes {
            UnsentBytes::None => Pin::new(socket).poll_write(context, head),
            UnsentBytes::File { file, part } if can_send_files::<S>() => {
                poll_send_file(socket, context, head, file.file().as_fd(), part.clone())
            }
            UnsentBytes::Disk(rest) => {
                let (file, part) = ready!(rest.poll_ready(context))?;
                let part = file.offset() + part.start..file.offset() + part.end;
                poll_send_file(socket, context, head, file.as_fd(), part)
            }
            _ if head.is_empty() => Pin::new(socket).poll_write(context, self.next_bytes()),
            _ => {
                let both = [IoSlice::new(head), IoSlice::new(self.next_bytes())];
                Pin::new(socket).poll_write_vectored(context, &both)
            }
        }
    }

    fn advance(&mut self, sent: usize) {
        match &mut self.bytes {
            UnsentBytes::None => return,
            UnsentBytes::Memory(bytes) => bytes.advance(sent),
            UnsentBytes::File { part, .. } => part.start += sent as u64,
            UnsentBytes::Disk(rest) => rest.advance(sent as u64),
        }
        if let Some(record) = &mut self.record {
            record.bytes_sent += sent as u64;
        }
    }

    fn record_partial_write(&mut self) {
        if let Some(record) = &mut self.record {
            record.record_first_byte();
        }
    }
}
