//! Publishes a release under load: requests after the command get the new page, and clients with
//! the old page still get its assets. Then a large file changes, and returning browsers get a delta.

use std::collections::BTreeMap;
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_origin_release::list_dependencies;
use meridian_report::client::Client;
use meridian_support::error::CommandError;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::clients::ClientPool;
use crate::cluster::{ClusterOptions, DemoCluster};
use crate::report::{Bound, Report};
use crate::results::format_share;
use crate::wait::connect;

/// A site whose style sheets and modules import each other.
const SITE: [(&str, &str); 10] = [
    (
        "index.html",
        "<!doctype html><title>Shop</title><link rel=stylesheet href=css/app.css>\
         <script type=module src=js/main.js></script><img src=img/logo.svg alt=Shop>",
    ),
    ("about.html", "<!doctype html><title>About</title><link rel=stylesheet href=/css/app.css>"),
    (UNCHANGED_PAGE, "<!doctype html><title>Terms</title><p>Nothing is loaded here."),
    ("css/app.css", "@import \"base.css\";\nbody { background: url(../img/logo.svg) }\n"),
    (STYLE, "body { color: black }\n"),
    ("js/main.js", "import { view } from './lib/view.js';\nview(document.title);\n"),
    ("js/lib/view.js", "import { name } from './name.js';\nexport const view = (t) => name(t);\n"),
    ("js/lib/name.js", "import './view.js';\nexport const name = (text) => text.trim();\n"),
    ("img/logo.svg", "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 1 1\"/>\n"),
    ("robots.txt", "User-agent: *\n"),
];
/// The file that changes.
const STYLE: &str = "css/base.css";
/// A file that is large enough for a delta.
const THEME: &str = "css/theme.css";
/// A page that does not change.
const UNCHANGED_PAGE: &str = "terms.html";
/// The original paths whose content changes when `STYLE` does.
const CHANGED: [&str; 4] = ["/about.html", "/css/app.css", "/css/base.css", "/index.html"];

/// Clients per edge, each with one request at a time.
const CLIENTS: usize = 4;

/// The site and its cluster.
struct TestSite {
    cluster: DemoCluster,
    dir: TempDir,
    edges: Vec<Client>,
    /// How long to observe clients after each step.
    observe_time: Duration,
    /// The `--wait` argument of `publish` and `rollback`.
    wait: &'static str,
}

/// A finished publish or rollback, and the hash of the page that clients must not get after it.
struct Change {
    started: Instant,
    done: Instant,
    outdated: u64,
}

pub(crate) async fn run(report: &mut Report) -> Result<(), CommandError> {
    let site = TestSite::start(report).await?;
    report.begin_phase(
        "published",
        "A site is published, and clients keep requesting its home page.",
    );
    site.cluster.run_command(&["publish", &site.path(), "--verify"]).await?;
    let old_assets = site.fetch_assets().await?;
    let clients = site.start_clients();
    clients.run_for(site.observe_time / 4).await?;
    if report.broken {
        site.cluster.cut("edge", "control").await?; // no purge reaches an edge any more
    }

    let changed = site.publish_change(report).await?;
    clients.run_for(site.observe_time).await?;
    let missing = f64::from(site.count_missing(&old_assets).await);
    let total = format!("of {}", old_assets.len() * site.edges.len());
    let zero = Bound::Exactly(0.0);
    report.check_amount("changed: missing assets of the old page", missing, &total, zero);
    report.show("a file changes", "assets of the old page lost", format!("{missing} {total}"));

    let rolled_back = site.roll_back(report).await?;
    clients.run_for(site.observe_time).await?;
    let records = clients.stop().await;
    let steps = [
        ("changed: old pages in later requests", &changed, rolled_back.started),
        ("rolled back: withdrawn pages in later requests", &rolled_back, Instant::now()),
    ];
    let [after_change, after_rollback] = steps.map(|(claim, change, end)| {
        let during =
            records.iter().filter(|record| record.started >= change.done && record.started < end);
        let outdated =
            during.clone().filter(|record| record.result == Some(change.outdated)).count();
        let total = during.count();
        report.check_amount(claim, outdated as f64, &format!("of {total}"), zero);
        format_share(outdated, total)
    });
    report.show("a file changes", "old pages afterwards", &after_change);
    report.show("rollback", "withdrawn pages afterwards", after_rollback);
    report.set_answer(after_change, "requests got the old page after a new release was published");
    let errors = records.iter().filter(|record| record.result.is_none()).count() as f64;
    report.check_amount("whole demo: errors", errors, &format!("of {}", records.len()), zero);
    // After the clients have stopped: edges compress with a lower priority than they serve.
    if report.broken { Ok(()) } else { site.measure_delta(report).await }
}

impl TestSite {
    async fn start(report: &Report) -> Result<Self, CommandError> {
        let cluster =
            DemoCluster::start(&ClusterOptions::new(report.regions(&["fra", "iad", "nrt"], 2)))
                .await?;
        let dir = TempDir::with_prefix("meridian-site-")
            .map_err(|source| CommandError::System { action: "make a folder", source })?;
        for (name, text) in SITE {
            write_file(dir.path(), name, text)?;
        }
        write_file(dir.path(), THEME, &build_theme("black"))?;
        let edges = cluster.info.edges.iter().map(|edge| connect(&edge.url, None));
        let edges = edges.collect::<Result<_, _>>()?;
        let observe_time =
            Duration::from_secs(u64::from(report.seconds)) / if report.is_long() { 1 } else { 2 };
        let wait = if report.broken { "none" } else { "effective" };
        Ok(Self { cluster, dir, edges, observe_time, wait })
    }

