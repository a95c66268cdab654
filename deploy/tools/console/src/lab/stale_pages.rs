//! *Cache busting*: a fix is deployed, and users see the old page until a purge or a new name.
//!
//! It runs on a private cluster, whose site is one page that this experiment writes.
//!
//! # Invariants
//! - The verdict counts stale pages after a purge was effective at all edges. Errors do not count.

use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

use http::Request;
use meridian_control_node::problem::{Code, Problem};
use meridian_control_node::sys;
use meridian_control_wire::purge::PurgeReceipt;
use meridian_lab::poll_until;
use meridian_lab::scenarios::{build_purge, list_missing};
use meridian_report::cluster::{Node, Role};
use serde_json::json;

use crate::lab::cluster::{LabCluster, NodeResponse, city};
use crate::lab::experiment::{Experiment, StepFuture, unknown_step};
use crate::lab::faults::Faults;
use crate::lab::record::{
    Cell, Outcome, Participant, ParticipantState, Record, Row, Step, format_duration,
};

/// The site's directory within the work directory.
const SITE: &str = "site";

/// Timeout of one request. Long enough for a purge, which waits for all edges.
const TIMEOUT: Duration = Duration::from_secs(10);

/// How long a purge is retried with the same idempotency key: on a busy machine, replicas and edges
/// may be slow.
const PURGE_TIMEOUT: Duration = Duration::from_secs(20);

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) const NOTES: [&str; 5] =
    ["After the fix", "After the purge", "With a new name", "Origin down", "Verdict"];

#[derive(Debug)]
pub(crate) struct StalePages {
    edges: Vec<Node>,
    origin: Node,
    faults: Faults,
    /// The version at the origin.
    newest: u64,
    /// The current file name of the page.
    name: String,
    is_down: bool,
    /// Stale pages that were served after an effective purge.
    stale_after_purge: usize,
}

/// The version that each region served.
struct Pages {
    /// One entry per edge; `None` if it returned an error.
    versions: Vec<Option<u64>>,
    misses: usize,
}

/// Writes the site, and returns the arguments for `up`.
pub(crate) fn prepare_cluster(workdir: &Path) -> io::Result<Vec<String>> {
    fs::create_dir(workdir.join(SITE))?;
    write_page(workdir, "page.txt", 1)?;
    Ok(vec![workdir.join(SITE).display().to_string()])
}

fn write_page(workdir: &Path, name: &str, version: u64) -> io::Result<()> {
    // The rename is atomic, as an edge may fetch the page at any time.
    let new = workdir.join("new");
    fs::write(&new, format!("v{version}\n"))?;
    fs::rename(new, workdir.join(SITE).join(name))
}

impl Pages {
    /// The number of regions that served an older version than `newest`.
    fn count_stale(&self, newest: u64) -> usize {
        self.versions.iter().flatten().filter(|version| **version != newest).count()
    }

    fn count_errors(&self) -> usize {
        self.versions.iter().filter(|version| version.is_none()).count()
    }

    /// Returns `stale` if a region served a stale page, else the error count if any, else success.
    fn to_cell(&self, newest: u64, success_text: &str, stale: Cell) -> Cell {
        match (self.count_stale(newest), self.count_errors()) {
            (0, 0) => Cell::success(success_text),
            (0, 1) => Cell::failure("1 error"),
            (0, errors) => Cell::failure(format!("{errors} errors")),
            _ => stale,
        }
    }
}

impl StalePages {
    pub(crate) async fn start(cluster: &LabCluster) -> Result<Self, Problem> {
        let origin = cluster.first_node(Role::Origin)?;
        let faults = Faults::save(cluster, &origin).await?;
        let edges = cluster.nodes_with_role(Role::Edge);
        let name = "page.txt".to_owned();
        Ok(Self { edges, origin, faults, newest: 1, name, is_down: false, stale_after_purge: 0 })
    }

    async fn deploy(&mut self, cluster: &LabCluster, record: &Record) -> Result<(), Problem> {
        self.fetch_pages(cluster).await; // caches the page again if it has expired meanwhile
        self.write_next_version(cluster)?;
        let pages = self.fetch_pages(cluster).await;
        let kind = if pages.count_stale(self.newest) > 0 { Outcome::Old } else { Outcome::Done };
        self.add_row(record, &pages, kind, format!("v{} is deployed", self.newest));
        let stale = Cell::warning("old page, up to 60 s");
        record.set_note("After the fix", pages.to_cell(self.newest, "new page", stale));
        Ok(())
    }

