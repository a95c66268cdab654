//! The edges of a region as one cache, in a complete cluster.

mod handover;

use bytes::Bytes;
use http::Method;
use http_body_util::BodyExt;
use meridian_config::edge::Upstream;
use meridian_control_wire::peers::rendezvous_score;
use meridian_tests::client::{Client, Reply, get, metric};
use meridian_tests::cluster::{Cluster, Node};
use meridian_tests::control::Control;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ReceivedRequest, Script, ScriptedOrigin, ok, status};
use meridian_tests::process::{Process, freeze};
use meridian_tests::traffic::check_causes;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};
use tokio::task::JoinSet;

const SECRET: &str = "a-secret-of-all-the-nodes";

/// Three edges in one region.
struct Region {
    origin: ScriptedOrigin,
    cluster: Cluster,
    edges: Vec<Node>,
}

impl Region {
    async fn start() -> Self {
        let origin = ScriptedOrigin::start().await;
        let url = origin.url();
        Self::start_site(origin, &url).await
    }

    /// `site` is the URL of `origin`, or a site file that names it.
    async fn start_site(origin: ScriptedOrigin, site: &str) -> Self {
        origin.script_default(public("page"));
        let cluster = Cluster::start(&[site, "--edges", "3", "--console", "off"]).await;
        let edges = cluster.file().edges;
        for edge in &edges {
            eventually(format!("{} knows its region", edge.name), WAIT_TIMEOUT, async || {
                (metric(edge.admin(), "edge_peers").await > 2.5).then_some(())
            })
            .await;
        }
        Self { origin, cluster, edges }
    }

    /// The owner of `target`, and then the other edges in the order in which they would take over.
    fn rank(&self, target: &str) -> [&Node; 3] {
        let mut edges: Vec<_> = self.edges.iter().collect();
        edges.sort_by_key(|edge| std::cmp::Reverse(rendezvous_score(&edge.name, target)));
        edges.try_into().unwrap()
    }

    /// Paths in `folder` that `owner` owns.
    fn list_paths(&self, folder: &str, owner: &Node) -> impl Iterator<Item = String> {
        (0..)
            .map(move |n| format!("/{folder}/{n}"))
            .filter(|path| self.rank(path)[0].name == owner.name)
    }

    /// The requests, the hits and the misses that all edges have counted.
    async fn count_requests(&self) -> [u64; 3] {
        let [mut requests, mut hits, mut misses] = [0; 3];
        for edge in &self.edges {
            let outcomes = &read_requests(edge).await["by_outcome"];
            requests += outcomes.as_object().unwrap().values().flat_map(Value::as_u64).sum::<u64>();
            hits += outcomes["hit"].as_u64().unwrap();
            misses += check_causes(edge.admin()).await;
        }
        [requests, hits, misses]
    }
}

async fn read_requests(edge: &Node) -> Value {
    Client::get(&format!("{}/v1/status", edge.admin())).await.json()["requests"].clone()
}

fn public(body: &str) -> Script {
    ok(body.to_owned()).header("cache-control", "max-age=600")
}

pub(crate) async fn post(edge: &Node, path: &str) -> Reply {
    Client::request(Method::POST, &format!("{}{path}", edge.url), &[], Bytes::new()).await
}

pub(crate) async fn make_hot_copy(edge: &Node, path: &str) {
    for _ in 0..12 {
        edge.get(path).await;
    }
    assert!(is_local_hit(edge, &edge.get(path).await));
}

fn is_local_hit(edge: &Node, reply: &Reply) -> bool {
    reply.cache_statuses().contains(&format!("{}; hit", edge.name))
}

#[tokio::test]
async fn three_edges_act_as_one_cache_until_an_owner_dies() {
    let region = Region::start().await;
    check_origin_requests_and_counters(&region).await;
    check_crowd(&region).await;
    check_invalidation_at_owners(&region).await;
    check_errors_after_dead_owner(&region).await;
}

