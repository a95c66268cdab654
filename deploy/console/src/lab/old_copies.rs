//! *Old copies*: a fix is deployed, and users still see the old page. A purge, or a new name, ends that.
//!
//! It takes place on a cluster of its own, whose site is one page that this experiment writes: the site of the console
//! stays as it is.
//!
//! # Invariants
//! - The verdict is about pages that edges gave after a purge was effective at all of them. An error is no old page.

use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

use http::Method;
use meridian_control_node::problem::{Code, Problem};
use meridian_control_node::sys;
use meridian_control_wire::purge::{PurgeOrder, PurgeReceipt};
use meridian_control_wire::selector::Selector;
use serde_json::json;
use tokio::time::sleep;

use crate::cluster::{Node, Role};
use crate::lab::experiment::{Doing, Experiment, no_step};
use crate::lab::faults::Faults;
use crate::lab::record::{Cell, Head, Kind, Line, Record, Row, Step, words};
use crate::lab::stage::{Stage, city, request};

/// The folder of the site.
const SITE: &str = "site";

/// Time limit of an answer; a purge waits for all edges.
const PATIENCE: Duration = Duration::from_secs(10);

/// How long a purge is repeated with its key: on a busy machine replicas and edges may be late.
const PURGE_TIMEOUT: Duration = Duration::from_secs(20);

/// Pause before it is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Rows of the notes.
pub(crate) const NOTES: [&str; 5] =
    ["After the fix", "After the purge", "With a new name", "Origin down", "Verdict"];

/// See the module.
#[derive(Debug)]
pub(crate) struct OldCopies {
    edges: Vec<Node>,
    origin: Node,
    faults: Faults,
    /// The version at the origin.
    newest: u64,
    /// The name of the page now.
    name: String,
    is_down: bool,
    /// Old pages after a purge was effective.
    old: usize,
}

/// What the regions answered.
struct Found {
    /// `None`: an error.
    versions: Vec<Option<u64>>,
    misses: usize,
}

/// Writes the site of the cluster, and gives the argument for `up`.
pub(crate) fn site(home: &Path) -> io::Result<Vec<String>> {
    fs::create_dir(home.join(SITE))?;
    write(home, "page.txt", 1)?;
    Ok(vec![home.join(SITE).display().to_string()])
}

fn write(home: &Path, name: &str, version: u64) -> io::Result<()> {
    // Complete under its name at once: an edge may ask at any time.
    let new = home.join("new");
    fs::write(&new, format!("v{version}\n"))?;
    fs::rename(new, home.join(SITE).join(name))
}

impl Found {
    /// Regions that show an older page than `newest`.
    fn old(&self, newest: u64) -> usize {
        self.versions.iter().flatten().filter(|version| **version != newest).count()
    }

    fn errors(&self) -> usize {
        self.versions.iter().filter(|version| version.is_none()).count()
    }

    /// How it went, in a cell: errors say nothing about old pages.
    fn cell(&self, newest: u64, yes: &str, old: Cell) -> Cell {
        match (self.old(newest), self.errors()) {
            (0, 0) => Cell::done(yes),
            (0, 1) => Cell::refused("1 error"),
            (0, errors) => Cell::refused(format!("{errors} errors")),
            _ => old,
        }
    }
}

impl OldCopies {
    pub(crate) async fn begin(stage: &Stage) -> Result<Self, Problem> {
        let origin = stage.first(Role::Origin)?;
        let faults = Faults::of(stage, &origin).await?;
        let (edges, name) = (stage.of(Role::Edge), "page.txt".to_owned());
        Ok(Self { edges, origin, faults, newest: 1, name, is_down: false, old: 0 })
    }

    async fn deploy(&mut self, stage: &Stage, record: &Record) -> Result<(), Problem> {
        self.look(stage).await; // copies that had ended while people talked are there again
        self.write(stage, &self.name.clone())?;
        let found = self.look(stage).await;
        let kind = if found.old(self.newest) > 0 { Kind::Old } else { Kind::Done };
        self.add(record, &found, kind, format!("v{} is deployed", self.newest));
        let old = Cell::old("old page, up to 60 s");
        record.note("After the fix", found.cell(self.newest, "new page", old));
        Ok(())
    }

