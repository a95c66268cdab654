//! The web console of a running cluster: who may use it, its live stream, and what it changes.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Method, Request, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use meridian_tests::client::{Client, Reply};
use meridian_tests::cluster::{Cluster, address};
use meridian_tests::control::Control;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok, status};
use meridian_tests::process::{Process, Signal, freeze, send_signal};
use meridian_tests::tokens::ANONYMOUS;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, scaled};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The console of a cluster, with its key.
pub(crate) struct Console {
    url: String,
    bearer: String,
}

/// A live stream.
pub(crate) struct Stream {
    _client: Client,
    body: Incoming,
    read: String,
    /// The id of the last event.
    last: String,
}

impl Console {
    pub(crate) fn of(cluster: &Cluster) -> Self {
        let key = std::fs::read_to_string(cluster.dir().join("console-key")).unwrap();
        let url = cluster.file().console.unwrap().url;
        Self { url, bearer: format!("Bearer {}", key.trim()) }
    }

    /// Saves the site `default` with `rules` at its end, as the editor does.
    pub(crate) async fn add_rules(&self, rules: &str) -> Reply {
        let path = "/v1/sites/default";
        let site = self.read_until(path, |site| site["source"] != "new").await;
        let text = format!("{}\n{rules}", site["text"].as_str().unwrap());
        self.ask(Method::PUT, path, &json!({"version": site["version"], "text": text})).await
    }

    pub(crate) async fn ask(&self, method: Method, path: &str, body: &Value) -> Reply {
        let fields = [("authorization", self.bearer.as_str())];
        let body = if body.is_null() { Bytes::new() } else { body.to_string().into() };
        Client::request(method, &format!("{}{path}", self.url), &fields, body).await
    }

    /// Reads `path` until the answer fits.
    pub(crate) async fn read_until(&self, path: &str, fits: impl Fn(&Value) -> bool) -> Value {
        eventually(format!("{path} has the expected answer"), WAIT_TIMEOUT, async || {
            let reply = self.ask(Method::GET, path, &Value::Null).await;
            (reply.status == 200).then(|| reply.json()).filter(&fits)
        })
        .await
    }

    /// Waits for a problem with this title, and returns it.
    async fn find_problem(&self, title: &str) -> Value {
        let find = |list: &Value| {
            list["problems"].as_array()?.iter().find(|it| it["title"] == title).cloned()
        };
        find(&self.read_until("/v1/problems", |list| find(list).is_some()).await).unwrap()
    }

    /// Has the console request a page from fra-1. Another edge answers while its heartbeats are late.
    async fn visit_fra(&self) {
        let order = json!({"from": "fra", "path": "/"});
        eventually("fra-1 answers the console", WAIT_TIMEOUT, async || {
            let asked = self.ask(Method::POST, "/v1/ask", &order).await.json();
            assert_eq!(asked["status"], 200, "{asked}");
            (asked["edge"] == "fra-1").then_some(())
        })
        .await;
    }

    /// Opens a stream; `None` if the console does not answer.
    pub(crate) async fn stream(&self, last: &str) -> Option<Stream> {
        self.stream_with("", last).await
    }

    /// The same with a query.
    async fn stream_with(&self, query: &str, last: &str) -> Option<Stream> {
        let mut client = Client::http1(&self.url).await.ok()?;
        let request =
            Request::get(format!("/v1/live?{query}")).header("authorization", &self.bearer);
        let request = request.header("last-event-id", last).body(Bytes::new()).unwrap();
        let answer = client.send_streaming(request).await.ok()?;
        assert_eq!(answer.status(), StatusCode::OK);
        let (read, last) = (String::new(), String::new());
        Some(Stream { _client: client, body: answer.into_body(), read, last })
    }
}

