//! `meridian site try`: the edges evaluate a proposed site on live traffic, without applying it.
//!
//! # Invariants
//! - Only a trial that this command has started is deleted. One that it cannot delete expires.

use std::time::Duration;

use meridian_config::edge::Site;
use meridian_config::edge::site_json::without_defaults;
use meridian_console::traffic::{Unreachable, compute_share};
use meridian_control_wire::trial::{Conflict, TrialCounts, TrialRequest, TrialReport};
use serde::Serialize;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::cli::site::SiteTryArgs;
use crate::client::error::ClientError;
use crate::error::CommandError;
use crate::numbers::{format_count, format_percent};
use crate::output::{Format, notice};
use crate::purge::random_key;
use crate::run::Signals;
use crate::table::Table;
use crate::traffic::edges::{Edge, describe_error, find_edges, run_calls, warn_of_edges};
use crate::traffic::text::{escape_text, write_escaped};

/// Pause between two polls.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Conflicts that the text lists.
const MAX_EXAMPLES: usize = 10;

/// The trial at all edges.
struct Trial {
    path: String,
    id: String,
    parts: Vec<Part>,
    /// Edges that never began it.
    absent: Vec<Unreachable>,
}

/// The trial at one edge.
struct Part {
    edge: Edge,
    /// The last one received, so that an edge that fails does not hide its conflicts.
    report: TrialReport,
    /// Why the last call failed.
    error: Option<String>,
}

/// The result, summed over the edges.
#[derive(Debug, Default, Serialize)]
struct Outcome {
    site: String,
    edges: usize,
    unreachable: Vec<Unreachable>,
    requests: u64,
    skipped: u64,
    current: Version,
    proposed: Version,
    conflicts: u64,
    examples: Vec<Conflict>,
}

/// What one version of the site would have done.
#[derive(Debug, Default, Serialize)]
struct Version {
    hit_ratio: f64,
    #[serde(flatten)]
    counts: TrialCounts,
}

pub(super) async fn try_site(args: &SiteTryArgs, mut site: Site) -> Result<(), CommandError> {
    let length = args.duration.get();
    if length < Duration::from_secs(1) {
        return Err(CommandError::Usage("--for must be at least 1s".to_owned()));
    }
    if site.function.take().is_some() {
        notice("the site's function is left out: trials do not run functions");
    }
    let edges = find_edges(&args.single, &args.target).await?;
    let mut signals = Signals::new(|| notice("SIGHUP ignored"))?;
    let order =
        TrialRequest { id: random_key(), site: without_defaults(&site), seconds: length.as_secs() };
    let mut trial = Trial::start(edges, args.name.as_str(), &order).await?;
    notice(&format!(
        "trying {} on live traffic at {} for {}; Ctrl-C ends it early",
        args.file.display(),
        format_count(trial.parts.len() as u64, "edge"),
        args.duration,
    ));
    tokio::select! {
        () = trial.wait_for_end(length, args.requests.map_or(u64::MAX, u64::from)) => {}
        _ = signals.next() => {}
    }
    trial.stop().await;
    let outcome = trial.summarize(args.name.as_str());
    warn_of_edges(&outcome.unreachable);
    write_escaped(&outcome, Format::of(args.target.json), format_outcome)?;
    judge_outcome(&outcome).map_err(CommandError::Failed)
}

