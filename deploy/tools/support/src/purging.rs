//! Sends a purge until it is accepted, waits for the edges, and reports the outcome.
//!
//! # Invariants
//! - All attempts of a batch have the same `Idempotency-Key`, so they are only one purge.
//! - Each batch ends soon after the timeout, even if no node responds.
//! - It succeeds only if the edges in `--wait` have applied the purge, and if there is any edge to
//!   wait for.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use meridian_config::edge::Site;
use meridian_config::units::{HumanDuration, NodeName};
use meridian_control_node::backoff::Backoff;
use meridian_control_wire::purge::{
    Delivery, DeliveryState, EdgeDelivery, PurgeReceipt, PurgeSpec, PurgeView,
};
use meridian_control_wire::selector::Selector;
use meridian_control_wire::site_purge::pick_host;
use meridian_control_wire::wait::PurgeWait;
use meridian_edge::fingerprint::ALL_PATHS;
use meridian_report::client::Client;
use meridian_report::client::error::ClientError;
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout};

use crate::error::{CommandError, error_chain};
use crate::purge_text::{format_removed, format_scoped};
use crate::target::Target;

/// How long the control plane may hold a request while it waits for edges. Longer waits are split,
/// so that the command can show the progress.
const MAX_SERVER_WAIT: Duration = Duration::from_millis(500);

/// Additional time for the response itself, which may need several round trips between continents.
/// It grows after a timeout, since a purge can wait behind a large change.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the last attempt may exceed `--timeout`.
const GRACE: Duration = Duration::from_secs(1);

/// Delay before the first retry; doubles up to [`MAX_BACKOFF`].
pub const MIN_BACKOFF: Duration = Duration::from_millis(25);

pub const MAX_BACKOFF: Duration = Duration::from_millis(400);

/// Interval between progress requests.
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);

const NO_EDGE: &str = "the purge reached no edge: none is registered";

/// Stands for the edges that a partial list may lack, in a list of names.
const UNKNOWN_EDGES: &str = "any edges that only unreachable replicas know";

/// Sends the purge until it is accepted, and waits for the edges in `wait`.
pub async fn send_purge(
    target: &Target,
    request: &PurgeSpec,
    key: String,
    wait: &PurgeWait,
    timeout: Duration,
) -> Result<PurgeOutcome, CommandError> {
    send_batches(target, std::slice::from_ref(request), &key, wait, timeout).await
}

/// Like [`send_purge`] for each batch. Returns the outcome of the first one that edges are missing,
/// or else of the last one.
pub async fn send_batches(
    target: &Target,
    batches: &[PurgeSpec],
    key: &str,
    wait: &PurgeWait,
    timeout: Duration,
) -> Result<PurgeOutcome, CommandError> {
    let region = match wait {
        PurgeWait::Region(region) => {
            let edges = target.edges_in(Some(region.as_str())).await?;
            edges.into_iter().map(|edge| edge.name.to_string()).collect()
        }
        PurgeWait::None | PurgeWait::Quorum | PurgeWait::Effective => BTreeSet::new(),
    };
    let mut goal = AckGoal { wait: wait.clone(), region };
    let mut reported: Option<PurgeOutcome> = None;
    for (batch, request) in batches.iter().enumerate() {
        let deadline = Instant::now() + timeout;
        let purge =
            PendingPurge { control: &target.control, request, key, batch, goal: &goal, deadline };
        let outcome = purge.run().await.map_err(|error| describe_failure(batches, batch, error))?;
        if !outcome.missing.is_empty() {
            goal.wait = PurgeWait::None; // the other batches would wait for the same edges
        }
        if reported.as_ref().is_none_or(|earlier| earlier.missing.is_empty()) {
            reported = Some(outcome);
        }
    }
    reported.ok_or_else(|| CommandError::Usage("nothing to purge".to_owned()))
}

/// A random idempotency key.
pub fn random_key() -> String {
    format!("meridian-{:032x}", rand::random::<u128>())
}

/// The edges that may still serve the purged content.
pub fn list_pending(edges: &Delivery) -> Vec<String> {
    let unknown = edges.partial.then(|| UNKNOWN_EDGES.to_owned());
    edges.pending.iter().map(ToString::to_string).chain(unknown).collect()
}

/// Updates `receipt` while its list of edges is partial, which one lost message between replicas
/// can cause.
pub async fn wait_for_full_list(control: &Client, receipt: &mut PurgeReceipt, limit: Duration) {
    let polling = async {
        while receipt.edges.partial {
            sleep(POLL_INTERVAL).await;
            if let Ok(view) = control.get::<PurgeView>(&format!("/v1/purges/{}", receipt.id)).await
            {
                receipt.edges = view.edges;
            }
        }
    };
    drop(timeout(limit, polling).await);
}

