//! Publishes a release under load: requests after the command get the new page, and clients with
//! the old page still get its assets. Then a large file changes, and returning browsers get a delta.

use std::collections::BTreeMap;
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_origin_release::loaded;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::client::Client;
use crate::demo::stage::{Setup, Stage};
use crate::demo::story::{Bound, Story, milliseconds};
use crate::demo::visitors::Visitors;
use crate::demo::wait::connect;
use crate::error::CommandError;

/// A site whose style sheets and modules import each other.
const SITE: [(&str, &str); 10] = [
    (
        "index.html",
        "<!doctype html><title>Shop</title><link rel=stylesheet href=css/app.css>\
         <script type=module src=js/main.js></script><img src=img/logo.svg alt=Shop>",
    ),
    ("about.html", "<!doctype html><title>About</title><link rel=stylesheet href=/css/app.css>"),
    (PLAIN, "<!doctype html><title>Terms</title><p>Nothing is loaded here."),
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
const PLAIN: &str = "terms.html";
/// The original names whose content changes with it.
const CHANGED: [&str; 4] = ["/about.html", "/css/app.css", "/css/base.css", "/index.html"];

/// Clients per edge, each with one request at a time.
const CLIENTS: usize = 4;

/// The site and its cluster.
struct Shop {
    stage: Stage,
    folder: TempDir,
    edges: Vec<Client>,
    /// How long to observe clients after each step.
    watched: Duration,
    /// Which edges a change waits for.
    wait: &'static str,
}

/// A finished step, and the page that clients must not get after it.
struct Step {
    begun: Instant,
    done: Instant,
    outdated: u64,
}

/// Runs the demo.
pub(crate) async fn play(running: Option<&Stage>, story: &mut Story) -> Result<(), CommandError> {
    if running.is_some() {
        let text = "this demo would replace the site of a running cluster: omit --dir";
        return Err(CommandError::Usage(text.to_owned()));
    }
    let shop = Shop::open(story).await?;
    let files = SITE.len() + 1; // with THEME
    story.narrate(
        "published",
        &format!(
            "{files} files are published, while {CLIENTS} clients in each region send requests."
        ),
    )?;
    shop.stage.meridian(&["publish", &shop.site(), "--verify"]).await?;
    let yesterday = shop.assets().await?;
    let clients = shop.start_clients();
    clients.watch(shop.watched / 4).await?;
    if story.broken {
        shop.stage.cut("edge", "control").await?; // no purge reaches an edge any more
    }

    let changed = shop.change(story).await?;
    clients.watch(shop.watched).await?;
    let lost = f64::from(shop.lost(&yesterday).await);
    let of = format!("of {}", yesterday.len() * shop.edges.len());
    let none = Bound::Exactly(0.0);
    story.count("changed: missing assets of the old page", lost, &of, none);

    let rolled_back = shop.roll_back(story).await?;
    clients.watch(shop.watched).await?;
    let visits = clients.stop().await;
    let steps = [
        ("changed: old pages in later requests", &changed, rolled_back.begun),
        ("rolled back: withdrawn pages in later requests", &rolled_back, Instant::now()),
    ];
    for (claim, step, end) in steps {
        let during = visits.iter().filter(|visits| visits.begun >= step.done && visits.begun < end);
        let outdated = during.clone().filter(|visits| visits.result == Some(step.outdated)).count();
        story.count(claim, outdated as f64, &format!("of {}", during.count()), none);
    }
    let errors = visits.iter().filter(|visits| visits.result.is_none()).count() as f64;
    story.count("whole demo: errors", errors, &format!("of {}", visits.len()), none);
    // After the clients have stopped: edges compress with a lower priority than they serve.
    if story.broken { Ok(()) } else { shop.measure_delta(story).await }
}

impl Shop {
    async fn open(story: &Story) -> Result<Self, CommandError> {
        let stage = Stage::open(&Setup::new(story.regions(&["fra", "iad", "nrt"], 2))).await?;
        let folder = TempDir::with_prefix("meridian-site-")
            .map_err(|source| CommandError::System { what: "make a folder", source })?;
        for (name, text) in SITE {
            write(folder.path(), name, text)?;
        }
        write(folder.path(), THEME, &build_theme("black"))?;
        let edges = stage.cluster.edges.iter().map(|edge| connect(&edge.url, None));
        let edges = edges.collect::<Result<_, _>>()?;
        let watched =
            Duration::from_secs(u64::from(story.seconds)) / if story.is_long() { 1 } else { 2 };
        let wait = if story.broken { "none" } else { "effective" };
        Ok(Self { stage, folder, edges, watched, wait })
    }

    fn site(&self) -> String {
        self.folder.path().to_string_lossy().into_owned()
    }

    /// Hash of the entry page from an edge.
    async fn page(&self) -> Result<u64, CommandError> {
        let edge = self.edges.first().ok_or_else(|| CommandError::Failed("no edge".to_owned()))?;
        Ok(hash(&edge.bytes("/").await?))
    }

    /// Changes one file, publishes, and judges the purge.
    async fn change(&self, story: &mut Story) -> Result<Step, CommandError> {
        for edge in &self.edges {
            edge.bytes(&format!("/{PLAIN}")).await?;
        }
        let outdated = self.page().await?;
        let text = format!("One line of {STYLE} changes, and the site is published again.");
        story.narrate("changed", &text)?;
        write(self.folder.path(), STYLE, "body { color: rebeccapurple }\n")?;
        let begun = Instant::now();
        let output = self.stage.meridian(&["publish", &self.site(), "--wait", self.wait]).await?;
        let done = Instant::now();
        let changed = output.get("changed").cloned().unwrap_or_default();
        let took = milliseconds(done - begun);
        story.show(&format!("  done in {took:.0} ms; purged by one operation: {changed}"))?;
        let exact = f64::from(u8::from(changed == json!(CHANGED)));
        let claim = "changed: purged exactly the files with new content";
        story.count(claim, exact, "", Bound::Exactly(1.0));
        let mut fetched = 0;
        for edge in &self.edges {
            let status = edge.cache_status(&format!("/{PLAIN}")).await?;
            fetched += u32::from(!status.contains("; hit"));
        }
        let claim = "changed: edges that lost an unchanged page";
        story.count(claim, f64::from(fetched), "", Bound::Exactly(0.0));
        Ok(Step { begun, done, outdated })
    }

    async fn measure_delta(&self, story: &mut Story) -> Result<(), CommandError> {
        story.narrate(
            "delta",
            &format!("One of 2,000 lines of {THEME} changes. Browsers have the old version."),
        )?;
        write(self.folder.path(), THEME, &build_theme("teal"))?;
        let output = self.stage.meridian(&["publish", &self.site()]).await?;
        let size = |key| output.pointer(key).and_then(Value::as_f64);
        let sizes = size("/deltas/0/bytes").zip(size("/deltas/0/full_bytes"));
        let (delta, full) =
            sizes.ok_or_else(|| CommandError::Failed("no edge made a delta".to_owned()))?;
        let claim = "delta: bytes that a returning browser downloads";
        story.count(claim, delta, &format!("of {full}"), Bound::AtMost((full / 10.0).floor()));
        Ok(())
    }

    async fn roll_back(&self, story: &mut Story) -> Result<Step, CommandError> {
        let outdated = self.page().await?;
        story.narrate("rolled back", "The previous release is restored.")?;
        let begun = Instant::now();
        self.stage.meridian(&["rollback", "previous", "--wait", self.wait]).await?;
        Ok(Step { begun, done: Instant::now(), outdated })
    }

    /// The assets of the entry page, recursively, as a client has them.
    async fn assets(&self) -> Result<BTreeMap<String, Bytes>, CommandError> {
        let edge = self.edges.first().ok_or_else(|| CommandError::Failed("no edge".to_owned()))?;
        let (mut assets, mut wanted) = (BTreeMap::new(), vec!["/index.html".to_owned()]);
        while let Some(path) = wanted.pop() {
            if assets.contains_key(&path) {
                continue;
            }
            let bytes = edge.bytes(&path).await?;
            wanted.extend(loaded(&path, &String::from_utf8_lossy(&bytes)));
            assets.insert(path, bytes);
        }
        assets.remove("/index.html");
        Ok(assets)
    }

    /// The number of `assets` that are missing or different on some edge.
    async fn lost(&self, assets: &BTreeMap<String, Bytes>) -> u32 {
        let mut lost = 0;
        for edge in &self.edges {
            for (path, bytes) in assets {
                let is_same = edge.bytes(path).await.is_ok_and(|got| got == *bytes);
                lost += u32::from(!is_same);
            }
        }
        lost
    }

    /// Starts clients that request the entry page from every edge, and record its hash.
    fn start_clients(&self) -> Visitors<u64> {
        let edges = self.edges.clone();
        Visitors::start(CLIENTS * edges.len(), move |number| {
            let edge = edges.get(number % edges.len()).cloned();
            async move {
                let edge = edge.ok_or_else(|| CommandError::Failed("no edge".to_owned()))?;
                Ok(hash(&edge.bytes("/").await?))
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

fn write(folder: &Path, name: &str, text: &str) -> Result<(), CommandError> {
    let file = folder.join(name);
    let made =
        file.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| fs::write(file, text));
    made.map_err(|source| CommandError::System { what: "write a site", source })
}

fn hash(bytes: &Bytes) -> u64 {
    let mut hasher = DefaultHasher::new();
    bytes.hash(&mut hasher);
    hasher.finish()
}