/// A URL costs one origin request, and a request counts once.
async fn check_origin_requests_and_counters(region: &Region) {
    let before = region.count_requests().await;
    for number in 0..10 {
        let path = format!("/{number}");
        for edge in &region.edges {
            let reply = edge.get(&path).await;
            assert_eq!(reply.text(), "page");
            let internal = reply.headers.keys().find(|name| name.as_str().starts_with("meridian-"));
            assert_eq!(internal, None);
        }
        let requests = region.origin.requests(&path);
        assert_eq!(requests.len(), 1, "{path}");
        assert_eq!(requests[0].header("x-forwarded-for"), Some("127.0.0.1"), "an owner is no hop");
    }
    assert_eq!(region.count_requests().await, [before[0] + 30, before[1] + 20, before[2] + 10]);

    // Only the owner knows why it missed.
    let [owner, other, _] = region.rank("/0");
    Control::for_cluster(&region.cluster).purge_everywhere(&json!({"url": "/0"})).await;
    other.get("/0").await;
    assert_eq!(read_requests(other).await["by_cause"]["purged"], 1);
    assert_eq!(read_requests(owner).await["by_cause"].get("purged"), None);

    let dir = region.cluster.dir().to_str().unwrap();
    let ended = Process::run(&["explain", "/0", "--dir", dir]).await;
    assert_eq!(ended.stdout.matches(&format!("owner   {}", owner.name)).count(), 3, "{ended:?}");
}

/// An edge copies every tenth hit of an owner, so this must be the first step.
async fn check_copy_of_popular_url(region: &Region) {
    let [owner, other, _] = region.rank("/hot");
    owner.get("/hot").await;
    let mut from_owner = 0;
    while !is_local_hit(other, &other.get("/hot").await) {
        from_owner += 1;
        assert!(from_owner <= 10, "no copy is kept");
    }
    assert_eq!(from_owner, 10);
}

/// A crowd at all edges costs one fetch.
async fn check_crowd(region: &Region) {
    let gate = Gate::closed();
    region.origin.script("/cold", public("cold").wait_for(&gate));
    let mut clients = JoinSet::new();
    for edge in region.edges.iter().cycle().take(15) {
        let url = format!("{}/cold", edge.url);
        clients.spawn(async move { Client::get(&url).await });
    }
    eventually("the clients and both other edges wait", WAIT_TIMEOUT, async || {
        let mut waiting = 0.0;
        for edge in &region.edges {
            waiting += metric(edge.admin(), "edge_requests_in_flight").await;
        }
        (waiting > 16.5).then_some(())
    })
    .await;
    gate.open();
    assert!(clients.join_all().await.iter().all(|reply| reply.text() == "cold"));
    assert_eq!(region.origin.count("/cold"), 1);
}

async fn check_invalidation_at_owners(region: &Region) {
    let edge = &region.edges[0];
    let [own, moved, grouped] = [1, 2, 2].map(|index| &region.edges[index]);
    let page = region.list_paths("unsafe", own).next().unwrap();
    let target = region.list_paths("unsafe", moved).next().unwrap();
    let member = region.list_paths("unsafe", grouped).nth(1).unwrap();
    let publish = |version: &'static str, after_post: Script| {
        region.origin.script(&target, public(version));
        region.origin.script(&member, public(version).header("cache-groups", "\"news\""));
        region.origin.script_fn(&page, move |seen: &ReceivedRequest| {
            if seen.method == Method::POST { after_post.clone() } else { public(version) }
        });
    };
    let read = async |path: &str| edge.get(path).await.text().to_owned();
    publish("1", status(500));
    assert_eq!([read(&page).await, read(&target).await, read(&member).await], ["1"; 3]);
    publish("2", status(303).header("location", &target));
    assert_eq!(post(edge, &page).await.status, 303);
    assert_eq!([read(&page).await, read(&target).await], ["2"; 2]);
    assert_eq!(grouped.get(&member).await.text(), "1");
    publish("3", status(204).header("cache-group-invalidation", "\"news\""));
    post(edge, &page).await;
    assert_eq!([read(&page).await, read(&member).await], ["3"; 2]);

    // Without the secret, the same message does nothing.
    eventually("the owner has the page again", WAIT_TIMEOUT, async || {
        (own.get(&page).await.text() == "3").then_some(())
    })
    .await;
    let explained = Client::get(&format!("{}/v1/explain?url={}{page}", own.admin(), own.url)).await;
    let key = explained.json()["key"].as_str().unwrap().to_owned();
    let forged = [
        ("meridian-peer", "invalidate"),
        ("meridian-secret", "not-the-secret-of-the-nodes"),
        ("meridian-site", key.split(' ').next().unwrap()),
        ("meridian-key", &key),
        ("max-forwards", "0"),
    ];
    Client::request(Method::OPTIONS, &own.url, &forged, Bytes::new()).await;
    assert!(is_local_hit(own, &own.get(&page).await));

    // An owner that does not confirm gets no fetch, and applies the invalidation when it thaws.
    publish("4", status(204));
    let frozen = freeze(own.pid.unwrap());
    let failed = "edge_peer_fetches_total{result=\"failed\"}";
    let failures = metric(edge.admin(), failed).await;
    post(edge, &page).await;
    assert_eq!(read(&page).await, "4");
    assert!(metric(edge.admin(), failed).await < failures + 0.5, "it has waited for the owner");
    drop(frozen);
    eventually("the owner has the new page", WAIT_TIMEOUT, async || {
        (own.get(&page).await.text() == "4").then_some(())
    })
    .await;
}

