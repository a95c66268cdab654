//! Purges, as seen by clients of the edges.

mod ap_replicas;
mod delivery;
mod parent_cursors;
mod selectors;

use std::time::{Duration, Instant};

use meridian_tests::client::{Client, get, metric};
use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use meridian_tests::origin::{Gate, ReceivedRequest, Script, ScriptedOrigin, ok, status};
use meridian_tests::process::Process;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};
use tokio::task::JoinSet;

/// An origin and two edges.
struct World {
    origin: ScriptedOrigin,
    cluster: Cluster,
    control: Control,
    /// One open connection to each edge.
    edges: Vec<Client>,
}

impl World {
    async fn start() -> Self {
        let origin = ScriptedOrigin::start().await;
        let cluster = Cluster::start(&[&origin.url(), "--regions", "fra,nrt", "--direct"]).await;
        let control = Control::for_cluster(&cluster);
        let mut edges = Vec::new();
        for edge in cluster.file().edges {
            edges.push(Client::http1(&edge.url).await.unwrap());
        }
        Self { origin, cluster, control, edges }
    }

    /// Stores every page at every edge.
    async fn warm(&mut self) {
        for edge in &mut self.edges {
            for (path, _) in PAGES {
                edge.get_path(path).await;
                let warm = edge.get_path(path).await;
                assert!(warm.is_hit(), "{path}: {warm:?}");
            }
        }
    }
}

/// Paths and their tags.
const PAGES: [(&str, &str); 4] =
    [("/a/one", "red blue"), ("/a/two", "blue"), ("/b/one", "red"), ("/b/two?x=1", "")];

/// A page with validation.
fn page(tags: &'static str) -> impl Fn(&ReceivedRequest) -> Script {
    move |asked| {
        let script = match asked.header("if-none-match") {
            Some("\"same\"") => status(304),
            _ => ok("the page"),
        };
        let script = script.header("cache-control", "max-age=600").header("etag", "\"same\"");
        if tags.is_empty() { script } else { script.header("surrogate-key", tags) }
    }
}

/// Purges, and the pages that they match.
fn orders(host: &str) -> Vec<(Value, Vec<&'static str>)> {
    let all = || PAGES.iter().map(|(path, _)| *path).collect::<Vec<_>>();
    vec![
        (json!({"url": "/a/one"}), vec!["/a/one"]),
        (json!({"url": format!("http://{host}/b/two?x=1")}), vec!["/b/two?x=1"]),
        (json!({"url": "/b/two"}), vec![]), // another query is another URL
        (json!({"prefix": "/a/"}), vec!["/a/one", "/a/two"]),
        (json!({"prefix": "/b/t"}), vec!["/b/two?x=1"]), // a prefix need not end at a slash
        (json!({"prefix": format!("{host}/b/")}), vec!["/b/one", "/b/two?x=1"]),
        (json!({"tag": "red"}), vec!["/a/one", "/b/one"]),
        (json!({"tag": "re"}), vec![]),
        (
            json!({"selectors": [{"tag": "blue"}, {"url": "/b/one"}]}),
            vec!["/a/one", "/a/two", "/b/one"],
        ),
        (json!({"host": host}), all()),
        (json!({"all": true}), all()),
    ]
}

#[tokio::test]
async fn purges_remove_exactly_their_pages_at_every_edge() {
    let mut world = World::start().await;
    for (path, tags) in PAGES {
        world.origin.script_fn(path, page(tags));
    }
    check_command_and_history(&mut world).await;
    check_tag_spelling(&mut world).await;
    check_matching_pages(&mut world).await;
    check_running_fetches(&world).await;
}