    async fn purge_page(&mut self, cluster: &LabCluster, record: &Record) -> Result<(), Problem> {
        let elapsed = self.purge(cluster, false).await?;
        let pages = self.fetch_pages(cluster).await;
        let stale = pages.count_stale(self.newest);
        self.stale_after_purge += stale;
        let kind = if stale > 0 { Outcome::Refused } else { Outcome::Done };
        self.add_row(record, &pages, kind, format!("purged in {}", format_duration(elapsed)));
        let text = format!("new page, {} misses", pages.misses);
        record.set_note(
            "After the purge",
            pages.to_cell(self.newest, &text, Cell::failure("an old page")),
        );
        let yes = "no old page after a purge";
        let no = "an old page after a purge";
        record.set_note("Verdict", Cell::verdict(self.stale_after_purge == 0, yes, no));
        Ok(())
    }

    async fn rename(&mut self, cluster: &LabCluster, record: &Record) -> Result<(), Problem> {
        self.name = format!("page-{}.txt", self.newest + 1);
        self.write_next_version(cluster)?;
        let pages = self.fetch_pages(cluster).await;
        self.add_row(record, &pages, Outcome::Done, format!("v{} has a new name", self.newest));
        let cell = pages.to_cell(self.newest, "new page, no purge", Cell::failure("an old page"));
        record.set_note("With a new name", cell);
        Ok(())
    }

    /// Makes the origin fail, and marks all cached copies stale with a soft purge.
    async fn fail_origin(&mut self, cluster: &LabCluster, record: &Record) -> Result<(), Problem> {
        self.faults.set(cluster, &[json!({ "status": 503 })]).await?;
        self.is_down = true;
        self.purge(cluster, true).await?;
        let pages = self.fetch_pages(cluster).await;
        let total = self.edges.len();
        let served = self.edges.len() - pages.count_errors();
        let kind = if served == total { Outcome::Old } else { Outcome::Refused };
        self.add_row(record, &pages, kind, "the origin fails".to_owned());
        let text = format!("{served} of {total} regions answer");
        let cell = Cell::verdict(served == total, "the stale page, no error", &text);
        record.set_note("Origin down", cell);
        Ok(())
    }

    fn write_next_version(&mut self, cluster: &LabCluster) -> Result<(), Problem> {
        let to_problem = |error: io::Error| {
            Problem::new(Code::Conflict, format!("the page cannot be written: {error}"))
        };
        let workdir =
            cluster.workdir().ok_or_else(|| to_problem(io::ErrorKind::NotFound.into()))?;
        write_page(&workdir, &self.name, self.newest + 1).map_err(to_problem)?;
        self.newest += 1;
        Ok(())
    }

    /// Purges the page. Returns the time until the purge was effective at all edges.
    async fn purge(&self, cluster: &LabCluster, soft: bool) -> Result<Duration, Problem> {
        let request = json!(build_purge(&format!("/{}", self.name), soft));
        let control = cluster.first_node(Role::Control)?;
        let key = format!("lab-{:016x}", sys::random_u64());
        let started = sys::now();
        let send = || {
            let head = Request::post("/v1/purges?ack=effective&timeout=5s")
                .header("idempotency-key", &key);
            cluster.call_api(&control, head, Some(&request), TIMEOUT)
        };
        let is_effective = |response: &NodeResponse| check_purge(response).is_ok();
        let response = poll_until(PURGE_TIMEOUT, RETRY_INTERVAL, send, is_effective).await;
        check_purge(&response).map_err(|reason| Problem::new(Code::Conflict, reason))?;
        Ok(sys::now().saturating_duration_since(started))
    }

    /// Requests the page in each region.
    async fn fetch_pages(&self, cluster: &LabCluster) -> Pages {
        self.poll_pages(cluster, |_| true).await
    }

    /// Requests the page in each region until its response `is_done`, for at most [`TIMEOUT`].
    async fn poll_pages(&self, cluster: &LabCluster, is_done: fn(&NodeResponse) -> bool) -> Pages {
        let mut pages = Pages { versions: Vec::new(), misses: 0 };
        for edge in &self.edges {
            let send = || {
                let head = Request::get(format!("/{}", self.name));
                cluster.send_as_client(edge, head, None, TIMEOUT)
            };
            let response = poll_until(TIMEOUT, RETRY_INTERVAL, send, is_done).await;
            let version = response.text.strip_prefix('v').and_then(|version| version.parse().ok());
            pages.versions.push(version.filter(|_| response.is_success()));
            pages.misses += usize::from(!response.cache_status.contains("; hit"));
        }
        pages
    }