impl Stream {
    /// The next event: its name and its data. `None` at the end.
    async fn next(&mut self) -> Option<(String, Value)> {
        while !self.read.contains("\n\n") {
            let frame =
                timeout(scaled(WAIT_TIMEOUT), self.body.frame()).await.expect("one each second");
            let data = frame?.ok()?.into_data().unwrap();
            self.read += std::str::from_utf8(&data).unwrap();
        }
        let (event, rest) = self.read.split_once("\n\n").unwrap();
        let field = |name: &str| event.lines().find_map(|line| line.strip_prefix(name)).unwrap();
        let found = (field("event: ").to_owned(), serde_json::from_str(field("data: ")).unwrap());
        (self.last, self.read) = (field("id: ").to_owned(), rest.to_owned());
        Some(found)
    }

    /// The first event from now on with this name that fits.
    pub(crate) async fn until(&mut self, name: &str, fits: impl Fn(&Value) -> bool) -> Value {
        let found = async {
            loop {
                let (event, data) = self.next().await.expect("the stream goes on");
                if event == name && fits(&data) {
                    return data;
                }
            }
        };
        timeout(scaled(WAIT_TIMEOUT), found)
            .await
            .unwrap_or_else(|_| panic!("no such event {name}"))
    }
}

#[tokio::test]
async fn the_console_admits_only_its_page_purges_and_names_a_stopped_origin() {
    let origin = ScriptedOrigin::start().await;
    let cluster = Cluster::start(&[&origin.url(), "--direct"]).await;
    check_access(&cluster).await;
    check_selectors(&cluster).await;
    check_stopped_origin(&cluster, origin).await;
}

async fn check_access(cluster: &Cluster) {
    let console = Console::of(cluster);
    let key = ("authorization", console.bearer.as_str());
    let rows: &[(&[(&str, &str)], _, _)] = &[
        (&[ANONYMOUS], 401, 401),
        (&[("authorization", "Bearer 0123456789abcdef")], 401, 401),
        (&[key, ("host", "evil.example")], 421, 421),
        (&[key, ("sec-fetch-site", "cross-site")], 403, 403),
        (&[key], 200, 409), // these nodes have no links
    ];
    for (fields, reads, changes) in rows {
        let url = format!("{}/v1/loads", console.url);
        let reply = Client::get_with(&url, fields).await;
        assert_eq!(reply.status, *reads, "{fields:?}");
        assert_eq!(reply.header("access-control-allow-origin"), None);
        let cut = json!({"region": "fra"}).to_string();
        let url = format!("{}/v1/cuts", console.url);
        let reply = Client::request(Method::POST, &url, fields, cut.into()).await;
        assert_eq!(reply.status, *changes, "{fields:?}: {}", reply.text());
    }
    let other = "/v1/nodes/control-1/v1/admin/members";
    assert_eq!(console.ask(Method::POST, other, &Value::Null).await.status, 404, "not handed on");

    let registers = "/v1/nodes/control/v1/config";
    eventually("with the key it lists registers", WAIT_TIMEOUT, async || {
        let reply = console.ask(Method::GET, registers, &Value::Null).await;
        (reply.status == 200).then_some(())
    })
    .await;
    let purges = console.ask(Method::GET, "/v1/nodes/control/v1/purges", &Value::Null).await;
    assert_eq!(purges.status, 200);

    let replica = Control::for_cluster(cluster).url().to_owned();
    let purges_read = async || {
        let costs = Client::get(&format!("{replica}/v1/pacelc")).await.json();
        let rows = costs["rows"].as_array().unwrap().clone();
        let rows = rows.iter().filter(|row| row["operation"] == "read purges");
        rows.map(|row| row["requests"].as_u64().unwrap()).sum::<u64>()
    };
    assert_eq!(purges_read().await, 0, "the price of consistency is that of others");
    assert_eq!(Client::get(&format!("{replica}/v1/purges")).await.status, 200);
    assert_eq!(purges_read().await, 1);
}

#[tokio::test]
async fn streams_and_experiments_survive_kills() {
    let mut cluster = Cluster::start(&["--replicas", "3"]).await;
    check_streams(&mut cluster).await;
    check_healing_of_an_experiment(&cluster).await;
}