async fn check_matching_pages(world: &mut World) {
    let host = world.cluster.edge("fra").url.trim_start_matches("http://").to_owned();
    let mut slowest = Duration::ZERO;
    for soft in [false, true] {
        for (mut order, about) in orders(&host) {
            world.warm().await;
            let before = PAGES.map(|(path, _)| world.origin.count(path));
            order["soft"] = json!(soft);
            let receipt = world.control.purge(&order, "ack=none").await;
            let accepted = Instant::now();
            for edge in &mut world.edges {
                for path in &about {
                    let what = format!("{order} is seen for {path}");
                    let reply = eventually(what, WAIT_TIMEOUT, async || {
                        let reply = edge.get_path(path).await;
                        (!reply.is_hit()).then_some(reply)
                    })
                    .await;
                    assert_eq!((reply.status.as_u16(), reply.text()), (200, "the page"));
                    let asked = world.origin.requests(path);
                    let validated = asked.last().unwrap().header("if-none-match").is_some();
                    assert_eq!(validated, soft, "{order}, {path}: {reply:?}");
                }
            }
            slowest = slowest.max(accepted.elapsed());
            world.control.wait_until_applied(receipt["id"].as_str().unwrap(), WAIT_TIMEOUT).await;
            for edge in &mut world.edges {
                for (path, _) in PAGES {
                    let reply = edge.get_path(path).await;
                    assert!(reply.is_hit(), "{order} is about {path}: {reply:?}");
                }
            }
            for ((path, _), before) in PAGES.into_iter().zip(before) {
                let fetches = if about.contains(&path) { world.edges.len() } else { 0 };
                let after = world.origin.count(path) - before;
                assert_eq!(after, fetches, "{order}: fetches of {path}");
            }
        }
    }
    eprintln!("all that was purged was fetched again within {slowest:?} of the 202");
}

/// Progress of a fetch when the purge arrives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Point {
    /// The origin has received the request, but not answered.
    BeforeTheHead,
    /// Clients have the head and the beginning of the body.
    WithinTheBody,
}

/// The content changes and is purged while every edge fetches it. Requests after the purge never
/// get the old content, neither from the running fetch nor from the store.
async fn check_running_fetches(world: &World) {
    let host = world.cluster.edge("fra").url.trim_start_matches("http://").to_owned();
    for point in [Point::BeforeTheHead, Point::WithinTheBody] {
        for (at, kind) in ["url", "prefix", "tag", "host", "all"].into_iter().enumerate() {
            let path = format!("/{point:?}/{at}");
            let order = match kind {
                "url" => json!({"url": path}),
                "prefix" => json!({"prefix": path}),
                "tag" => json!({"tag": format!("race-{at}")}),
                "host" => json!({"host": host}),
                _ => json!({"all": true}),
            };
            race(world, point, &path, &format!("race-{at}"), &order).await;
        }
    }
}

async fn race(world: &World, point: Point, path: &str, tag: &str, order: &Value) {
    let edges: Vec<_> =
        world.cluster.file().edges.iter().map(|edge| format!("{}{path}", edge.url)).collect();
    let gate = Gate::closed();
    let tagged =
        |script: Script| script.header("cache-control", "max-age=600").header("surrogate-key", tag);
    world.origin.script(
        path,
        tagged(match point {
            Point::BeforeTheHead => ok("old bytes").wait_for(&gate),
            Point::WithinTheBody => ok("old ").then_wait_for(&gate, "bytes"),
        }),
    );
    let mut early = JoinSet::new();
    for url in &edges {
        let url = url.clone();
        early.spawn(async move { Client::get(&url).await });
    }
    eventually("every edge fetches", WAIT_TIMEOUT, async || {
        (world.origin.count(path) == edges.len()).then_some(())
    })
    .await;
    if point == Point::WithinTheBody {
        for url in &edges {
            // A follower has the head, so the leader has the tags.
            let mut follower = Client::http1(url).await.unwrap();
            assert_eq!(follower.send_streaming(get(path)).await.unwrap().status(), 200);
        }
    }

    world.origin.script(path, tagged(ok("new bytes")));
    world.control.purge_everywhere(order).await;

    let mut late = JoinSet::new();
    for url in edges.iter().cycle().take(2 * edges.len()) {
        let url = url.clone();
        late.spawn(async move { Client::get(&url).await });
    }
    // Before the head arrives only tags are unknown, so only for them may requests join the old
    // fetch.
    let waits = point == Point::BeforeTheHead && order.get("tag").is_some();
    if waits {
        for edge in world.cluster.file().edges {
            eventually("two more wait for the fetch", WAIT_TIMEOUT, async || {
                (metric(edge.admin(), "edge_requests_in_flight").await >= 3.0).then_some(())
            })
            .await;
        }
        gate.open();
    }
    for reply in late.join_all().await {
        assert_eq!(reply.text(), "new bytes", "{order}, {point:?}: {reply:?}");
    }
    gate.open();
    early.join_all().await; // they asked before the purge, so both versions are valid
    for url in &edges {
        let reply = Client::get(url).await;
        assert_eq!(reply.text(), "new bytes", "{order}, {point:?}: {reply:?}");
        assert!(reply.is_hit(), "{order}, {point:?}: {reply:?}");
    }
}

