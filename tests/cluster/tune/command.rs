//! How `meridian tune` records, what it keeps to itself, and its errors.

use std::fs;

use bytes::Bytes;
use http::Method;
use meridian_tests::client::Client;
use meridian_tests::cluster::{Cluster, address};
use meridian_tests::edge::{EdgeProcess, bound_address, reserve_port};
use meridian_tests::origin::{Gate, PROBE, ScriptedOrigin, ok, status};
use meridian_tests::process::{IS_PORTABLE, Process, Signal, read_proc_memory};
use meridian_tests::raw::exchange;
use meridian_tests::raw_origin::{RawOrigin, send_and_keep_open};
use meridian_tests::size::choose_size;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use crate::tune::{Tuning, image, page, script};

#[tokio::test]
async fn errors_come_before_the_visit() {
    let origin = ScriptedOrigin::start().await;
    let home = tempfile::tempdir().unwrap();
    let [old, new, nested] = ["old.toml", "new.toml", "none/new.toml"]
        .map(|name| home.path().join(name).to_str().unwrap().to_owned());
    fs::write(&old, "# mine").unwrap();
    let closed = reserve_port();
    let nowhere = format!("http://{}", bound_address(&closed));
    let other = EdgeProcess::in_front_of(&origin.address(), |_| ()).await;
    let url = origin.url();
    let free = "127.0.0.1:0";
    let rows = [
        (url.as_str(), free, &old, "5m", "exists already"),
        (&url, free, &nested, "5m", "cannot write"),
        (&nowhere, free, &new, "5m", "cannot connect to the origin"),
        (&url, other.address(), &new, "5m", "is in use"),
        (&url, free, &new, "0s", "--ttl must be"),
        ("http://a\"\nb = 1", free, &new, "5m", "the URL of a site must"),
    ];
    for (url, listen, out, ttl, want) in rows {
        let ended =
            Process::run(&["tune", url, "--listen", listen, "--out", out, "--ttl", ttl]).await;
        assert!(!ended.status.success() && ended.stderr.contains(want), "{want}: {ended:?}");
        assert_eq!(ended.stdout, "");
    }
    assert_eq!(fs::read_to_string(old).unwrap(), "# mine");
    assert!(!fs::exists(new).unwrap());
}

#[tokio::test]
async fn an_empty_or_interrupted_visit_writes_nothing() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/", page("home"));
    let mut empty = Tuning::start(&origin.url()).await;
    let ended = empty.end("").await;
    assert!(!ended.status.success() && ended.stderr.contains("no page or asset"), "{ended:?}");
    assert!(!empty.out().exists());

    let mut interrupted = Tuning::start(&origin.url()).await;
    interrupted.get("/", &[]).await;
    interrupted.process.signal(Signal::INT);
    assert!(!interrupted.process.wait().await.status.success());
    assert!(!interrupted.out().exists());
}

#[tokio::test]
async fn a_file_that_appears_during_the_visit_is_kept() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/", page("home"));
    let mut tuning = Tuning::start(&origin.url()).await;
    tuning.get("/", &[]).await;
    fs::write(tuning.out(), "# mine").unwrap();
    let ended = tuning.end("").await;
    assert!(!ended.status.success() && ended.stderr.contains("exists already"), "{ended:?}");
    assert_eq!(fs::read_to_string(tuning.out()).unwrap(), "# mine");
}