async fn check_streams(cluster: &mut Cluster) {
    let console = Console::of(cluster);
    let mut streams = Vec::new();
    for _ in 0..8 {
        streams.push(console.stream("").await.unwrap());
    }
    let is_whole = |data: &Value| {
        let nodes = data["nodes"].as_array().unwrap();
        let replicas = data["replicas"].as_array().unwrap();
        nodes.iter().all(|node| node["state"] == "healthy")
            && replicas.iter().any(|replica| replica["role"] == "leader")
    };
    let mut whole = Value::Null;
    for stream in &mut streams {
        whole = stream.until("cluster", is_whole).await;
        stream.until("second", |_| true).await;
    }
    for _ in 0..5 {
        console.visit_fra().await;
    }
    for _ in 0..7 {
        Client::get(&cluster.edge("fra").url).await;
    }
    for stream in &mut streams {
        let mut requests = 0;
        while requests < 7 {
            let second = stream.until("second", |_| true).await;
            requests += second["edges"]["fra-1"]["requests"].as_u64().unwrap_or(0);
        }
        assert_eq!(requests, 7, "those of clients");
    }
    let edge = cluster.edge("fra");
    let counts = async || {
        let status = Client::get(&format!("{}/v1/status", edge.admin())).await.json();
        let origin = &status["origins"][0];
        [&status["requests"]["total"], &origin["requests"], &origin["attempts"]]
            .map(|count| count.as_u64().unwrap())
    };
    assert_eq!(counts().await, [7, 0, 0], "the edge itself counts none of the console");
    let forged = [("meridian-uncounted", "0123456789abcdef")];
    Client::get_with(&format!("{}/forged", edge.url), &forged).await;
    assert_eq!(counts().await, [8, 1, 1], "only the mark of the edge keeps a request out");

    let replicas = whole["replicas"].as_array().unwrap();
    let leader = replicas.iter().find(|replica| replica["role"] == "leader").unwrap();
    let killed = cluster.kill(leader["name"].as_str().unwrap());
    let has_new_leader = |data: &Value| {
        let replicas = data["replicas"].as_array().unwrap();
        let newer = |one: &Value| one["term"].as_u64() > leader["term"].as_u64();
        replicas.iter().any(|replica| replica["role"] == "leader" && newer(replica))
    };
    for stream in &mut streams {
        stream.until("cluster", has_new_leader).await;
    }
    cluster.wait_for_restart(&killed).await;

    send_signal(cluster.file().console.unwrap().pid.unwrap(), Signal::KILL);
    let last = streams[0].last.clone();
    for mut stream in streams {
        while stream.next().await.is_some() {}
    }
    let mut stream =
        eventually("the console is back", WAIT_TIMEOUT, async || console.stream(&last).await).await;
    let (name, data) = stream.next().await.unwrap();
    assert!(name == "cluster" && data["seconds"].is_array(), "it begins anew: {name} {data}");
    assert!(data["nodes"].is_array(), "with the same key");
}

#[tokio::test]
async fn the_console_cuts_regions_and_runs_load_tests() {
    let cluster = Cluster::start(&["--regions", "fra,nrt", "--replicas", "1"]).await;
    let console = Console::of(&cluster);
    let purges = "watch=%2Fv1%2Fnodes%2Fcontrol%2Fv1%2Fpurges%3Fmost%3D1&watch=%2Fv1%2Fnothing";
    let mut stream = console.stream_with(purges, "").await.unwrap();
    stream.until("answer", |data| data["of"] == "/v1/nothing" && data["status"] == 404).await;
    stream.until("second", |_| true).await;
    let cut = json!({"region": "nrt"});
    assert_eq!(console.ask(Method::POST, "/v1/cuts", &cut).await.status, 200);
    let of_nrt = |to: &'static str| move |data: &Value| data["of"] == "nrt" && data["to"] == to;
    stream.until("cluster", |data| data["broken"][0]["what"] == "cut").await;
    stream.until("change", of_nrt("cut")).await;
    let last = stream.last.clone();
    assert_eq!(console.ask(Method::DELETE, "/v1/cuts", &Value::Null).await.status, 200);
    stream.until("change", of_nrt("healed")).await;

    let mut resumed = console.stream(&last).await.unwrap();
    let first = resumed.until("cluster", |_| true).await;
    assert_eq!(first.get("seconds"), None, "the browser has them");
    resumed.until("change", of_nrt("healed")).await;

    let order = json!({"requests": 30});
    let started = console.ask(Method::POST, "/v1/loads", &order).await;
    assert_eq!((started.status, &started.json()["id"]), (StatusCode::CREATED, &json!("1")));
    let ended = stream.until("load", |data| data["running"] == false).await;
    assert_eq!((&ended["sent"], &ended["failure"]), (&json!(30), &Value::Null), "{ended}");
    assert_eq!(ended["report"]["total"]["requests"], 30, "{ended}");
    let purged = json!({"all": true});
    let purge = console.ask(Method::POST, "/v1/nodes/control/v1/purges", &purged).await;
    assert!(purge.status.is_success(), "{}", purge.text());
    resumed.until("change", |data| data["what"] == "purge").await;
    let is_told = |data: &Value| data["answer"]["purges"][0]["selectors"][0]["all"] == true;
    stream.until("answer", is_told).await;
}