async fn check_command_and_history(world: &mut World) {
    world.warm().await;
    let dir = world.cluster.dir().to_str().unwrap().to_owned();
    let run =
        async |words: &[&str]| Process::run(&[words, &["--dir", dir.as_str()]].concat()).await;
    let purge = async |words: &[&str]| run(&[&["purge", "--timeout", "30s"], words].concat()).await;

    let purged = purge(&["--tag", "red", "--url", "/a/two", "--wait", "effective"]).await;
    assert_eq!(purged.status.code(), Some(0), "{purged:?}");
    for word in ["tag:red", "url:/a/two", "at 2 of 2 edges"] {
        assert!(purged.stdout.contains(word), "{word} is not in {}", purged.stdout);
    }
    assert!(!purged.stdout.contains("pending"), "{}", purged.stdout);
    for edge in &mut world.edges {
        for (path, again) in [("/a/one", true), ("/a/two", true), ("/b/one", true)] {
            assert_eq!(edge.get_path(path).await.is_hit(), !again, "{path}");
        }
        assert!(edge.get_path("/b/two?x=1").await.is_hit());
    }

    let soft = purge(&["--all", "--soft", "--wait", "quorum", "--json"]).await;
    assert_eq!(soft.status.code(), Some(0), "{soft:?}");
    let soft: Value = serde_json::from_str(&soft.stdout).unwrap();
    assert_eq!((&soft["missing"], &soft["replayed"]), (&json!([]), &json!(false)), "{soft}");

    let again = ["--all", "--soft", "--json", "--idempotency-key"];
    let key = soft["idempotency_key"].as_str().unwrap();
    let again = purge(&[&again, [key].as_slice()].concat()).await;
    let again: Value = serde_json::from_str(&again.stdout).unwrap();
    assert_eq!((&again["id"], &again["replayed"]), (&soft["id"], &json!(true)), "{again}");

    let history = run(&["purge", "history"]).await;
    let lines: Vec<_> = history.stdout.lines().collect();
    assert_eq!(lines.len(), 3, "{}", history.stdout);
    assert!(lines[1].contains("hard") && lines[1].contains("tag:red"), "{}", history.stdout);
    assert!(lines[2].contains("soft") && lines[2].ends_with("all"), "{}", history.stdout);

    let wrong = run(&["purge", "--tag", "two\nlines"]).await;
    assert_eq!(wrong.status.code(), Some(2), "{wrong:?}");
}

/// Tags are typed as the origin spells them.
async fn check_tag_spelling(world: &mut World) {
    // The soft purge of the step before may still be on its way.
    world.control.purge_everywhere(&json!({"tag": "none"})).await;
    let page = ok("the page").header("cache-control", "max-age=600");
    world.origin.script("/a", page.header_bytes("cache-tag", "sale,été, new arrivals".as_bytes()));
    let dir = world.cluster.dir().to_str().unwrap().to_owned();
    let run =
        async |words: &[&str]| Process::run(&[words, &["--dir", dir.as_str()]].concat()).await;
    for tag in ["sale", "été", "new arrivals"] {
        for typed in [true, false] {
            for edge in &mut world.edges {
                edge.get_path("/a").await;
                assert!(edge.get_path("/a").await.is_hit());
            }
            if typed {
                let purged =
                    run(&["purge", "--tag", tag, "--wait", "effective", "--timeout", "30s"]).await;
                assert_eq!(purged.status.code(), Some(0), "{purged:?}");
            } else {
                world.control.purge_everywhere(&json!({"tag": tag})).await;
            }
            for edge in &mut world.edges {
                assert!(!edge.get_path("/a").await.is_hit(), "{tag:?} names it, typed: {typed}");
            }
        }
    }
    let reported = run(&["explain", "/a", "--region", "fra"]).await;
    assert!(reported.stdout.contains("tags: sale été \"new arrivals\"\n"), "{}", reported.stdout);
    let history = run(&["purge", "history"]).await;
    for tag in ["tag:sale", "tag:été", "tag:new arrivals"] {
        assert_eq!(history.stdout.matches(tag).count(), 2, "{}", history.stdout);
    }
}