    async fn purge_page(&mut self, stage: &Stage, record: &Record) -> Result<(), Problem> {
        let took = self.purge(stage, false).await?;
        let found = self.look(stage).await;
        let old = found.old(self.newest);
        self.old += old;
        let kind = if old > 0 { Kind::Refused } else { Kind::Done };
        self.add(record, &found, kind, format!("purged in {}", words(took)));
        let text = format!("new page, {} misses", found.misses);
        record
            .note("After the purge", found.cell(self.newest, &text, Cell::refused("an old page")));
        let (yes, no) = ("no old page after a purge", "an old page after a purge");
        record.note("Verdict", Cell::verdict(self.old == 0, yes, no));
        Ok(())
    }

    async fn rename(&mut self, stage: &Stage, record: &Record) -> Result<(), Problem> {
        self.name = format!("page-{}.txt", self.newest + 1);
        self.write(stage, &self.name.clone())?;
        let found = self.look(stage).await;
        self.add(record, &found, Kind::Done, format!("v{} has a new name", self.newest));
        let cell = found.cell(self.newest, "new page, no purge", Cell::refused("an old page"));
        record.note("With a new name", cell);
        Ok(())
    }

    /// The origin fails while all copies are old.
    async fn fail(&mut self, stage: &Stage, record: &Record) -> Result<(), Problem> {
        self.faults.set(stage, &[json!({ "status": 503 })]).await?;
        self.is_down = true;
        self.purge(stage, true).await?;
        let found = self.look(stage).await;
        let (all, served) = (self.edges.len(), self.edges.len() - found.errors());
        let kind = if served == all { Kind::Old } else { Kind::Refused };
        self.add(record, &found, kind, "the origin fails".to_owned());
        let text = format!("{served} of {all} regions answer");
        let cell = Cell::verdict(served == all, "the stale page, no error", &text);
        record.note("Origin down", cell);
        Ok(())
    }

    /// Writes the next version under `name`.
    fn write(&mut self, stage: &Stage, name: &str) -> Result<(), Problem> {
        let failed = |error: io::Error| {
            Problem::new(Code::Conflict, format!("the page cannot be written: {error}"))
        };
        let home = stage.home().ok_or_else(|| failed(io::ErrorKind::NotFound.into()))?;
        write(&home, name, self.newest + 1).map_err(failed)?;
        self.newest += 1;
        Ok(())
    }