/// A dead owner uses up no retry, and does not hide the open breaker of the origin. Each check has
/// its own edge, which still takes the owner for alive.
async fn check_errors_after_dead_owner(region: &Region) {
    let [retrying, breaking, owner] = [0, 1, 2].map(|index| &region.edges[index]);
    let find_own = |edge| region.list_paths("dead", edge).next().unwrap();
    let find_inherited = |edge: &Node| {
        region
            .list_paths("dead", owner)
            .find(|path| region.rank(path)[1].name == edge.name)
            .unwrap()
    };
    let url = format!("{}/v1/origins/origin-1/breaker", breaking.admin());
    let token = format!("Bearer {}", region.cluster.token());
    let headers = [("content-type", "application/json"), ("authorization", &token)];
    let opened = Client::request(Method::PUT, &url, &headers, r#"{"state":"open"}"#.into()).await;
    assert_eq!(opened.status, 200, "{opened:?}");
    let alone = breaking.get(&find_own(breaking)).await;

    region.origin.script_default(status(503));
    let _control = freeze(region.cluster.file().controls[0].pid.unwrap());
    region.cluster.kill(&owner.name);
    let reply = breaking.get(&find_inherited(breaking)).await;
    assert_eq!((reply.status, reply.text()), (alone.status, alone.text()));

    let (inherited, own) = (find_inherited(retrying), find_own(retrying));
    assert_eq!(retrying.get(&inherited).await.status, retrying.get(&own).await.status);
    assert_eq!(region.origin.count(&inherited), region.origin.count(&own));
}

async fn check_frozen_and_killed_owner(region: &Region) {
    let [edge, frozen, killed] = [0, 1, 2].map(|index| &region.edges[index]);
    // The control plane would take the owners off the list.
    let _control = freeze(region.cluster.file().controls[0].pid.unwrap());

    let failed = "edge_peer_fetches_total{result=\"failed\"}";
    let failures = metric(edge.admin(), failed).await;
    let path = region.list_paths("failed", killed).next().unwrap();
    let never = Gate::closed();
    region.origin.script_fn(&path, move |seen: &ReceivedRequest| {
        let script = match seen.header("range") {
            None => public("01234").header("content-length", "10").then_wait_for(&never, "56789"),
            Some(_) => status(206).header("content-range", "bytes 5-9/10").body("56789"),
        };
        script.header("etag", "\"1\"")
    });
    let mut client = Client::http1(&edge.url).await.unwrap();
    let mut body = client.send_streaming(get(&path)).await.unwrap().into_body();
    assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "01234");
    region.cluster.kill(&killed.name);
    assert_eq!(body.collect().await.unwrap().to_bytes(), "56789");

    let _frozen = freeze(frozen.pid.unwrap());
    let list_paths = |owner| region.list_paths("failed", owner).skip(1).take(8);
    for path in [killed, frozen].into_iter().flat_map(list_paths) {
        let reply = edge.get(&path).await;
        assert_eq!((reply.status.as_u16(), reply.text()), (200, "page"), "{reply:?}");
    }
    assert!(metric(edge.admin(), failed).await > failures + 0.5);
}