#[tokio::test]
async fn a_url_is_explained_at_the_edge_that_gets_its_requests() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page").header("cache-control", "max-age=600"));
    let layout = ["--regions", "fra", "--edges", "2", "--replicas", "1"];
    let cluster = Cluster::start(&[&[origin.url().as_str()], &layout[..]].concat()).await;
    let console = Console::of(&cluster);
    let has_both = |rows: &Value| rows.as_array().unwrap().len() == 2;
    console.read_until("/v1/explain?url=/&region=fra", has_both).await;
    let mut edges = BTreeSet::new();
    for page in 0..12 {
        Client::get(&format!("{}/{page}", cluster.file().site)).await;
        let is_hit = |rows: &Value| rows[0]["explanation"]["next"]["decision"] == "hit";
        let rows = console.read_until(&format!("/v1/explain?url=/{page}"), is_hit).await;
        assert_eq!(rows.as_array().unwrap().len(), 1, "{rows}");
        edges.insert(rows[0]["edge"].to_string());
    }
    assert_eq!(edges.len(), 2, "each edge has some of the pages");
}

/// The console reads a selector like the command.
async fn check_selectors(cluster: &Cluster) {
    let (console, control) = (Console::of(cluster), Control::for_cluster(cluster));
    console.read_until("/v1/purges", |_| true).await; // from now on it knows the nodes
    for (kind, text, want) in [
        ("url", "localhost:8079/app.js", json!([{"url": "localhost:8079/app.js"}])),
        ("url", "shop.example", json!([{"url": "shop.example"}])),
        ("url", "/*.js", json!([{"prefix": "/"}])),
        ("prefix", " ", Value::Null),
    ] {
        let before = control.history().await.len();
        let typed = json!({"kind": kind, "text": text});
        let reply = console.ask(Method::POST, "/v1/purges", &typed).await;
        let ended = cluster.run(&["purge", &format!("--{kind}"), text, "--timeout", "30s"]).await;
        assert_eq!(reply.status, if want.is_null() { 400 } else { 200 }, "{text}: {reply:?}");
        let note = reply.json()["note"].as_str().unwrap_or_default().to_owned();
        assert!(ended.stderr.contains(&note) && note.is_empty() != text.contains('*'), "{note}");
        let history = control.history().await;
        let purged: Vec<_> = history[before..].iter().map(|purge| &purge["selectors"]).collect();
        assert_eq!(purged, if want.is_null() { vec![] } else { vec![&want; 2] }, "{text}");
    }
}

/// What an experiment broke is healed by a button, and after a kill.
async fn check_healing_of_an_experiment(cluster: &Cluster) {
    let console = Console::of(cluster);
    let mut stream = console.stream("").await.unwrap();
    stream.until("cluster", |_| true).await; // from now on it knows the nodes
    let order = json!({"experiment": "cap"});
    let lab = console.ask(Method::POST, "/v1/lab", &order).await.json();
    assert_eq!(lab["own_cluster"], false, "{lab}");
    let steps = format!("/v1/lab/{}/steps", lab["id"].as_str().unwrap());
    let cuts = format!("{}/v1/cuts", cluster.file().net.unwrap());
    let is_healed = async || (Client::get(&cuts).await.json()["links"] == 0).then_some(());
    let cut = async || {
        let step = console.ask(Method::POST, &steps, &json!({"step": "cut"})).await;
        assert_eq!(step.status, 200, "{}", step.text());
        assert_eq!(is_healed().await, None);
    };
    cut().await;
    assert_eq!(console.ask(Method::DELETE, "/v1/cuts", &Value::Null).await.status, 200);
    assert_eq!(is_healed().await, Some(()));
    cut().await; // the experiment knows that nothing is cut

    send_signal(cluster.file().console.unwrap().pid.unwrap(), Signal::KILL);
    eventually("the next console heals it", WAIT_TIMEOUT, is_healed).await;
}

