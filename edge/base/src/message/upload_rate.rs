//! Tells the rate meter of a connection when a request body waits for its client.

use std::sync::Arc;

use meridian_edge_http::server::rate::{ClientWaitGuard, ConnectionRate, StreamGuard};
use parking_lot::Mutex;

/// Measures the transfer rate of one request body.
#[derive(Debug)]
pub struct UploadRate {
    rate: Arc<ConnectionRate>,
    state: Mutex<UploadState>,
}

#[derive(Debug)]
enum UploadState {
    Flowing,
    Waiting {
        _guard: ClientWaitGuard,
    },
    /// The body is a stream, which may pause between messages, so it has no minimum rate.
    Stream {
        _guard: StreamGuard,
    },
}

impl UploadRate {
    pub fn new(rate: &Arc<ConnectionRate>) -> Arc<Self> {
        Arc::new(Self { rate: Arc::clone(rate), state: Mutex::new(UploadState::Flowing) })
    }

    /// Records whether the edge waits for the client.
    pub fn set_waiting(&self, is_waiting: bool) {
        let mut state = self.state.lock();
        match (&*state, is_waiting) {
            (UploadState::Flowing, true) => {
                *state = UploadState::Waiting { _guard: self.rate.start_wait() }
            }
            (UploadState::Waiting { .. }, false) => *state = UploadState::Flowing,
            (
                UploadState::Flowing | UploadState::Waiting { .. } | UploadState::Stream { .. },
                _,
            ) => {}
        }
    }

    pub(crate) fn record_bytes(&self, bytes: usize) {
        self.rate.meter.record_bytes(bytes);
    }

    /// Exempts the rest of the body from the minimum rate. Its connection may be idle until this is
    /// dropped.
    pub fn mark_as_stream(&self) {
        *self.state.lock() = UploadState::Stream { _guard: self.rate.begin_stream() };
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use meridian_edge_http::clock::SystemClock;
    use meridian_edge_http::rate_meter::MinRate;

    use super::*;

    #[test]
    fn only_an_upload_that_is_part_of_a_stream_may_pause() {
        for is_stream in [false, true] {
            let rate = ConnectionRate::new(Arc::new(SystemClock));
            let upload = UploadRate::new(&rate);
            upload.set_waiting(true);
            if is_stream {
                upload.mark_as_stream();
            }
            upload.set_waiting(true);
            let min_rate = MinRate { bytes: 1_000, grace: Duration::from_secs(40) };
            assert_eq!(rate.meter.is_below(min_rate, u64::MAX / 2), !is_stream);
            assert_eq!(rate.find_end_of_streams().is_none(), is_stream);
            drop(upload);
            assert!(rate.find_end_of_streams().is_some());
        }
    }
}