    /// Returns how long it took until it was effective at all edges.
    async fn purge(&self, stage: &Stage, soft: bool) -> Result<Duration, Problem> {
        let order = PurgeOrder::new(vec![Selector::Url(format!("/{}", self.name))], soft);
        let order = serde_json::to_value(order).unwrap_or_default();
        let control = stage.first(Role::Control)?;
        let (key, began) = (format!("lab-{:016x}", sys::random_u64()), sys::now());
        let (target, headers) =
            ("/v1/purges?ack=effective&timeout=5s", [("idempotency-key", &*key)]);
        loop {
            let request = request(Method::POST, target, &headers, Some(&order))?;
            let told = stage.ask(&control, request, PATIENCE).await;
            let took = sys::now().saturating_duration_since(began);
            let why = match serde_json::from_value::<PurgeReceipt>(told.body.clone()) {
                Ok(PurgeReceipt { edges, .. }) if told.is_done() => {
                    let late: Vec<String> = edges
                        .pending
                        .iter()
                        .chain(&edges.lapsed)
                        .map(ToString::to_string)
                        .collect();
                    if late.is_empty() {
                        return Ok(took);
                    }
                    format!("the purge is not at {} yet: try again", late.join(", "))
                }
                _ => format!("the purge is refused: {}", told.refusal()),
            };
            if took > PURGE_TIMEOUT {
                return Err(Problem::new(Code::Conflict, why));
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Opens the page in each region.
    async fn look(&self, stage: &Stage) -> Found {
        let mut found = Found { versions: Vec::new(), misses: 0 };
        for edge in &self.edges {
            let told = match request(Method::GET, &format!("/{}", self.name), &[], None) {
                Ok(request) => stage.visit(edge, request, PATIENCE).await,
                Err(_) => continue,
            };
            let version = told.text.strip_prefix('v').and_then(|version| version.parse().ok());
            found.versions.push(version.filter(|_| told.is_done()));
            found.misses += usize::from(!told.cache_status.contains("; hit"));
        }
        found
    }

    fn add(&self, record: &Record, found: &Found, kind: Kind, say: String) {
        let head = |version: &Option<u64>| {
            let (value, note) = match version {
                None => ("error".to_owned(), "no page"),
                Some(new) if *new == self.newest => (format!("v{new}"), "the new page"),
                Some(old) => (format!("v{old}"), "an old copy"),
            };
            let old = version.is_some_and(|version| version != self.newest);
            let (note, refuses) = (note.to_owned(), version.is_none());
            Head { value, note, refuses, old, split: false }
        };
        let (old, errors, all) = (found.old(self.newest), found.errors(), self.edges.len());
        let more = if self.is_down {
            format!("{} of {all} regions show their copy", all - errors)
        } else if errors > 0 {
            format!("{errors} of {all} regions show an error")
        } else if old > 0 {
            format!("{old} of {all} regions show the old page")
        } else {
            format!("{} of {all} fetched from the origin", found.misses)
        };
        let on = self.edges.first().map(|edge| edge.name.clone()).unwrap_or_default();
        let heads = found.versions.iter().map(head).collect();
        record.add(Row { on, kind, say, more, heads, ..Row::default() });
    }

    async fn restore(&mut self, stage: &Stage) -> Result<(), Problem> {
        self.faults.restore(stage).await?;
        self.is_down = false;
        Ok(())
    }
}

impl Experiment for OldCopies {
    fn lines(&self) -> Vec<Line> {
        self.edges.iter().map(|node| Line::new(&node.name, city(node))).collect()
    }

    fn steps(&self) -> Vec<Step> {
        let next = self.newest + 1;
        vec![
            Step::new("deploy", format!("Deploy a fix: v{next}"), !self.is_down),
            Step::new("purge", "Purge the page", !self.is_down)
                .like(format!("meridian purge --url /{} --wait effective", self.name)),
            Step::new("rename", format!("Deploy v{next} under a new name"), !self.is_down)
                .like("meridian publish FOLDER"),
            Step::new("down", "The origin fails, the copies are old", !self.is_down)
                .like(format!("meridian purge --url /{} --soft", self.name)),
            Step::new("heal", "The origin recovers", self.is_down),
        ]
    }

    fn introduce<'a>(&'a mut self, stage: &'a Stage, record: &'a Record) -> Doing<'a> {
        Box::pin(async move {
            let found = self.look(stage).await;
            self.add(record, &found, Kind::Done, "v1 is cached".to_owned());
            Ok(())
        })
    }

    fn act<'a>(&'a mut self, stage: &'a Stage, record: &'a Record, step: &'a str) -> Doing<'a> {
        Box::pin(async move {
            match step {
                "deploy" => self.deploy(stage, record).await,
                "purge" => self.purge_page(stage, record).await,
                "rename" => self.rename(stage, record).await,
                "down" => self.fail(stage, record).await,
                "heal" => {
                    self.restore(stage).await?;
                    let found = self.look(stage).await;
                    let say = format!("{} has recovered", self.origin.name);
                    self.add(record, &found, Kind::Done, say);
                    Ok(())
                }
                _ => Err(no_step(step)),
            }
        })
    }

    fn heal<'a>(&'a mut self, stage: &'a Stage) -> Doing<'a> {
        Box::pin(self.restore(stage))
    }
}

#[cfg(test)]
mod tests {
    use super::Found;
    use crate::lab::record::Cell;

    #[test]
    fn errors_are_no_old_pages() {
        let rows = [
            ([Some(2), Some(2)], Cell::done("new")),
            ([Some(2), Some(1)], Cell::old("old")),
            ([None, Some(1)], Cell::old("old")),
            ([None, Some(2)], Cell::refused("1 error")),
            ([None, None], Cell::refused("2 errors")),
        ];
        for (versions, want) in rows {
            let found = Found { versions: versions.to_vec(), misses: 0 };
            assert_eq!(found.cell(2, "new", Cell::old("old")), want, "{versions:?}");
        }
    }
}
