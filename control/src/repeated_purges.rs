//! The purges that wait for `journal.repeat_after`. They are only in memory, so a replica that stops
//! or loses its leadership meanwhile does not repeat them.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use meridian_control_node::sys;
use meridian_control_replication::command::PurgeRequest;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;

/// Max waiting purges. Equal ones count once.
const MAX_WAITING: usize = 10_000;

/// Each purge with the time at which it is due, the earliest first.
#[derive(Debug, Default)]
pub(crate) struct RepeatedPurges {
    waiting: Mutex<VecDeque<(Instant, PurgeRequest)>>,
    added: Notify,
}

impl RepeatedPurges {
    pub(crate) fn add(&self, purge: PurgeRequest, delay: Duration) {
        let mut waiting = self.waiting.lock();
        waiting.retain(|(_, other)| other.order != purge.order);
        if waiting.len() >= MAX_WAITING {
            return tracing::warn!("too many purges wait for journal.repeat_after");
        }
        waiting.push_back((sys::now() + delay, purge));
        self.added.notify_one();
    }

    /// Waits until a purge is due. Cancel-safe.
    pub(crate) async fn take_next(&self) -> PurgeRequest {
        loop {
            let now = sys::now();
            if let Some((_, purge)) = self.waiting.lock().pop_front_if(|(due, _)| *due <= now) {
                return purge;
            }
            let next = self.waiting.lock().front().map(|(due, _)| *due);
            match next {
                Some(due) => sleep(due.saturating_duration_since(now)).await,
                None => self.added.notified().await,
            }
        }
    }
}
