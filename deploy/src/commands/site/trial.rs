//! `meridian site try`: the edges evaluate a proposed site on live traffic, without applying it.

use std::path::Path;
use std::time::Duration;

use meridian_config::edge::Site;
use meridian_config::edge::site_json::without_defaults;
use meridian_config::site_rule::SetCookie;
use meridian_config::violation::KeyPath;
use meridian_control_wire::traffic::SET_COOKIE;
use meridian_control_wire::trial::{Conflict, TrialCounts, TrialReport, TrialRequest};
use meridian_report::edges::{Edge, Unreachable};
use meridian_report::sites::trial::{self, TrialError, TrialOutcome, poll_trial, sum_reports};
use meridian_report::traffic::wording::describe_inputs;
use meridian_support::discovery::Search;
use meridian_support::edges::{Deployment, find_deployment, warn_of_edges};
use meridian_support::error::CommandError;
use meridian_support::numbers::{format_count, format_percent};
use meridian_support::output::{Format, print_notice, write_result};
use meridian_support::purging::random_key;
use meridian_support::report_text::{escape_text, format_unstable};
use meridian_support::signals::Signals;
use meridian_support::table::Table;
use tokio::time::{Instant, sleep};

use crate::cli::site::SiteTryArgs;
use crate::commands::site::site_file::LoadedSite;

/// Pause between two polls.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Max conflicts in the text output.
const MAX_EXAMPLES: usize = 10;

/// The trial at all edges.
struct Trial {
    site: String,
    id: String,
    /// The edges at which it has started, in the order of `trials`.
    edges: Vec<Edge>,
    trials: Vec<EdgeTrial>,
    /// Edges at which the trial never started.
    absent: Vec<Unreachable>,
}

/// The trial at one edge.
struct EdgeTrial {
    /// The last report received, so that an edge that fails later does not hide its conflicts.
    report: TrialReport,
    /// Why the last call failed.
    error: Option<String>,
}

/// Edges accept no directory over the network. A trial contacts no origin, so any URL will do.
fn replace_directories(site: &mut Site) {
    let directories: Vec<_> = site.list_directories().map(Path::to_owned).collect();
    site.visit_origins(&KeyPath::root(""), |_, origin| {
        let index = directories.iter().position(|path| origin.as_directory() == Some(path));
        if let Some(Ok(url)) = index.map(|index| format!("unix:/directory-{index}").parse()) {
            *origin = url;
        }
    });
}

pub(super) async fn try_site(args: &SiteTryArgs, loaded: LoadedSite) -> Result<(), CommandError> {
    let duration = args.duration.get();
    if duration < Duration::from_secs(1) {
        return Err(CommandError::Usage("--for must be at least 1s".to_owned()));
    }
    let Deployment { edges, target } =
        find_deployment(&args.single, &args.target, Search::Here).await?;
    let mut site = target.and_then(|target| loaded.adapt_to_up(&target)).unwrap_or(loaded.site);
    if site.function.take().is_some() {
        print_notice("the site's function is left out: trials do not run functions");
    }
    replace_directories(&mut site);
    let mut signals = Signals::new(|| print_notice("SIGHUP ignored"))?;
    let request = TrialRequest {
        id: random_key(),
        site: without_defaults(&site),
        seconds: duration.as_secs(),
    };
    let mut trial = Trial::start(edges, args.name.as_str(), &request).await?;
    print_notice(&format!(
        "trying {} on live traffic at {} for {}; Ctrl-C ends it early",
        args.file.display(),
        format_count(trial.trials.len() as u64, "edge"),
        args.duration,
    ));
    tokio::select! {
        () = trial.wait_for_end(duration, args.requests.map_or(u64::MAX, u64::from)) => {}
        _ = signals.recv() => {}
    }
    trial.poll(true).await;
    let outcome = trial.summarize();
    warn_of_edges(&outcome.unreachable);
    write_result(&outcome, Format::from_flag(args.target.json), format_outcome)?;
    if site.rule.iter().any(|rule| rule.set_cookie == Some(SetCookie::Strip)) {
        print_notice(
            "warning: the requests of the trial had the cookies that the site sets now. If the file strips \
             more,\nvisitors reach other pages without them, so the real hit ratio may be lower or higher",
        );
    }
    outcome.check().map_err(CommandError::Failed)
}

impl Trial {
    /// Starts the trial. Skips edges that are down or run too old a version, but fails if an edge
    /// rejects the request.
    async fn start(
        edges: Vec<Edge>,
        site: &str,
        request: &TrialRequest,
    ) -> Result<Self, CommandError> {
        let responses = trial::start_trial(&edges, site, request).await;
        let id = request.id.clone();
        let mut trial = Self {
            site: site.to_owned(),
            id,
            edges: Vec::new(),
            trials: Vec::new(),
            absent: Vec::new(),
        };
        let mut is_rejected = false;
        for (edge, (name, response)) in edges.into_iter().zip(responses) {
            match response {
                Ok(report) => {
                    trial.edges.push(edge);
                    trial.trials.push(EdgeTrial { report, error: None });
                }
                Err(error) => {
                    is_rejected |= !error.is_retryable() && !error.is_not_found();
                    trial.absent.push(Unreachable { edge: name, error: error.to_string() });
                }
            }
        }
        if is_rejected || trial.trials.is_empty() {
            trial.poll(true).await;
            warn_of_edges(&trial.absent);
            return Err(CommandError::Failed("the trial did not start".to_owned()));
        }
        Ok(trial)
    }

