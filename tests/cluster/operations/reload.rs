//! A node takes a changed configuration file: at once, whole or not at all, and without an error for clients.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use http_body_util::BodyExt;
use meridian_config::edge::{Edge, Site, Upstream};
use meridian_config::site_rule::SiteRule;
use meridian_config::units::{ByteSize, HumanDuration};
use meridian_tests::client::{Client, Reply, get};
use meridian_tests::edge::{EdgeProcess, bound_address, reserve_port};
use meridian_tests::init_cluster::InitCluster;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok};
use meridian_tests::process::{Process, Signal};
use meridian_tests::size::choose_size;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, scaled};
use serde_json::json;
use tokio::net::UnixDatagram;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Clients that never pause.
const CLIENTS: usize = 6;

/// The configuration file of an edge, changed by `change`.
fn write(edge: &EdgeProcess, change: impl FnOnce(&mut Edge)) {
    let file = edge.home().join("edge.toml");
    let mut config: Edge = toml::from_str(&fs::read_to_string(&file).unwrap()).unwrap();
    change(&mut config);
    // Replaced in one step, as good editors do.
    let new = edge.home().join("edge.toml.new");
    fs::write(&new, toml::to_string(&config).unwrap()).unwrap();
    fs::rename(new, file).unwrap();
}

async fn reload(edge: &EdgeProcess) -> Reply {
    Client::request(Method::POST, &format!("{}/v1/reload", edge.admin()), &[], Bytes::new()).await
}

fn says(field: &str) -> SiteRule {
    toml::from_str(&format!("name = \"round\"\nresponse_set = [\"{field}\"]")).unwrap()
}

fn site(text: &str) -> Site {
    toml::from_str(text).unwrap()
}

/// Asks for a stored page and for new ones, over one connection as long as that is open.
async fn ask(url: String, client: usize, stop: Arc<AtomicBool>, asked: Arc<AtomicUsize>) {
    let mut connection = Client::http1(&url).await.unwrap();
    for number in 0.. {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        let path = if number % 4 == 0 { format!("/new/{client}/{number}") } else { "/hit".into() };
        let reply = connection.send(get(&path)).await.unwrap();
        assert_eq!((reply.status.as_u16(), reply.text()), (200, "whole"), "{path}: {reply:?}");
        asked.fetch_add(1, Ordering::Relaxed);
    }
}

#[tokio::test]
async fn reloads_under_load_lose_no_request() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("whole").header("cache-control", "max-age=600"));
    let gate = Gate::closed();
    origin.script("/long", ok("begun, ").then_wait_for(&gate, "and ended"));
    let edge = EdgeProcess::start(&origin, |config| {
        config.origin[0].between_bytes_timeout = HumanDuration::secs(3_600);
        config.origin[0].min_rate = ByteSize::bytes(0);
    })
    .await;
    assert_eq!(edge.get("/hit").await.status, 200);

    let mut long = Client::http1(edge.url()).await.unwrap();
    let answer = long.send_streaming(get("/long")).await.unwrap();
    assert_eq!(answer.status(), 200);
    let (stop, asked) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
    let mut clients = JoinSet::new();
    for client in 0..CLIENTS {
        clients.spawn(ask(edge.url().to_owned(), client, Arc::clone(&stop), Arc::clone(&asked)));
    }
    for round in 1..=choose_size(3_u32, 10) {
        let before = asked.load(Ordering::Relaxed);
        write(&edge, |config| {
            config.site[0].rule = vec![says(&format!("X-Round: {round}"))];
            config.origin[0].max_queue = Some((1_000 + round).try_into().unwrap()); // so it gets new connections
            config.accept.max_header_size = ByteSize::kib(16 + u64::from(round));
        });
        let reply = reload(&edge).await;
        assert_eq!(reply.status, 200, "{reply:?}");
        assert_eq!(
            reply.json()["applied"].as_array().unwrap().len(),
            3,
            "round {round}: {reply:?}"
        );
        let seen = edge.get(&format!("/fresh/{round}")).await;
        assert_eq!(seen.header("x-round"), Some(&*round.to_string()), "{seen:?}");
        eventually("clients go on", WAIT_TIMEOUT, async || {
            (asked.load(Ordering::Relaxed) > before + 10 * CLIENTS).then_some(())
        })
        .await;
    }
    stop.store(true, Ordering::Relaxed);
    while let Some(ended) = clients.join_next().await {
        ended.unwrap();
    }
    gate.open();
    let body = answer.into_body().collect().await.unwrap().to_bytes();
    assert_eq!(body, "begun, and ended", "begun before the first reload, ended after the last");
    assert_eq!(origin.count("/hit"), 1, "the cache was lost");
    assert!(edge.get("/hit").await.cache_status().contains("; hit"));
}