    fn add_row(&self, record: &Record, pages: &Pages, kind: Outcome, title: String) {
        let head = |version: &Option<u64>| {
            let (value, note) = match version {
                None => ("error".to_owned(), "no page"),
                Some(new) if *new == self.newest => (format!("v{new}"), "the new page"),
                Some(stale) => (format!("v{stale}"), "an old copy"),
            };
            let stale = version.is_some_and(|version| version != self.newest);
            let note = note.to_owned();
            let refuses = version.is_none();
            ParticipantState { value, note, refuses, old: stale, split: false }
        };
        let stale = pages.count_stale(self.newest);
        let errors = pages.count_errors();
        let total = self.edges.len();
        let detail = if self.is_down {
            format!("{} of {total} regions show their copy", total - errors)
        } else if errors > 0 {
            format!("{errors} of {total} regions show an error")
        } else if stale > 0 {
            format!("{stale} of {total} regions show the old page")
        } else {
            format!("{} of {total} fetched from the origin", pages.misses)
        };
        let on = self.edges.first().map(|edge| edge.name.clone()).unwrap_or_default();
        let heads = pages.versions.iter().map(head).collect();
        record.add_row(Row { on, heads, ..Row::new(kind, title, detail) });
    }

    async fn restore(&mut self, cluster: &LabCluster) -> Result<(), Problem> {
        self.faults.restore(cluster).await?;
        self.is_down = false;
        Ok(())
    }
}

/// Whether the edge has stored this response, now or earlier, instead of falling back to a stale copy.
fn is_cached(response: &NodeResponse) -> bool {
    ["; stored", "; hit"].iter().any(|word| response.cache_status.contains(word))
}

/// Returns an error with the reason if a purge is not effective at all edges.
fn check_purge(response: &NodeResponse) -> Result<(), String> {
    let receipt = serde_json::from_value::<PurgeReceipt>(response.body.clone()).ok();
    let Some(PurgeReceipt { edges, .. }) = receipt.filter(|_| response.is_success()) else {
        return Err(format!("the purge is refused: {}", response.describe_error()));
    };
    let missing = list_missing(&edges);
    if missing.is_empty() {
        return Ok(());
    }
    Err(format!("the purge is not at {} yet: try again", missing.join(", ")))
}

impl Experiment for StalePages {
    fn participants(&self) -> Vec<Participant> {
        self.edges.iter().map(|node| Participant::new(&node.name, city(node))).collect()
    }

    fn steps(&self) -> Vec<Step> {
        let next = self.newest + 1;
        vec![
            Step::new("deploy", format!("Deploy a fix: v{next}"), !self.is_down),
            Step::new("purge", "Purge the page", !self.is_down)
                .with_command(format!("meridian purge --url /{} --wait effective", self.name)),
            Step::new("rename", format!("Deploy v{next} under a new name"), !self.is_down)
                .with_command("meridian publish FOLDER"),
            Step::new("down", "The origin fails, the copies are old", !self.is_down)
                .with_command(format!("meridian purge --url /{} --soft", self.name)),
            Step::new("heal", "The origin recovers", self.is_down),
        ]
    }

    fn show_initial_state<'a>(
        &'a mut self,
        cluster: &'a LabCluster,
        record: &'a Record,
    ) -> StepFuture<'a> {
        Box::pin(async move {
            let pages = self.fetch_pages(cluster).await;
            self.add_row(record, &pages, Outcome::Done, "v1 is cached".to_owned());
            Ok(())
        })
    }

    fn run_step<'a>(
        &'a mut self,
        cluster: &'a LabCluster,
        record: &'a Record,
        step: &'a str,
    ) -> StepFuture<'a> {
        Box::pin(async move {
            match step {
                "deploy" => self.deploy(cluster, record).await,
                "purge" => self.purge_page(cluster, record).await,
                "rename" => self.rename(cluster, record).await,
                "down" => self.fail_origin(cluster, record).await,
                "heal" => {
                    self.restore(cluster).await?;
                    // For `failure_ttl`, an edge serves its stale copy without asking the origin.
                    let pages = self.poll_pages(cluster, is_cached).await;
                    let title = format!("{} has recovered", self.origin.name);
                    self.add_row(record, &pages, Outcome::Done, title);
                    Ok(())
                }
                _ => Err(unknown_step(step)),
            }
        })
    }

    fn undo<'a>(&'a mut self, cluster: &'a LabCluster) -> StepFuture<'a> {
        Box::pin(self.restore(cluster))
    }
}

#[cfg(test)]
mod tests {
    use super::Pages;
    use crate::lab::record::Cell;

    #[test]
    fn errors_do_not_count_as_stale_pages() {
        let rows = [
            ([Some(2), Some(2)], Cell::success("new")),
            ([Some(2), Some(1)], Cell::warning("old")),
            ([None, Some(1)], Cell::warning("old")),
            ([None, Some(2)], Cell::failure("1 error")),
            ([None, None], Cell::failure("2 errors")),
        ];
        for (versions, expected) in rows {
            let pages = Pages { versions: versions.to_vec(), misses: 0 };
            assert_eq!(pages.to_cell(2, "new", Cell::warning("old")), expected, "{versions:?}");
        }
    }
}