/// An edge `name` whose control plane lists `owner` as the only member of the region.
async fn start_with_owner(
    origin: &ScriptedOrigin,
    name: &str,
    owner: &str,
    shield: Option<&EdgeProcess>,
) -> (EdgeProcess, ScriptedOrigin) {
    let replica = ScriptedOrigin::start().await;
    let registered = json!({"id": name, "secret": SECRET, "beat_ms": 250});
    replica.script("/v1/edges", status(201).body(registered.to_string()));
    replica.script_default(status(503));
    let list = json!({"peers": [{"name": "owner", "url": owner}]});
    replica.script(&format!("/v1/edge/{name}/peers"), ok(list.to_string()).header("etag", "\"1\""));
    let home = tempfile::tempdir().unwrap();
    let secret = home.path().join("secret");
    std::fs::write(&secret, SECRET).unwrap();
    let edge = EdgeProcess::start(origin, |edge| {
        edge.name = name.parse().unwrap();
        let control = format!("replicas = ['c']\ntoken_file = {secret:?}\nready_after = '10ms'");
        edge.control = Some(toml::from_str(&control).unwrap());
        edge.peers.insert("c".parse().unwrap(), replica.address().parse().unwrap());
        let mut keys = format!("secret_file = {secret:?}\nregion_cache = true\n");
        if let Some(shield) = shield {
            keys += "nodes = ['first']";
            edge.origin.push(Upstream::from_name("first"));
            edge.peers.insert("first".parse().unwrap(), shield.address().parse().unwrap());
        }
        edge.shield = Some(toml::from_str(&keys).unwrap());
    })
    .await;
    eventually("the edge has its list", WAIT_TIMEOUT, async || {
        (edge.metric("edge_peers").await > 0.5).then_some(())
    })
    .await;
    (edge, replica)
}

#[tokio::test]
async fn edges_that_take_each_other_for_the_owner_make_no_loop() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(public("page"));
    // Holds the first edge's fetch, like an owner whose own fetch goes back to that edge.
    let owner = ScriptedOrigin::start().await;
    let gate = Gate::closed();
    let late = public("late").header("meridian-node", "owner").header("meridian-verdict", "shared");
    let late = late.header("meridian-guest-checked", "yes");
    owner.script("/crossed", late.wait_for(&gate));
    owner.script_default(status(204)); // answers probes
    let (first, _replica) = start_with_owner(&origin, "first", &owner.url(), None).await;
    let (second, _replica) = start_with_owner(&origin, "second", first.url(), Some(&first)).await;
    let (held, crossed) = tokio::join!(first.get("/crossed"), async {
        let has_arrived = async || (owner.count("/crossed") > 0).then_some(());
        eventually("the first edge waits", WAIT_TIMEOUT, has_arrived).await;
        let crossed = second.get("/crossed").await;
        gate.open();
        crossed
    });
    assert_eq!((held.text(), crossed.text()), ("late", "page"), "{crossed:?}");
    assert_eq!(owner.count("/crossed"), 1, "a peer's request goes to no peer");

    // A shield that is a member gets its own client's request back from the owner.
    let sent = &owner.requests("/crossed")[0].headers;
    let relayed = sent.iter().map(|(name, value)| (name.as_str(), value.to_str().unwrap()));
    let relayed: Vec<_> = relayed.filter(|(name, _)| *name != "host").collect();
    let reply = Client::get_with(&format!("{}/back", second.url()), &relayed).await;
    assert_eq!(reply.text(), "page", "{reply:?}");
    assert!(reply.cache_statuses().starts_with("first; fwd=uri-miss"), "{reply:?}");
}