    async fn wait_for_end(&mut self, duration: Duration, requests: u64) {
        let start = Instant::now();
        while start.elapsed() < duration
            && self.trials.iter().any(|trial| trial.report.running)
            && self.trials.iter().map(|trial| trial.report.requests).sum::<u64>() < requests
        {
            sleep(POLL_INTERVAL).await;
            self.poll(false).await;
        }
    }

    async fn poll(&mut self, stops: bool) {
        let responses = poll_trial(&self.edges, &self.site, &self.id, stops).await;
        for (trial, (_, response)) in self.trials.iter_mut().zip(responses) {
            trial.report.running &= !matches!(response, Err(TrialError::Gone));
            match response {
                Ok(report) => *trial = EdgeTrial { report, error: None },
                Err(error) => trial.error = Some(error.to_string()),
            }
        }
    }

    fn summarize(self) -> TrialOutcome {
        let mut unreachable = self.absent;
        let mut reports = Vec::new();
        for (edge, EdgeTrial { report, error }) in self.edges.into_iter().zip(self.trials) {
            unreachable.extend(error.map(|error| Unreachable { edge: edge.name, error }));
            reports.push(report);
        }
        sum_reports(self.site, reports, unreachable)
    }
}

fn format_outcome(outcome: &TrialOutcome) -> String {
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
        Table::default().text_col("").num_col("hit ratio").num_col("denied").num_col("redirected");
    for (name, version) in [("current", &outcome.current), ("proposed", &outcome.proposed)] {
        let TrialCounts { refused, redirected, .. } = version.counts;
        let ratio = format_percent(version.hit_ratio);
        table.add_row([name.to_owned(), ratio, refused.to_string(), redirected.to_string()]);
    }
    text += &format!(
        "\n\n{table}\nBoth are simulated, starting with an empty cache. Purges and POSTs remove nothing from it.\n\n"
    );
    if outcome.conflicts == 0 && !outcome.inputs.is_empty() {
        return text
            + "No conflicts. Some pages differ at every fetch, or repeat their query in a link.\n\
               For those, the file ignores only analytics cookies and parameters.";
    }
    if outcome.conflicts == 0 {
        return text + "No conflicts: each request would have received the same response.";
    }
    let stripped = outcome.inputs.iter().filter(|input| input.starts_with(SET_COOKIE));
    let stripped = Vec::from_iter(stripped.map(String::as_str)).join(" ");
    if !stripped.is_empty() {
        let cookies = escape_text(&describe_inputs(&stripped));
        text += &format!(
            "The file strips {cookies}. Forms and logins fail without a session or CSRF token.\n\n"
        );
    }
    if let Some(Conflict { url, difference: Some(difference), .. }) = outcome.examples.first() {
        return format!(
            "{text}{}\n\n{}",
            format_unstable(url, difference),
            format_condition(outcome)
        );
    }
    let conflicts = format_count(outcome.conflicts, "conflict");
    let mut table = Table::default().text_col("url").text_col("requests differed in").text_col("");
    for Conflict { url, inputs, difference } in outcome.examples.iter().take(MAX_EXAMPLES) {
        let inputs =
            if inputs.is_empty() { "-".to_owned() } else { describe_inputs(&inputs.join(" ")) };
        let note = if difference.is_some() { "undecided: differs at every fetch" } else { "" };
        table.add_row([escape_text(url), escape_text(&inputs), note.to_owned()]);
    }
    let loss = if stripped.is_empty() { "" } else { "clients would lose a cookie, or " };
    let step = if stripped.is_empty() {
        "To see a difference, send both requests to the origin and compare the responses.\n\
         They may also differ in a header that Vary omits. For translated pages, add a rule with\n\
         key_headers = [\"Accept-Language\"]. If a URL has several formats, such as HTML and JSON,\n\
         also list \"Accept\" there.\n\
         Keep what changes a page in the cache key, or give its path a rule with bypass = true."
    } else {
        "Exclude these paths from the rule with set_cookie = \"strip\"."
    };
    format!(
        "{text}{conflicts}: {loss}different responses would share a cache key.\n\n{table}\n{step}"
    )
}

/// What the user must know about the application, since the trial cannot show it.
fn format_condition(outcome: &TrialOutcome) -> String {
    if outcome.inputs.is_empty() {
        return "The file is safe if these pages are otherwise the same for all clients."
            .to_owned();
    }
    let inputs = Vec::from_iter(outcome.inputs.iter().map(String::as_str)).join(" ");
    let inputs = escape_text(&describe_inputs(&inputs));
    format!("The file is safe if your application does not use {inputs} to build these pages.")
}

#[cfg(test)]
mod tests {
    use meridian_report::client::Client;
    use serde_json::json;

    use super::*;
    use crate::scripted::{Reaction, Scripted, ok};

    async fn start_trial(listeners: &[&Scripted]) -> Result<Trial, CommandError> {
        let edges = listeners.iter().enumerate().map(|(index, listener)| Edge {
            name: format!("edge-{index}"),
            region: "fra".to_owned(),
            api: Client::for_edge(listener.url(), None).unwrap(),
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
        trial.poll(false).await;
        trial.poll(true).await;
        assert_eq!((was_deleted(&steady), was_deleted(&replaced)), (true, false));
        let outcome = trial.summarize();
        assert_eq!((outcome.requests, outcome.proposed.hit_ratio), (40, 0.75));
        assert!(outcome.unreachable.iter().map(|one| &one.edge).eq(["edge-2", "edge-1"]));
        assert!(outcome.check().unwrap_err().contains("2 requests"));
    }
}