impl Trial {
    /// Goes on without edges that are down or too old, but not if an edge rejects the order.
    async fn start(edges: Vec<Edge>, site: &str, order: &TrialRequest) -> Result<Self, CommandError> {
        let path = format!("/v1/trials/{site}");
        let calls = edges.into_iter().map(|edge| {
            let (path, order) = (path.clone(), json!(order));
            async move { (edge.api.put(&path, &order).await, edge) }
        });
        let answers = run_calls(calls).await;
        let mut trial = Self { path, id: order.id.clone(), parts: Vec::new(), absent: Vec::new() };
        let mut is_rejected = false;
        for (answer, edge) in answers {
            match answer {
                Ok(_) => {
                    let report = TrialReport { running: true, ..TrialReport::default() };
                    trial.parts.push(Part { edge, report, error: None });
                }
                Err(error) => {
                    is_rejected |= !error.may_pass() && !error.is_missing();
                    let error = describe_error(&error);
                    trial.absent.push(Unreachable { edge: edge.name, error });
                }
            }
        }
        if is_rejected || trial.parts.is_empty() {
            trial.stop().await;
            warn_of_edges(&trial.absent);
            return Err(CommandError::Failed("the trial did not start".to_owned()));
        }
        Ok(trial)
    }

    async fn wait_for_end(&mut self, length: Duration, requests: u64) {
        let start = Instant::now();
        while start.elapsed() < length
            && self.parts.iter().any(|part| part.report.running)
            && self.parts.iter().map(|part| part.report.requests).sum::<u64>() < requests
        {
            sleep(POLL_INTERVAL).await;
            self.poll().await;
        }
    }

    async fn poll(&mut self) {
        let calls = self.parts.iter().map(|part| {
            let (client, path) = (part.edge.api.clone(), self.path.clone());
            async move { client.get(&path).await }
        });
        let answers = run_calls(calls).await;
        for (part, answer) in self.parts.iter_mut().zip(answers) {
            part.record_answer(answer, &self.id);
        }
    }

    /// Polls first, because a DELETE would also end a trial that has replaced this one.
    async fn stop(&mut self) {
        self.poll().await;
        let own: Vec<_> = self.parts.iter_mut().filter(|part| part.error.is_none()).collect();
        let calls = own.iter().map(|part| {
            let (client, path) = (part.edge.api.clone(), self.path.clone());
            async move { client.delete(&path).await }
        });
        let answers = run_calls(calls).await;
        for (part, answer) in own.into_iter().zip(answers) {
            part.record_answer(answer, &self.id);
        }
    }

    fn summarize(self, site: &str) -> Outcome {
        let (site, edges, unreachable) = (site.to_owned(), self.parts.len(), self.absent);
        let mut sum = Outcome { site, edges, unreachable, ..Outcome::default() };
        for Part { edge, report, error } in self.parts {
            sum.unreachable.extend(error.map(|error| Unreachable { edge: edge.name, error }));
            sum.requests += report.requests;
            sum.skipped += report.skipped;
            sum.conflicts += report.conflicts;
            sum.current.add_counts(report.current, sum.requests);
            sum.proposed.add_counts(report.proposed, sum.requests);
            sum.examples.extend(report.examples);
        }
        sum.examples.sort_by(|one, other| one.url.cmp(&other.url));
        sum.examples.dedup_by(|one, other| one.url == other.url);
        sum
    }
}

impl Part {
    fn record_answer(&mut self, answer: Result<TrialReport, ClientError>, id: &str) {
        match answer {
            Ok(report) if report.id == id => (self.report, self.error) = (report, None),
            Err(error) if !error.is_missing() => self.error = Some(describe_error(&error)),
            Ok(_) | Err(_) => {
                self.report.running = false;
                self.error = Some("it no longer has the trial; has it restarted?".to_owned());
            }
        }
    }
}

impl Version {
    /// `requests` includes those of `more`.
    fn add_counts(&mut self, more: TrialCounts, requests: u64) {
        self.counts.hits += more.hits;
        self.counts.refused += more.refused;
        self.counts.redirected += more.redirected;
        self.hit_ratio = compute_share(self.counts.hits, requests);
    }
}

fn judge_outcome(outcome: &Outcome) -> Result<(), String> {
    if outcome.conflicts > 0 {
        let requests = format_count(outcome.conflicts, "request");
        Err(format!("do not apply this file: {requests} would have got a wrong response"))
    } else if outcome.requests == 0 {
        Err(format!("site {} had no request during the trial", outcome.site))
    } else {
        Ok(())
    }
}