/// The edges that must apply the purge.
#[derive(Debug)]
struct AckGoal {
    wait: PurgeWait,
    /// The names of the edges in the region of `--wait region:R`; otherwise empty.
    region: BTreeSet<String>,
}

impl AckGoal {
    /// The edges that are still missing; none if the goal is reached.
    fn missing_edges(&self, edges: &Delivery) -> Vec<String> {
        let pending = || list_pending(edges).into_iter();
        // An edge with an expired lease serves no purged response, but it has not applied the
        // purge.
        let unapplied = || pending().chain(edges.lapsed.iter().map(ToString::to_string));
        match self.wait {
            PurgeWait::None => Vec::new(),
            PurgeWait::Quorum if edges.acked * 2 > edges.total => Vec::new(),
            PurgeWait::Quorum => unapplied().collect(),
            PurgeWait::Region(_) => unapplied()
                .filter(|name| self.region.contains(name) || name == UNKNOWN_EDGES)
                .collect(),
            PurgeWait::Effective => pending().collect(),
        }
    }
}

/// The result of a purge.
#[derive(Debug, Serialize)]
pub struct PurgeOutcome {
    #[serde(flatten)]
    pub receipt: PurgeReceipt,
    /// The state of each edge, if the control plane reported it.
    delivery: Vec<EdgeDelivery>,
    /// Edges that the control plane rejects, and that therefore missed the purge.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    refused: Vec<NodeName>,
    idempotency_key: String,
    wait: String,
    /// Edges that did not apply it in time.
    pub missing: Vec<String>,
    /// Cached responses that the edges removed, with `--count`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub removed: Option<u64>,
}

/// A purge in progress.
struct PendingPurge<'a> {
    control: &'a Client,
    request: &'a PurgeSpec,
    /// The idempotency key of the command.
    key: &'a str,
    /// The index of this purge among those of the command.
    batch: usize,
    goal: &'a AckGoal,
    deadline: Instant,
}