#[tokio::test]
async fn a_broken_file_changes_nothing() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("whole"));
    let mut edge = EdgeProcess::start(&origin, |_| {}).await;
    let file = edge.home().join("edge.toml");
    let good = fs::read_to_string(&file).unwrap();
    let broken = good.replace("hsts = \"0s\"", "hsts = \"soon\"");
    assert_ne!(good, broken);
    for text in [broken.as_str(), &format!("{good}[[si"), ""] {
        fs::write(&file, text).unwrap();
        let refused = reload(&edge).await;
        assert_eq!(
            (refused.status.as_u16(), refused.problem_code()),
            (422, "invalid_value".into())
        );
        assert!(!refused.json()["violations"].as_array().unwrap().is_empty(), "{refused:?}");
        assert_eq!(edge.get("/").await.text(), "whole");
    }
    edge.process().signal(Signal::HUP);
    eventually("the signal is answered in the log", WAIT_TIMEOUT, async || {
        edge.process().stderr().contains("configuration not reloaded").then_some(())
    })
    .await;
    // The command says so before it asks the node.
    fs::write(&file, &broken).unwrap();
    let said = Process::run(&["reload", file.to_str().unwrap()]).await;
    assert_eq!(said.status.code(), Some(78), "{said:?}");
    assert!(said.stderr.contains("hsts"), "{said:?}");
    fs::write(&file, &good).unwrap();
    let said = Process::run(&["reload", file.to_str().unwrap()]).await;
    assert_eq!(
        (said.status.code(), said.stdout.trim()),
        (Some(0), "fra-1: no setting has changed; token files were reread")
    );
}

#[tokio::test]
async fn a_reload_applies_removals_and_names_keys_that_need_a_restart() {
    let (first, second) = (ScriptedOrigin::start().await, ScriptedOrigin::start().await);
    first.script_default(ok("first").header("cache-control", "no-store"));
    second.script_default(ok("second").header("cache-control", "no-store"));
    let edge = EdgeProcess::start(&first, |config| {
        config
            .site
            .push(site("name = \"old\"\nhosts = [\"old.example\"]\norigins = [\"origin-1\"]"));
        config.site[0].default = false;
        config.site[0].hosts = vec!["shop.example".parse().unwrap()];
    })
    .await;
    let at =
        async |host: &str| Client::get_with(&format!("{}/", edge.url()), &[("host", host)]).await;
    assert_eq!(at("old.example").await.text(), "first");
    assert_eq!(at("new.example").await.status, 421);
    write(&edge, |config| {
        let (origin, address) = ("origin-2".parse().unwrap(), second.address().parse().unwrap());
        config.peers = [(origin, address)].into();
        config.origin = vec![toml::from_str::<Upstream>("name = \"origin-2\"").unwrap()];
        config.site[0].origins = vec!["origin-2".parse().unwrap()];
        config.site[1] =
            site("name = \"new\"\nhosts = [\"new.example\"]\norigins = [\"origin-2\"]");
        config.cache.max_variants = 7.try_into().unwrap();
    });
    let said = Process::run(&["reload", "--json", edge.admin()]).await;
    let said: serde_json::Value = serde_json::from_str(&said.stdout).unwrap();
    assert_eq!(said[0]["needs_restart"], json!(["cache.max_variants"]), "{said}");
    assert_eq!(at("old.example").await.status, 421);
    assert_eq!(at("new.example").await.text(), "second");
    assert_eq!(at("shop.example").await.text(), "second");
    let status = Client::get(&format!("{}/v1/status", edge.admin())).await.json();
    assert_eq!(status["origins"].as_array().unwrap().len(), 1, "{status}");
    assert_eq!(reload(&edge).await.json()["needs_restart"], json!(["cache.max_variants"]));
}