/// Sends requests of every kind: fast ones to fra, and a few slow ones through iad and its shield.
/// Returns their times in milliseconds, sorted, and the bytes of their bodies.
async fn send_known_traffic(cluster: &Cluster, origin: &ScriptedOrigin) -> (Vec<f64>, usize) {
    let page = || ok(vec![b'x'; 1_000]).header("cache-control", "max-age=600");
    origin.script_default(page());
    let slow = ["/slow-1", "/slow-2", "/slow-3", "/slow-4"];
    for path in slow {
        origin.script(path, page().with_delay(Duration::from_millis(400)));
    }
    let expired = ok("old").header("cache-control", "max-age=1, stale-if-error=600");
    origin.script("/stale", expired.header("age", "5").header("etag", "\"a\""));
    origin.script("/error", status(500));
    let mut plan = vec![("fra", Method::GET, "/hit"); 90];
    plan.extend(slow.map(|path| ("iad", Method::GET, path)));
    plan.extend(vec![("fra", Method::POST, "/form"); 3]);
    plan.extend(["/stale", "/error", "/stale"].map(|path| ("fra", Method::GET, path)));
    let mut times = Vec::new();
    let mut bytes = 0;
    for (region, method, path) in plan {
        let url = format!("{}{path}", cluster.edge(region).url);
        let start = Instant::now();
        bytes +=
            Client::request(method, &url, &[("host", "a.test")], Bytes::new()).await.body.len();
        times.push(start.elapsed().as_secs_f64() * 1_000.0);
        if path == "/error" {
            origin.script("/stale", status(500));
        }
    }
    times.sort_by(f64::total_cmp);
    (times, bytes)
}

#[tokio::test]
async fn series_agree_with_the_requests_of_clients() {
    let origin = ScriptedOrigin::start().await;
    let cluster =
        Cluster::start(&[&origin.url(), "--regions", "fra,iad", "--shield", "fra", "--direct"])
            .await;
    let console = Console::of(&cluster);
    let (times, bytes) = send_known_traffic(&cluster, &origin).await;
    Control::for_cluster(&cluster).purge(&json!({"url": "http://a.test/hit"}), "").await;
    let has_all = |series: &Value| series["total"]["requests"].as_u64() >= Some(100);
    let series = console.read_until("/v1/series", has_all).await;
    let total = &series["total"];
    let want = json!({
        "hit": 89, "stale": 1, "miss": 6, "bypass": 3, "error": 1, "local": 0, "abandoned": 0
    });
    assert_eq!(total["results"], want, "the shield's share is not counted twice");
    assert_eq!(total["statuses"], json!({"200": 99, "500": 1}));
    assert_eq!((&total["client_bytes"], &total["origin_bytes"]), (&json!(bytes), &json!(8_003)));
    let points = series["points"].as_array().unwrap();
    let sum: u64 = points.iter().map(|point| point["requests"].as_u64().unwrap()).sum();
    assert_eq!((points.len(), sum), (60, 100));

    // A bucket spans at most a factor of 1.5. An average of both edges would put p50 at 200 ms, or
    // at 16 ms if weighted, and p99 at the same.
    let [p50, p99] = ["p50", "p99"].map(|name| total["ttfb_ms"][name].as_f64().unwrap());
    assert!(p50 <= times[50] * 1.5, "{p50} {times:?}");
    assert!((400.0 / 1.5..=times[99] * 1.5).contains(&p99), "{p99} {times:?}");

    let site = series["sites"][0].as_str().unwrap();
    for range in ["1h", "24h"] {
        let series =
            console.read_until(&format!("/v1/series?range={range}&site={site}"), has_all).await;
        assert_eq!(series["total"]["results"], want, "{range}");
    }
    let iad = console.read_until("/v1/series?region=iad", |_| true).await;
    assert_eq!(iad["total"]["requests"], 4);
    for (query, status) in [("range=2h", 400), ("site=none", 404), ("region=none", 404)] {
        let reply = console.ask(Method::GET, &format!("/v1/series?{query}"), &Value::Null).await;
        assert_eq!(reply.status, status, "{query}");
    }

    console.read_until("/v1/problems", |list| list["problems"] == json!([])).await;
    let report = console.read_until("/v1/traffic", |_| true).await;
    let failures =
        report["causes"].as_array().unwrap().iter().filter(|row| row["cause"] == "failed");
    let details: BTreeSet<_> = failures.map(|row| row["detail"].as_str().unwrap()).collect();
    assert_eq!(details, ["served-stale", "server-error"].into());
    assert!(!report.to_string().contains("not-stored"), "{report:#}");

    let change = json!({"value": {"hosts": ["b.test"], "origins": ["origin-1"]}});
    let reply = console.ask(Method::PUT, "/v1/nodes/control/v1/config/site/shop", &change).await;
    assert!(reply.status.is_success(), "{}", reply.text());
    let events =
        &console.read_until("/v1/events", |list| list["events"][1].is_object()).await["events"];
    assert_eq!(
        (&events[0]["text"], &events[0]["sites"]),
        (&json!("Purged http://a.test/hit"), &json!([site]))
    );
    assert_eq!(events[1]["text"], "Site shop changed (revision 1)");
}

