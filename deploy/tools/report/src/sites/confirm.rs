//! Confirms that the edges have applied a change of a site. A check before it cannot foresee a
//! concurrent change, or an edge that lacks the encryption key.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::client::Client;
use crate::client::error::ClientError;
use crate::edges::{Edge, call_edges};
use crate::sites::{find_rejection, is_in_use};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Waits for the edges to apply a site.
#[derive(Debug)]
pub struct Confirmation {
    site: String,
    edges: Vec<Edge>,
    /// By edge, its rejection of an earlier version, which says nothing about the new one.
    old_rejections: BTreeMap<String, String>,
    skipped: Vec<(String, ClientError)>,
}

/// What the edges have done with a change.
#[derive(Debug, Default)]
pub struct Confirmed {
    /// The edges that have applied it.
    pub edges: Vec<String>,
    /// The edges that cannot be queried.
    pub skipped: Vec<(String, ClientError)>,
    /// The first rejection, or else the first edge that is late.
    pub failure: Option<NotApplied>,
}

/// Why an edge does not use a site.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum NotApplied {
    #[error("{edge} rejects it and keeps the previous configuration: {reason}")]
    Rejected { edge: String, reason: String },
    #[error("{edge} does not use it yet")]
    Late { edge: String },
}

impl Confirmation {
    /// Records the current rejections of `edges`. Call it before the site is written.
    pub async fn begin(edges: &[Edge], site: &str) -> Self {
        let mut all = Self {
            site: site.to_owned(),
            edges: Vec::new(),
            old_rejections: BTreeMap::new(),
            skipped: Vec::new(),
        };
        let responses = call_edges(edges, |edge| find_rejection(&edge.api, site)).await;
        for (edge, (name, response)) in edges.iter().zip(responses) {
            match response {
                Ok(rejection) => {
                    all.edges.push(edge.clone());
                    all.old_rejections.extend(rejection.map(|reason| (name, reason)));
                }
                Err(error) => all.skipped.push((name, error)),
            }
        }
        all
    }

    /// Waits until each edge uses or rejects `value`, for at most `timeout`.
    pub async fn wait(self, value: &Value, timeout: Duration) -> Confirmed {
        self.wait_for_each(|_| value, timeout).await
    }

    /// Like [`Self::wait`], with a value for each name of an edge.
    pub(super) async fn wait_for_each<'v>(
        self,
        select_value: impl Fn(&str) -> &'v Value,
        timeout: Duration,
    ) -> Confirmed {
        let deadline = Instant::now() + timeout;
        let polls = call_edges(&self.edges, |edge| {
            self.poll_edge(&edge.name, &edge.api, select_value(&edge.name), deadline)
        });
        let results = polls.await;
        let mut confirmed = Confirmed { skipped: self.skipped, ..Confirmed::default() };
        let mut failures = Vec::new();
        for (edge, result) in results {
            match result {
                Ok(None) => confirmed.edges.push(edge),
                Ok(Some(failure)) => failures.push(failure),
                Err(error) => confirmed.skipped.push((edge, error)),
            }
        }
        Confirmed { failure: failures.into_iter().min(), ..confirmed }
    }

    async fn poll_edge(
        &self,
        name: &str,
        client: &Client,
        value: &Value,
        deadline: Instant,
    ) -> Result<Option<NotApplied>, ClientError> {
        while !is_in_use(client, &self.site, value).await? {
            let rejection = find_rejection(client, &self.site).await?;
            let is_late = Instant::now() >= deadline;
            let is_new = rejection.as_ref() != self.old_rejections.get(name);
            match rejection {
                Some(reason) if is_new || is_late => {
                    return Ok(Some(NotApplied::Rejected { edge: name.to_owned(), reason }));
                }
                None if is_late => return Ok(Some(NotApplied::Late { edge: name.to_owned() })),
                _ => sleep(POLL_INTERVAL).await,
            }
        }
        Ok(None)
    }
}
