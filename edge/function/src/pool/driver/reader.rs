//! Reads a body for a script in chunks of a useful size, because each costs a round trip.

use std::future::poll_fn;
use std::task::Poll;

use bytes::{Bytes, BytesMut};

use crate::stream::BodyStream;
use crate::wire::{Blob, MAX_CHUNK, OpOutput};

pub(super) struct BodyReader {
    body: BodyStream,
    /// The data that did not fit into the last chunk, or the error that follows it.
    rest: Result<Bytes, String>,
}

impl BodyReader {
    pub(super) const fn new(body: BodyStream) -> Self {
        Self { body, rest: Ok(Bytes::new()) }
    }

    /// Returns the available data, and waits only if there is none.
    pub(super) async fn read_chunk(&mut self) -> Result<OpOutput, String> {
        let mut data = BytesMut::new();
        let is_last = poll_fn(|context| {
            loop {
                let rest = match &mut self.rest {
                    Ok(rest) => rest,
                    Err(why) if data.is_empty() => return Poll::Ready(Err(why.clone())),
                    Err(_) => break,
                };
                data.extend_from_slice(&rest.split_to(rest.len().min(MAX_CHUNK - data.len())));
                if !rest.is_empty() {
                    break;
                }
                match self.body.poll_chunk(context).map(Result::transpose) {
                    Poll::Ready(Some(next)) => self.rest = next,
                    Poll::Ready(None) => return Poll::Ready(Ok(true)),
                    Poll::Pending if data.is_empty() => return Poll::Pending,
                    Poll::Pending => break,
                }
            }
            Poll::Ready(Ok(false))
        })
        .await?;
        Ok(OpOutput::Bytes { data: Blob(data.freeze()), is_last })
    }
}