#[tokio::test]
async fn problems_are_those_of_status_with_their_effect() {
    let cluster =
        Cluster::with_default_timeouts(&["--regions", "fra,iad", "--replicas", "3"]).await;
    let console = Console::of(&cluster);
    let edge = cluster.edge("fra");
    Client::get(&edge.url).await;
    cluster.set_faults(json!([{"path": "/*", "status": 503}])).await;
    let mut round = 0;
    let list = eventually("the origin's failure has figures", WAIT_TIMEOUT, async || {
        round += 1;
        Client::get(&edge.url).await;
        Client::get(&format!("{}/missing/{round}", edge.url)).await;
        let list = console.read_until("/v1/problems", |_| true).await;
        let worst = &list["problems"][0];
        (worst["affected"]["kind"] == "origin" && worst["impact"]["failed"].as_u64() > Some(0))
            .then_some(list)
    })
    .await;
    let worst = &list["problems"][0];
    let origins = console.read_until("/v1/origins", |_| true).await;
    let origin = &origins["edges"][0]["origins"][0];
    let url = cluster.file().origins[0].url.clone();
    let title = format!("Origin {} returns errors", url.trim_start_matches("http://"));
    assert!(worst["title"].as_str().unwrap().starts_with(&title), "{worst:#}");
    assert!(worst["effect"].as_str().unwrap().ends_with("% failed."), "{worst:#}");
    assert_eq!(worst["links"], json!([{"from": "fra-1", "to": "origin-1"}]));
    assert_eq!(origin["last_error"]["message"], "origin-1 answered 503 Service Unavailable");
    assert!(worst["since"].as_u64() <= origin["last_error"]["at"].as_u64(), "{worst:#}");

    let frozen = ["iad-1", "control-2", "control-3"]
        .map(|name| freeze(cluster.file().node(name).pid.unwrap()));
    assert_eq!(
        console.find_problem("The control plane has no quorum").await["severity"],
        "critical"
    );
    assert_eq!(console.find_problem("Edge iad-1 is down").await["affected"]["region"], "iad");
    let list_codes = |all: &Value| -> BTreeSet<String> {
        all["problems"].as_array().unwrap().iter().map(|it| it["code"].to_string()).collect()
    };
    eventually("both list the same problems", WAIT_TIMEOUT, async || {
        let arguments = ["status", "--check", "--json", "--dir", cluster.dir().to_str().unwrap()];
        let (status, shown) =
            tokio::join!(Process::run(&arguments), console.read_until("/v1/problems", |_| true));
        (list_codes(&serde_json::from_str(&status.stdout).unwrap()) == list_codes(&shown))
            .then_some(())
    })
    .await;
    let series = console.read_until("/v1/series", |series| series["edges"] == 1).await;
    assert_eq!(series["missing"][0]["edge"], "iad-1");
    drop(frozen);
}