#[tokio::test]
async fn the_visit_reaches_the_application_whole() {
    let origin = ScriptedOrigin::start().await;
    let gate = Gate::closed();
    origin.script_fn("/", |seen| {
        page(seen.header("host").unwrap()).header("cache-control", "public, max-age=600")
    });
    origin.script("/login", status(303).header("location", "/").header("set-cookie", "sid=1"));
    origin.script_fn("/upload", |seen| ok(seen.body.len().to_string()));
    let events = ok("data: 1\n\n").header("content-type", "text/event-stream");
    origin.script("/events", events.then_wait_for(&gate, "data: 2\n\n"));
    let tuning = Tuning::start(&origin.url()).await;

    for count in 1..=2 {
        assert_eq!(tuning.get("/", &[]).await.text(), address(&tuning.url));
        assert_eq!(origin.count("/"), count);
    }
    let post = async |path: &str, body: Vec<u8>| {
        Client::request(Method::POST, &format!("{}{path}", tuning.url), &[], Bytes::from(body))
            .await
    };
    assert_eq!(post("/login", Vec::new()).await.header("set-cookie"), Some("sid=1"));
    assert_eq!(post("/upload", vec![7; 5 << 20]).await.text(), (5 << 20).to_string());
    let request = b"GET /events HTTP/1.1\r\nHost: a\r\n\r\n";
    exchange(&tuning.url, request, |text| text.contains("data: 1")).await;
    gate.open();

    let tuned = tuning.finish("").await;
    assert!(tuned.output.contains("Requesting 1 URL as a guest"), "{tuned:?}");
    assert_eq!(["/login", "/upload", "/events"].map(|path| origin.count(path)), [1, 1, 1]);
}

#[tokio::test]
async fn a_websocket_passes() {
    let switched = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\nhello";
    let origin = RawOrigin::start(move |request| match request.header_values("upgrade")[..] {
        ["websocket"] => send_and_keep_open(switched),
        _ => send_and_keep_open("HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n"),
    })
    .await;
    let tuning = Tuning::start(&format!("http://{}", origin.address())).await;
    let request = b"GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
    let text = exchange(&tuning.url, request, |text| text.ends_with("hello")).await;
    assert!(text.starts_with("HTTP/1.1 101") && text.ends_with("hello"), "{text}");
}

#[tokio::test]
async fn a_stored_address_is_reported_before_the_visit() {
    let origin = ScriptedOrigin::start().await;
    origin.script(PROBE, page(format!("<a href=\"{}/about\">", origin.url())));
    let tuning = Tuning::start(&origin.url()).await;
    let want = format!("Set its public address (base URL) to {}", tuning.url);
    assert!(tuning.process.stderr().contains(&want), "{}", tuning.process.stderr());
}