    fn path(&self) -> String {
        self.dir.path().to_string_lossy().into_owned()
    }

    async fn hash_page(&self) -> Result<u64, CommandError> {
        // An edge that missed the purge would return the page before it.
        let origin = self.cluster.info.origins.first();
        let origin = origin.ok_or_else(|| CommandError::Failed("no origin".to_owned()))?;
        Ok(hash(&connect(&origin.url, None)?.get_bytes("/").await?))
    }

    /// Changes one file, publishes, and checks the purge.
    async fn publish_change(&self, report: &mut Report) -> Result<Change, CommandError> {
        for edge in &self.edges {
            edge.get_bytes(&format!("/{UNCHANGED_PAGE}")).await?;
        }
        let outdated = self.hash_page().await?;
        let text = format!("One line of {STYLE} changes, and the site is published again.");
        report.begin_phase("changed", &text);
        write_file(self.dir.path(), STYLE, "body { color: rebeccapurple }\n")?;
        let started = Instant::now();
        let output =
            self.cluster.run_command(&["publish", &self.path(), "--wait", self.wait]).await?;
        let done = Instant::now();
        let changed = output.get("changed").cloned().unwrap_or_default();
        report.show("a file changes", "files affected", changed.as_array().map_or(0, Vec::len));
        report
            .check("changed: purged exactly the files with new content", changed == json!(CHANGED));
        let mut fetched = 0;
        for edge in &self.edges {
            let status = edge.cache_status(&format!("/{UNCHANGED_PAGE}")).await?;
            fetched += u32::from(!status.contains("; hit"));
        }
        let claim = "changed: edges that lost an unchanged page";
        report.check_count(claim, f64::from(fetched), Bound::Exactly(0.0));
        Ok(Change { started, done, outdated })
    }

    async fn measure_delta(&self, report: &mut Report) -> Result<(), CommandError> {
        report.begin_phase("delta", &format!("One of 2,000 lines of {THEME} changes."));
        write_file(self.dir.path(), THEME, &build_theme("teal"))?;
        let output = self.cluster.run_command(&["publish", &self.path()]).await?;
        let size = |key| output.pointer(key).and_then(Value::as_f64);
        let sizes = size("/deltas/0/bytes").zip(size("/deltas/0/full_bytes"));
        let (delta, full) =
            sizes.ok_or_else(|| CommandError::Failed("no edge made a delta".to_owned()))?;
        report.show("a large file changes", "bytes sent as a delta", format_share(delta, full));
        let claim = "delta: bytes that a returning browser downloads";
        report.check_amount(
            claim,
            delta,
            &format!("of {full}"),
            Bound::AtMost((full / 10.0).floor()),
        );
        Ok(())
    }

    async fn roll_back(&self, report: &mut Report) -> Result<Change, CommandError> {
        let outdated = self.hash_page().await?;
        report.begin_phase("rolled back", "The previous release is restored.");
        let started = Instant::now();
        self.cluster.run_command(&["rollback", "previous", "--wait", self.wait]).await?;
        Ok(Change { started, done: Instant::now(), outdated })
    }

    /// Fetches the assets of the entry page recursively, by path.
    async fn fetch_assets(&self) -> Result<BTreeMap<String, Bytes>, CommandError> {
        let edge = self.edges.first().ok_or_else(|| CommandError::Failed("no edge".to_owned()))?;
        let mut assets = BTreeMap::new();
        let mut queue = vec!["/index.html".to_owned()];
        while let Some(path) = queue.pop() {
            if assets.contains_key(&path) {
                continue;
            }
            let bytes = edge.get_bytes(&path).await?;
            queue.extend(list_dependencies(&path, &String::from_utf8_lossy(&bytes)));
            assets.insert(path, bytes);
        }
        assets.remove("/index.html");
        Ok(assets)
    }

    /// The number of `assets` that are missing or different on some edge.
    async fn count_missing(&self, assets: &BTreeMap<String, Bytes>) -> u32 {
        let mut missing = 0;
        for edge in &self.edges {
            for (path, bytes) in assets {
                let is_same = edge.get_bytes(path).await.is_ok_and(|body| body == *bytes);
                missing += u32::from(!is_same);
            }
        }
        missing
    }

    /// Starts clients that request the entry page from every edge, and record its hash.
    fn start_clients(&self) -> ClientPool<u64> {
        let edges = self.edges.clone();
        ClientPool::start(CLIENTS * edges.len(), move |number| {
            let edge = edges.get(number % edges.len()).cloned();
            async move {
                let edge = edge.ok_or_else(|| CommandError::Failed("no edge".to_owned()))?;
                Ok(hash(&edge.get_bytes("/").await?))
            }
        })
    }
}

/// A style sheet of 60 kB, of which only the first line depends on `color`.
fn build_theme(color: &str) -> String {
    let rules = (1..2_000_u32)
        .map(|n| format!(".item-{n} {{ color: #{:06x} }}\n", n.wrapping_mul(0x9e37_79b1) >> 8));
    format!("body {{ color: {color} }}\n{}", rules.collect::<String>())
}

fn write_file(dir: &Path, name: &str, text: &str) -> Result<(), CommandError> {
    let file = dir.join(name);
    let result =
        file.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| fs::write(file, text));
    result.map_err(|source| CommandError::System { action: "write a site", source })
}

fn hash(bytes: &Bytes) -> u64 {
    let mut hasher = DefaultHasher::new();
    bytes.hash(&mut hasher);
    hasher.finish()
}