#[tokio::test]
async fn requests_without_an_answer_stay_in_the_shares() {
    let (origin, gate) = (ScriptedOrigin::start().await, Gate::closed());
    origin.script("/cached", ok("page").header("cache-control", "max-age=600"));
    origin.script_default(ok("late").wait_for(&gate));
    let cluster = Cluster::start(&[&origin.url()]).await;
    let (console, edge, site) = (Console::of(&cluster), cluster.edge("fra"), cluster.file().site);
    Client::get(&format!("{site}/cached")).await;
    let mut clients = Vec::new();
    for (number, method) in ["GET", "GET", "GET", "GET", "GET", "POST"].into_iter().enumerate() {
        let (host, path) = (address(&site), format!("/hangs/{number}"));
        let mut client = TcpStream::connect(host).await.unwrap();
        let head = format!("{method} {path} HTTP/1.1\r\nHost: {host}\r\n\r\n");
        client.write_all(head.as_bytes()).await.unwrap();
        let has_arrived = async || (origin.count(&path) > 0).then_some(());
        eventually("the origin has the request", WAIT_TIMEOUT, has_arrived).await;
        clients.push(client);
    }
    let read_total = async |abandoned: u64, waiting: u64| {
        let fits = |series: &Value| {
            let total = &series["total"];
            total["results"]["abandoned"] == abandoned && total["waiting"] == waiting
        };
        console.read_until("/v1/series", fits).await["total"].take()
    };
    assert_eq!(read_total(0, 6).await["requests"], 1);

    // With or without a verdict on the hang, the banner now has a problem of the origin.
    let breaker = "/v1/nodes/fra-1/v1/origins/origin-1/breaker";
    console.ask(Method::PUT, breaker, &json!({"state": "open"})).await;
    let has_waiting = |list: &Value| list["problems"][0]["impact"]["waiting"] == 6;
    let list = console.read_until("/v1/problems", has_waiting).await;
    let want = "were served from the cache, 100 % got no answer, 0 % failed.";
    assert!(list["problems"][0]["effect"].as_str().unwrap().ends_with(want), "{list:#}");

    clients.truncate(2);
    let read_counts = async || Client::get(&format!("{}/v1/status", edge.admin())).await.json();
    eventually("the edge counts those that have left", WAIT_TIMEOUT, async || {
        (read_counts().await["requests"]["by_outcome"]["abandoned"] == 4).then_some(())
    })
    .await;
    gate.open();
    assert_eq!(read_total(4, 0).await["requests"], 7);
    assert_eq!(read_counts().await["requests"]["total"], 7, "the POST is counted once");
}

#[tokio::test]
async fn a_stopped_origin_behind_a_link_is_named_after_two_requests() {
    let origin = ScriptedOrigin::start().await;
    let cluster = Cluster::start(&[&origin.url()]).await;
    check_stopped_origin(&cluster, origin).await;
}

async fn check_stopped_origin(cluster: &Cluster, origin: ScriptedOrigin) {
    let title = format!("Origin {} refuses connections", origin.address());
    drop(origin);
    // A link learns of it from the first connection.
    cluster.edge("fra").get("/first").await;
    let reply = cluster.edge("fra").get("/page").await;
    assert!(reply.header("proxy-status").unwrap().contains("connection_refused"), "{reply:?}");
    assert_eq!(Console::of(cluster).find_problem(&title).await["affected"]["kind"], "origin");
    let warning = eventually("up warns", WAIT_TIMEOUT, async || {
        Some(cluster.up().stderr().split_once("started to fail")?.1.to_owned())
    });
    assert!(warning.await.lines().next().unwrap().contains("refused"));
}