#[tokio::test]
async fn a_watched_file_takes_effect_when_it_is_saved() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("whole"));
    let edge = EdgeProcess::start(&origin, |config| config.watch = true).await;
    write(&edge, |config| config.site[0].rule = vec![says("X-Saved: yes")]);
    eventually("the change counts", Duration::from_secs(60), async || {
        edge.get("/").await.header("x-saved").map(drop)
    })
    .await;
}

#[tokio::test]
async fn a_service_manager_hears_of_reloads() {
    let home = tempfile::tempdir().unwrap();
    let (file, socket) = (home.path().join("edge.toml"), home.path().join("notify"));
    let ports = [reserve_port(), reserve_port()];
    let [listen, admin] = ports.each_ref().map(bound_address);
    let text = format!("name = 'e'\nregion = 'fra'\nlisten = '{listen}'\nadmin = '{admin}'\n");
    fs::write(&file, text).unwrap();
    let manager = UnixDatagram::bind(&socket).unwrap();
    let heard = async || {
        let mut message = [0; 512];
        let length =
            timeout(scaled(WAIT_TIMEOUT), manager.recv(&mut message)).await.unwrap().unwrap();
        String::from_utf8(message[..length].to_vec()).unwrap()
    };
    let arguments = ["edge", "--config", file.to_str().unwrap()];
    let told = [("NOTIFY_SOCKET", socket.to_str().unwrap())];
    let edge = Process::start_with(&told, home.path(), &arguments);
    assert_eq!(heard().await.trim(), "READY=1");
    edge.signal(Signal::HUP);
    let reloading = heard().await;
    assert!(reloading.starts_with("RELOADING=1\nMONOTONIC_USEC="), "{reloading}");
    assert_eq!(heard().await.trim(), "READY=1");
}

#[tokio::test]
async fn edges_of_a_cluster_reload_only_with_the_same_files() {
    let cluster = InitCluster::start().await;
    let edge = cluster.node("fra-1");
    let replica = cluster.node("control-1");
    let tokens = ["read-token", "admin-token"].map(|name| replica.read_secret(name));
    let authority = replica.dir.join("secrets/ca.pem");
    let variables = [
        ("MERIDIAN_READ_TOKEN", tokens[0].as_str()),
        ("MERIDIAN_ADMIN_TOKEN", tokens[1].as_str()),
        ("STATUS", "404"), // the edge has other variables
        ("MERIDIAN_AUTHORITY", authority.to_str().unwrap()),
    ];
    edge.edit_config("include = ['site-*.toml']");
    let file = cluster.home().join("edge.toml");
    fs::copy(edge.config(), &file).unwrap();
    let site = "name = 'shop'\nhosts = ['shop.example']\norigin = 'http://127.0.0.1:1'\n\
                [[rule]]\nrespond.status = ${STATUS:-410}";
    fs::write(cluster.home().join("site-shop.toml"), site).unwrap();
    let command = ["reload", file.to_str().unwrap(), "--control", &replica.admin, "--timeout=1ms"];

    let early = Process::run_with(&variables, &command).await;
    assert_eq!(early.status.code(), Some(1), "{early:?}");
    assert!(early.stderr.contains("has other configuration files"), "{early:?}");
    fs::write(edge.dir.join("site-shop.toml"), site).unwrap();
    let ended = Process::run_with(&variables, &command[..4]).await;
    assert!(ended.status.success(), "{ended:?}");
    assert_eq!(edge.get("/").await.status, 410);
}