impl PendingPurge<'_> {
    async fn run(&self) -> Result<PurgeOutcome, CommandError> {
        let mut receipt = self.submit().await?;
        let bar = progress_bar(receipt.edges.total);
        let mut delivery = Vec::new();
        let mut refused = Vec::new();
        loop {
            bar.set_position(u64::try_from(receipt.edges.acked).unwrap_or(u64::MAX));
            // Errors are ignored: the next poll may succeed.
            if let Ok(view) = self.fetch_progress(&receipt.id).await {
                receipt.edges = view.edges;
                (delivery, refused) = (view.delivery, view.refused);
            }
            let missing = self.goal.missing_edges(&receipt.edges);
            if missing.is_empty() || self.time_left() < POLL_INTERVAL {
                bar.finish_and_clear();
                return Ok(PurgeOutcome {
                    receipt,
                    delivery,
                    refused,
                    idempotency_key: self.key.to_owned(),
                    wait: self.goal.wait.to_string(),
                    missing,
                    removed: None,
                });
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Sends the purge until it is accepted or rejected.
    async fn submit(&self) -> Result<PurgeReceipt, CommandError> {
        let body = serde_json::to_vec(self.request)
            .map_err(|error| CommandError::Failed(error.to_string()))?;
        let body = Bytes::from(body);
        let key = match self.batch {
            0 => self.key.to_owned(),
            batch => format!("{}-batch-{batch}", self.key),
        };
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
        let mut is_uncertain = false;
        let mut no_quorum = None;
        let mut response_timeout = RESPONSE_TIMEOUT;
        loop {
            let server_wait = self.time_left().clamp(Duration::from_millis(1), MAX_SERVER_WAIT);
            let target =
                format!("/v1/purges?ack={}&timeout={}ms", self.goal.wait, server_wait.as_millis());
            let limit = server_wait + response_timeout.min(self.time_left() + GRACE);
            let control = self.control.clone().with_timeout(limit);
            let error = match control.post_once(&target, body.clone(), &key).await {
                Ok(receipt) => return Ok(receipt),
                Err(error) => error,
            };
            is_uncertain |= error.may_have_applied();
            let is_timeout = matches!(error, ClientError::Timeout { .. });
            if is_timeout {
                response_timeout = response_timeout.saturating_mul(2);
            }
            let backoff = backoff.next_delay();
            if !error.is_retryable() || self.time_left() < backoff {
                // The last attempt may have too little time to learn the cause.
                let error = no_quorum.filter(|_| is_timeout).unwrap_or(error);
                return Err(if is_uncertain { self.unknown_outcome(&error) } else { error.into() });
            }
            no_quorum = error.is_no_quorum().then_some(error);
            sleep(backoff.mul_f64(rand::random_range(0.5..1.0))).await;
        }
    }

    /// The error for a purge that may or may not have been accepted.
    fn unknown_outcome(&self, error: &ClientError) -> CommandError {
        CommandError::Failed(format!(
            "the outcome of the purge is unknown: {}; repeat the command with --idempotency-key {} \
             to make sure, without purging twice",
            error_chain(error),
            self.key
        ))
    }

    async fn fetch_progress(&self, id: &str) -> Result<PurgeView, ClientError> {
        let limit = RESPONSE_TIMEOUT.min(self.time_left() + GRACE);
        self.control.clone().with_timeout(limit).get(&format!("/v1/purges/{id}")).await
    }
}

/// A progress bar on standard error, if that is a terminal.
pub fn progress_bar(edges: usize) -> ProgressBar {
    let length = u64::try_from(edges).unwrap_or(u64::MAX);
    let bar = ProgressBar::with_draw_target(Some(length), ProgressDrawTarget::stderr());
    if let Ok(style) = ProgressStyle::with_template("{bar:40} {pos} of {len} edges") {
        bar.set_style(style);
    }
    bar
}

/// Formats a summary line, and further lines for edges that have not applied the purge.
pub fn format_outcome(request: &PurgeSpec, outcome: &PurgeOutcome) -> String {
    let receipt = &outcome.receipt;
    let replayed = if receipt.replayed { " (already requested before; not repeated)" } else { "" };
    let what = format_scoped(&request.selectors, request.site.as_deref(), request.except_immutable)
        + replayed;
    let edges = &receipt.edges;
    let purge = if request.soft { "soft purge" } else { "purge" };
    // Without `--wait`, pending edges are normal, unless they are unreachable.
    let is_under_way = outcome.wait == PurgeWait::None.to_string()
        && !edges.partial
        && outcome.delivery.iter().all(|edge| edge.state != DeliveryState::Unreachable);
    let progress = format!("at {} of {} edges", edges.acked, edges.total);
    let pending = list_pending(edges);
    let mut lines = if pending.is_empty() {
        let verb = if request.soft { "soft-purged" } else { "purged" };
        vec![format!("{verb} {what}, {progress}{}", format_latency(&outcome.delivery))]
    } else if is_under_way {
        vec![format!("{purge} accepted: {what}; to wait for the edges, add --wait effective")]
    } else {
        vec![
            format!("{purge} accepted: {what}; applied {progress} so far"),
            format!("pending: {}", format_pending(&pending, &outcome.delivery)),
        ]
    };
    if let Some(count) = outcome.removed {
        lines.push(format!("{} across all edges", format_removed(count)));
    }
    if !edges.lapsed.is_empty() {
        lines.push(format!(
            "cut off from the control plane, and not serving the purged content: {}",
            join_names(&edges.lapsed)
        ));
    }
    if !outcome.refused.is_empty() {
        let names = join_names(&outcome.refused);
        lines.push(format!("not purged, because the control plane refuses them: {names}"));
    }
    if edges.total == 0 {
        lines.push(NO_EDGE.to_owned());
    }
    lines.push(format!("id {}", receipt.id));
    lines.join("\n")
}

fn join_names(names: &[NodeName]) -> String {
    names.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Lists the pending edges, and marks those that are unreachable.
fn format_pending(pending: &[String], delivery: &[EdgeDelivery]) -> String {
    let unreachable = |name: &str| {
        let lost = |entry: &EdgeDelivery| entry.state == DeliveryState::Unreachable;
        delivery.iter().any(|entry| entry.edge.as_str() == name && lost(entry))
    };
    let names = pending
        .iter()
        .map(|name| if unreachable(name) { format!("{name} (unreachable)") } else { name.clone() });
    names.collect::<Vec<_>>().join(", ")
}

/// Formats the latency of the slowest edge that has acknowledged the purge, such as
/// ` after 4.4 ms`.
fn format_latency(delivery: &[EdgeDelivery]) -> String {
    let acked = delivery.iter().filter(|edge| edge.state == DeliveryState::Acked);
    let latest = acked.filter_map(|edge| edge.latency_ms).max_by(f64::total_cmp);
    latest.map_or_else(String::new, |latest| format!(" after {latest:.1} ms"))
}

/// Fails if an edge that was waited for has not acknowledged the purge, although the purge remains
/// valid.
pub fn check_outcome(outcome: &PurgeOutcome, timeout: &str) -> Result<(), CommandError> {
    if outcome.receipt.edges.total == 0 && outcome.wait != PurgeWait::None.to_string() {
        return Err(CommandError::Failed(format!("{NO_EDGE}; see `meridian status`")));
    }
    if outcome.missing.is_empty() {
        return Ok(());
    }
    Err(CommandError::Failed(format!(
        "the purge is saved and will be applied, but `--wait {}` was not reached within {timeout}: it has not been \
         applied by {}",
        outcome.wait,
        outcome.missing.join(", ")
    )))
}

/// Adds to the `error` of the batch at `index` how far the command got.
pub fn describe_failure(batches: &[PurgeSpec], index: usize, error: CommandError) -> CommandError {
    if batches.len() == 1 {
        return error;
    }
    let count = |end| batches.iter().take(end).map(|batch| batch.selectors.len()).sum::<usize>();
    CommandError::Failed(format!(
        "stopped after {} of {} selectors: {}",
        count(index),
        count(batches.len()),
        error_chain(&error)
    ))
}

/// Purges these prefixes of `site`, like `meridian purge --wait effective`.
pub async fn purge_paths(
    target: &Target,
    site: &Site,
    prefixes: &[String],
    soft: bool,
    timeout: HumanDuration,
) -> Result<(), CommandError> {
    let selectors = prefixes.iter().map(|path| match path.as_str() {
        ALL_PATHS => Selector::Host(pick_host(&site.hosts)),
        _ => Selector::Prefix { host: Some(pick_host(&site.hosts)), path: path.clone() },
    });
    let request = PurgeSpec::new(selectors.collect(), soft);
    let outcome =
        send_purge(target, &request, random_key(), &PurgeWait::Effective, timeout.get()).await?;
    check_outcome(&outcome, &timeout.to_string())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use meridian_control_wire::purge::{Delivery, PurgeSpec};
    use meridian_control_wire::selector::Selector;
    use meridian_report::client::Client;
    use serde_json::{Value, json};
    use tokio::time::Instant;

    use super::{AckGoal, PendingPurge, PurgeOutcome, check_outcome, format_outcome};
    use crate::error::CommandError;
    use crate::scripted::{Reaction, Scripted, ok};

    fn goal(wait: &str) -> AckGoal {
        let region = ["fra-1".to_owned(), "fra-2".to_owned()].into();
        AckGoal { wait: wait.parse().unwrap(), region }
    }

    fn edges(acked: usize, pending: &[&str], lapsed: &[&str]) -> Value {
        let total = acked + pending.len() + lapsed.len();
        json!({"total": total, "acked": acked, "pending": pending, "lapsed": lapsed})
    }

    fn receipt(edges: &Value) -> Reaction {
        let body = json!({"id": "p1", "position": "01", "replayed": false, "edges": edges});
        Reaction::Answer(202, "", body)
    }

    fn view(edges: &Value) -> Reaction {
        ok(json!({
            "id": "p1", "position": "01", "selectors": [{"tag": "a"}], "soft": false,
            "at": "2026-01-01T00:00:00Z", "by": "test", "edges": edges,
            "delivery": [{"edge": "fra-1", "state": "acked", "latency_ms": 3.25}]
        }))
    }

    fn refused(status: u16, code: &str) -> Reaction {
        Reaction::Answer(status, "", json!({"code": code, "detail": "the scripted reason"}))
    }

    fn tag() -> PurgeSpec {
        PurgeSpec::new(vec![Selector::Tag("a".to_owned())], false)
    }

    async fn send(
        control: &Scripted,
        wait: &str,
        timeout: Duration,
    ) -> Result<PurgeOutcome, CommandError> {
        let sent = PendingPurge {
            control: &Client::new(control.url(), Some("the-token".to_owned())).unwrap(),
            request: &tag(),
            key: "the-key",
            batch: 0,
            goal: &goal(wait),
            deadline: Instant::now() + timeout,
        };
        sent.run().await
    }

    #[test]
    fn each_wait_lists_its_missing_edges() {
        let rows = [
            ("none", edges(0, &["fra-1", "iad-1"], &[]), vec![]),
            ("quorum", edges(2, &["iad-1"], &[]), vec![]),
            ("quorum", edges(1, &["iad-1"], &[]), vec!["iad-1"]), // half is no majority
            ("quorum", edges(1, &[], &["iad-1"]), vec!["iad-1"]),
            ("quorum", edges(0, &[], &[]), vec![]),
            ("region:fra", edges(1, &["iad-1"], &[]), vec![]),
            ("region:fra", edges(0, &["fra-2", "iad-1"], &[]), vec!["fra-2"]),
            ("effective", edges(2, &["iad-1"], &[]), vec!["iad-1"]),
            ("effective", edges(2, &[], &["iad-1"]), vec![]),
        ];
        for (wait, edges, want) in rows {
            let delivery: Delivery = serde_json::from_value(edges.clone()).unwrap();
            assert_eq!(goal(wait).missing_edges(&delivery), want, "{wait}, {edges}");
        }
    }

    #[tokio::test]
    async fn retries_with_the_same_key() {
        let all = edges(1, &[], &[]);
        let reactions =
            [Reaction::Lost, refused(504, "outcome_unknown"), receipt(&all), view(&all)];
        let control = Scripted::start(reactions).await;
        let outcome = send(&control, "effective", Duration::from_secs(10)).await.unwrap();
        assert!(outcome.missing.is_empty() && outcome.receipt.id == "p1");
        let requests = control.requests();
        let posts: Vec<_> = requests.iter().filter(|text| text.starts_with("POST")).collect();
        assert_eq!(posts.len(), 3, "{requests:?}");
        for post in posts {
            assert!(post.starts_with("POST /v1/purges?ack=effective&timeout=500ms "), "{post}");
            for part in [
                "idempotency-key: the-key\r\n",
                "authorization: Bearer the-token\r\n",
                r#"{"selectors":[{"tag":"a"}],"soft":false}"#,
            ] {
                assert!(post.contains(part), "{part} is not in {post}");
            }
        }
    }

    #[tokio::test]
    async fn names_the_key_if_the_outcome_is_unknown() {
        let control = Scripted::start([Reaction::Lost]).await;
        let error = send(&control, "none", Duration::from_millis(200)).await.unwrap_err();
        assert!(error.to_string().contains("--idempotency-key the-key"), "{error}");

        // Without the short timeout, which may pass before the second attempt.
        let control = Scripted::start([Reaction::Lost, refused(403, "forbidden")]).await;
        let error = send(&control, "none", Duration::from_secs(60)).await.unwrap_err();
        assert!(error.to_string().contains("--idempotency-key the-key"), "{error}");
        assert!(control.requests().len() > 1, "it was not tried again");
    }

    #[tokio::test]
    async fn refusals_are_final() {
        for (status, code) in
            [(403, "forbidden"), (422, "idempotency_mismatch"), (501, "not_offered")]
        {
            let control = Scripted::start([refused(status, code)]).await;
            let error = send(&control, "none", Duration::from_secs(10)).await.unwrap_err();
            assert!(matches!(error, CommandError::Client(_)), "{error}");
            assert!(error.to_string().contains("the scripted reason"), "{error}");
            assert_eq!(control.requests().len(), 1);
        }
    }

    #[tokio::test]
    async fn waits_until_edges_have_applied_it() {
        let (one, all) = (edges(1, &["iad-1"], &[]), edges(2, &[], &[]));
        let reactions = [receipt(&one), view(&one), refused(503, "overloaded"), view(&all)];
        let control = Scripted::start(reactions).await;
        let outcome = send(&control, "effective", Duration::from_secs(10)).await.unwrap();
        assert!(check_outcome(&outcome, "10s").is_ok());
        assert_eq!(control.requests().len(), 4, "{:?}", control.requests());
    }

    #[tokio::test]
    async fn fails_and_names_missing_edges() {
        let one = edges(1, &["iad-1"], &[]);
        let control = Scripted::start([receipt(&one), view(&one)]).await;
        let outcome = send(&control, "effective", Duration::from_millis(150)).await.unwrap();
        let error = check_outcome(&outcome, "150ms").unwrap_err();
        assert!(error.to_string().contains("iad-1"), "{error}");
        assert_eq!(error.exit_code(), 1.into());
        let names_of = format_outcome(&tag(), &outcome);
        let want = "purge accepted: tag:a; applied at 1 of 2 edges so far\npending: iad-1\nid p1";
        assert_eq!(names_of, want);
    }

    #[tokio::test]
    async fn a_purge_without_a_wait_reads_as_a_success() {
        let none = edges(0, &["fra-1", "iad-1"], &[]);
        let control = Scripted::start([receipt(&none), view(&none)]).await;
        let outcome = send(&control, "none", Duration::from_secs(10)).await.unwrap();
        let want = "purge accepted: tag:a; to wait for the edges, add --wait effective\nid p1";
        assert_eq!(format_outcome(&tag(), &outcome), want);
    }
}