fn format_outcome(outcome: &Outcome) -> String {
    let requests = format_count(outcome.requests, "request");
    let mut text =
        format!("{}: {requests} at {}", outcome.site, format_count(outcome.edges as u64, "edge"));
    if outcome.skipped > 0 {
        text += &format!("; {} more were skipped under load", outcome.skipped);
    }
    if outcome.requests == 0 {
        return text;
    }
    let mut table =
        Table::default().words("").numbers("hit ratio").numbers("refused").numbers("redirected");
    for (name, version) in [("current", &outcome.current), ("proposed", &outcome.proposed)] {
        let TrialCounts { refused, redirected, .. } = version.counts;
        let ratio = format_percent(version.hit_ratio);
        table.row([name.to_owned(), ratio, refused.to_string(), redirected.to_string()]);
    }
    text += &format!("\n\n{table}\nBoth began with an empty cache. ");
    if outcome.conflicts == 0 {
        return text + "No conflicts.";
    }
    let conflicts = format_count(outcome.conflicts, "conflict");
    let mut table = Table::default().words("url").words("requests differed in");
    for Conflict { url, inputs } in outcome.examples.iter().take(MAX_EXAMPLES) {
        table.row([escape_text(url), escape_text(&inputs.join(" "))]);
    }
    format!("{text}{conflicts}: different responses would share a cache key.\n\n{table}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::Client;
    use crate::scripted::{Reaction, Scripted, ok};

    async fn start_trial(listeners: &[&Scripted]) -> Result<Trial, CommandError> {
        let edges = listeners.iter().enumerate().map(|(index, listener)| Edge {
            name: format!("edge-{index}"),
            region: "fra".to_owned(),
            api: Client::of_edge(listener.url(), None).unwrap(),
        });
        let order = TrialRequest { id: "own".to_owned(), site: json!({}), seconds: 60 };
        Trial::start(edges.collect(), "shop", &order).await
    }

    fn answer_with(id: &str, requests: u64, hits: u64, conflicts: u64) -> Reaction {
        let proposed = TrialCounts { hits, ..TrialCounts::default() };
        let id = id.to_owned();
        ok(json!(TrialReport { id, requests, proposed, conflicts, ..TrialReport::default() }))
    }

    fn was_deleted(listener: &Scripted) -> bool {
        listener.requests().iter().any(|request| request.starts_with("DELETE /v1/trials/shop "))
    }

    #[tokio::test]
    async fn a_rejection_ends_only_the_own_trial() {
        let free = Scripted::start([answer_with("own", 0, 0, 0)]).await;
        let busy = Scripted::start([Reaction::Answer(409, "", json!({}))]).await;
        assert!(start_trial(&[&free, &busy]).await.is_err());
        assert_eq!((was_deleted(&free), was_deleted(&busy)), (true, false));
    }

    #[tokio::test]
    async fn keeps_the_conflicts_of_an_edge_that_loses_the_trial() {
        let steady = Scripted::start([answer_with("own", 30, 27, 0)]).await;
        let seen = answer_with("own", 10, 3, 2);
        let replaced = Scripted::start([seen.clone(), seen, answer_with("other", 0, 0, 0)]).await;
        let old = Scripted::start([Reaction::Answer(404, "", json!({}))]).await;
        let mut trial = start_trial(&[&steady, &replaced, &old]).await.unwrap();
        trial.poll().await;
        trial.stop().await;
        assert_eq!((was_deleted(&steady), was_deleted(&replaced)), (true, false));
        let outcome = trial.summarize("shop");
        assert_eq!((outcome.requests, outcome.proposed.hit_ratio), (40, 0.75));
        assert!(outcome.unreachable.iter().map(|one| &one.edge).eq(["edge-2", "edge-1"]));
        assert!(judge_outcome(&outcome).unwrap_err().contains("2 requests"));
    }
}