#[tokio::test]
async fn no_credential_is_shown_or_repeated() {
    let origin = ScriptedOrigin::start().await;
    let secrets =
        ["opensesame", "bearerword", "queryword", "k7Hq2xLp", "9f86d081884c7d65", "barecookie"];
    let assets = ["/opensesame/img/a.png", "/s/k7Hq2xLp/a.png", "/k7Hq2xLp.png", "/a%22]/b'*.png"];
    let once = ["/img/a.png?token=queryword", "/reset/9f86d081884c7d65"];
    origin.script_default(image("a"));
    origin.script("/", page("home"));
    origin.script("/reset/9f86d081884c7d65", page("new password"));
    let tuning = Tuning::start(&origin.url()).await;
    let cookie = ("cookie", "sid=opensesame; barecookie; user_9f86d081884c7d65=1");
    tuning.get("/", &[]).await;
    for path in assets.into_iter().chain(once).chain(["/"]) {
        tuning.get(path, &[cookie]).await;
    }
    tuning.get("/", &[("authorization", "Bearer bearerword"), ("x-login", "bearerword")]).await;
    let recorded = origin.all_requests().len();
    let tuned = tuning.finish("y\ny\n").await;

    assert!(tuned.file.contains(r#"when.path = ["/*/img/*", "/s/*"]"#), "{tuned:?}");
    for secret in secrets {
        assert!(!tuned.file.contains(secret) && !tuned.output.contains(secret), "{tuned:?}");
    }
    assert_eq!(once.map(|path| origin.count(path)), [1, 1]);
    for seen in &origin.all_requests()[recorded..] {
        let sent = ["cookie", "authorization", "x-login"].map(|name| seen.header(name));
        assert_eq!((&seen.method, sent), (&Method::GET, [None; 3]));
    }
}

#[tokio::test]
async fn three_refusals_end_the_checks_of_a_folder() {
    let origin = ScriptedOrigin::start().await;
    let paths = Vec::from_iter((0..10).map(|user| format!("/users/{user}/photo.png")));
    for path in &paths {
        origin.script_fn(path, |seen| seen.header("cookie").map_or(status(401), image));
    }
    let tuning = Tuning::start(&origin.url()).await;
    for path in &paths {
        tuning.get(path, &[("cookie", "sid=1")]).await;
    }
    let tuned = tuning.finish("").await;
    assert_eq!(origin.all_requests().len(), paths.len() + 3);
    assert!(!tuned.file.contains("/users/"), "{tuned:?}");
}

#[tokio::test]
async fn the_file_passes_check_and_runs_with_up() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/", page("home"));
    origin.script("/static/a.js", script("a").header("cache-control", "no-cache"));
    let mut tuning = Tuning::start(&origin.url()).await;
    for path in ["/", "/static/a.js"] {
        tuning.get(path, &[]).await;
    }
    let ended = tuning.end("y\n").await;
    assert!(
        ended.stdout.contains("about 100 % of the requests; without the file, 0 %"),
        "{ended:?}"
    );

    let out = tuning.out();
    let checked = Process::run(&["check", out.to_str().unwrap()]).await;
    assert!(checked.status.success() && checked.stderr.is_empty(), "{checked:?}");
    let cluster =
        Cluster::start(&[out.to_str().unwrap(), "--regions", "fra", "--replicas", "1"]).await;
    for path in ["/", "/static/a.js"] {
        let url = format!("{}{path}", cluster.file().site);
        let is_hit = async || Client::get(&url).await.is_hit().then_some(());
        eventually(format!("{path} is a hit"), WAIT_TIMEOUT, is_hit).await;
    }
}

#[tokio::test]
async fn a_long_visit_fits_in_100_mib() {
    if IS_PORTABLE {
        return;
    }
    let requests = choose_size(600, 10_000);
    let origin = ScriptedOrigin::start().await;
    origin.script("/", page("home"));
    origin.script_default(script("a".repeat(100 << 10)).header("cache-control", "max-age=0"));
    let tuning = Tuning::start(&origin.url()).await;
    tuning.get("/", &[]).await;
    tuning.get("/", &[("cookie", "consent=yes")]).await;
    let mut client = Client::http1(&tuning.url).await.unwrap();
    for number in 0..requests {
        let mut request =
            meridian_tests::client::get(&format!("/assets/{}.js", number % (requests / 10)));
        request.headers_mut().insert("cookie", format!("sid={number:0>2000}").parse().unwrap());
        assert_eq!(client.send(request).await.unwrap().status, 200);
    }
    // It waits at its question, after the comparison and an estimate.
    let mut process = tuning.process;
    process.write_input("\n");
    let is_asking = async || process.stdout().contains("[y/N]").then_some(());
    eventually("tune asks about the cookie", WAIT_TIMEOUT * 3, is_asking).await;
    assert!(process.stderr().contains(&format!("Recorded {} requests.", requests + 2)));
    // The code of a debug build is far larger than that of a release, which gets the other half.
    let [total, code] = ["VmHWM", "RssFile"].map(|field| read_proc_memory(process.pid(), field));
    let peak = total - code;
    assert!(peak < 50 << 20, "{peak}");
}

#[tokio::test]
async fn the_saved_visit_has_no_credential_and_can_be_repeated() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(page("home").header("set-cookie", "session=secret"));
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("visit.har");
    let file = file.to_str().unwrap();
    let tuning = Tuning::start_with(&origin.url(), &["--save-visit", file]).await;
    tuning.get("/", &[("accept", "text/html"), ("cookie", "session=secret")]).await;
    tuning.get("/next", &[("rsc", "1"), ("authorization", "secret")]).await;
    tuning.get("/me?token=secret", &[]).await;
    tuning.finish("").await;
    let saved = fs::read_to_string(file).unwrap();
    assert!(
        ["secret", "session", "authorization"].iter().all(|word| !saved.contains(word)),
        "{saved}"
    );

    let earlier = origin.all_requests().len();
    let ended =
        Process::run(&["load", "--target", &origin.url(), "--visit", file, "--visitors", "1"])
            .await;
    assert!(ended.status.success(), "{ended:?}");
    let repeated = &origin.all_requests()[earlier..];
    let repeated =
        Vec::from_iter(repeated.iter().map(|seen| (seen.path.as_str(), seen.header("rsc"))));
    assert_eq!(repeated, [("/", None), ("/next", Some("1"))]);
}
