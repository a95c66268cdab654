//! The last query policies that an edge has reported. They are refreshed only while someone reads
//! them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::HeaderValue;
use meridian_control_node::sys;
use meridian_edge_url::key_targets::KeyTargets;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

/// Min interval between requests to edges.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct PolicyCache {
    /// Notified when a reader finds the policies out of date.
    pub(crate) wanted: Notify,
    state: watch::Sender<CacheState>,
}

#[derive(Debug, Default)]
struct CacheState {
    /// `None`: no edge has reported any.
    policies: Option<Arc<ReportedPolicies>>,
    /// When the last request to an edge ended, with or without success.
    checked_at: Option<Instant>,
}

/// The response of an edge.
#[derive(Debug)]
pub(crate) struct ReportedPolicies {
    pub(crate) etag: HeaderValue,
    pub(crate) json: Bytes,
    pub(crate) targets: KeyTargets,
}

impl CacheState {
    fn is_recent(&self) -> bool {
        self.checked_at
            .is_some_and(|last| sys::now().saturating_duration_since(last) < REFRESH_INTERVAL)
    }
}

impl PolicyCache {
    /// The last policies. If they are out of date, requests new ones and waits up to `max_wait`.
    pub(crate) async fn read(&self, max_wait: Duration) -> Option<Arc<ReportedPolicies>> {
        let mut changes = self.state.subscribe();
        if !self.is_recent() {
            self.wanted.notify_one();
            if !max_wait.is_zero() {
                drop(timeout(max_wait, changes.changed()).await);
            }
        }
        self.peek()
    }

    pub(crate) fn peek(&self) -> Option<Arc<ReportedPolicies>> {
        self.state.borrow().policies.clone()
    }

    pub(crate) fn is_recent(&self) -> bool {
        self.state.borrow().is_recent()
    }

    /// Records a request to an edge. Without `changed` policies, the last ones stay.
    pub(crate) fn record_check(&self, changed: Option<ReportedPolicies>) {
        self.state.send_modify(|state| {
            state.policies = changed.map(Arc::new).or_else(|| state.policies.take());
            state.checked_at = Some(sys::now());
        });
    }
}
