//! With default settings, a local process without a token can neither read nor change a node, and
//! the commands of the node's account still can. Nor can a web page in a local browser use a listener.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use http::Method;
use meridian_tests::binary::meridian_binary;
use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::edge::{EdgeProcess, bound_address, reserve_port};
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::{Process, Signal};
use meridian_tests::tokens::{ANONYMOUS, locate_generated_token};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::Value;

async fn send_anonymously(method: Method, url: &str) -> u16 {
    let headers = if url.contains("/v1/") { &[ANONYMOUS][..] } else { &[] };
    Client::request(method, url, headers, "".into()).await.status.as_u16()
}

/// The routes in the OpenAPI document of `role` that succeed at `node` without a token. For an edge
/// or a console, also those that fail for another reason.
async fn list_open_routes(role: &str, node: &str) -> Vec<String> {
    let document: Value = serde_json::from_str(&Process::run(&["api", role]).await.stdout).unwrap();
    let mut open = Vec::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        if path == "/v1/live" {
            continue; // it would never end
        }
        let url = format!("{node}{}", path.replace(['{', '}'], ""));
        for method in methods.as_object().unwrap().keys().map(|name| name.to_uppercase()) {
            let status = send_anonymously(method.parse().unwrap(), &url).await;
            if status < 400 || (status != 401 && role != "control") {
                open.push(format!("{method} {path}"));
            }
        }
    }
    open.sort();
    open
}

#[tokio::test]
async fn a_local_cdn_needs_a_token_and_refuses_foreign_pages() {
    let cluster = Cluster::start(&[]).await;
    check_open_routes(&cluster).await;
    check_loopback_listeners(&cluster).await;
    check_wrong_tokens(&cluster).await;
}

/// Only health, metrics and the topology need no token.
async fn check_open_routes(cluster: &Cluster) {
    let file = cluster.file();
    let health = ["GET /healthz", "GET /metrics", "GET /readyz"];
    let open = list_open_routes("edge", file.edges[0].admin()).await;
    assert_eq!(open, [&health[..], &["GET /v1/query-policies"]].concat());
    let topology =
        ["GET /v1/edges", "GET /v1/observations", "GET /v1/query-policies", "GET /v1/tls/hosts"];
    let mut open = list_open_routes("control", &file.controls[0].url).await;
    open.retain(|route| route != "GET /v1/ca"); // a public certificate
    assert_eq!(open, [&health[..], &topology].concat());
    assert_eq!(list_open_routes("console", &file.console.unwrap().url).await, [""; 0]);

    let described = fs::read(cluster.dir().join("cluster.json")).unwrap();
    let described: Value = serde_json::from_slice(&described).unwrap();
    let front = described["front_admin"].as_str().unwrap();
    assert_eq!(send_anonymously(Method::GET, &format!("{front}/v1/status")).await, 401);
    assert_eq!(send_anonymously(Method::POST, &format!("{front}/v1/reload")).await, 401);
    assert_eq!(send_anonymously(Method::GET, &format!("{front}/metrics")).await, 200);

    for command in
        [&["status", "--check"][..], &["explain", "/"], &["traffic", "misses"], &["reload"]]
    {
        cluster.run_ok(command).await;
    }
}

async fn check_loopback_listeners(cluster: &Cluster) {
    let file = cluster.file();
    let (edge, origin, net) = (&file.edges[0], &file.origins[0], file.net.as_deref().unwrap());
    let delay = r#"{"action":"delay","a":"fra","b":"origin","delay":"1s"}"#;
    let changes = [
        (Method::PUT, format!("{}/v1/faults", origin.admin()), r#"{"faults":[{"status":404}]}"#),
        (Method::POST, format!("{net}/v1/links"), delay),
    ];
    for (method, url, body) in changes {
        assert_eq!(
            Client::request(method, &url, &[ANONYMOUS], body.into()).await.status,
            401,
            "{url}"
        );
    }
    let replica = &file.controls[0].url;
    let reads = [
        format!("{}/v1/faults", origin.admin()),
        format!("{replica}/v1/edges"),
        format!("{replica}/metrics"),
        format!("{}/metrics", edge.admin()),
    ];
    for url in reads {
        let (browser, program) = (("user-agent", "Mozilla/5.0"), ("user-agent", "Prometheus/3.0"));
        let rows = [
            ("127.0.0.1", browser, 200),
            ("localhost", browser, 200),
            ("[::1]", browser, 200),
            ("alias.example", program, 200),
            ("evil.example", browser, 403),
        ];
        for (host, agent, want) in rows {
            let reply = Client::get_with(&url, &[("host", host), agent]).await;
            assert_eq!(reply.status, want, "{host} {url}: {reply:?}");
        }
    }
    let reply = Client::get(&format!("{}/", edge.url)).await;
    assert_eq!(reply.status, 200, "nothing has changed");
}

async fn check_wrong_tokens(cluster: &Cluster) {
    let control = cluster.file().controls.first().unwrap().url.clone();
    let intent = format!("{control}/v1/regions/fra/intent");
    let drain = "{\"state\":\"drained\"}";
    for token in [None, Some("not-the-token-of-this-cluster"), Some("")] {
        let reply = Client::put_json(&intent, drain, token).await;
        assert_eq!(
            (reply.status.as_u16(), reply.problem_code().as_str()),
            (401, "unauthorized"),
            "{token:?}"
        );
        let challenge = reply.header("www-authenticate").unwrap_or_default();
        assert!(challenge.starts_with("Bearer"), "{token:?}: {challenge}");
    }
    let regions = Client::get(&format!("{control}/v1/regions")).await;
    assert!(!regions.text().contains("drained"), "{}", regions.text());
    let reply = Client::put_json(&intent, drain, Some(&cluster.token())).await;
    assert!(reply.status.is_success(), "{reply:?}");
}

#[tokio::test]
async fn a_single_edge_keeps_a_token_that_only_its_account_can_read() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page"));
    let mut edge = EdgeProcess::start(&origin, |_| ()).await;
    assert_eq!(list_open_routes("edge", edge.admin()).await.len(), 4, "as in a cluster");
    let file = locate_generated_token(edge.home(), edge.admin());
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    let token = fs::read_to_string(&file).unwrap();

    edge.restart(Signal::TERM).await;
    let config = edge.home().join("edge.toml");
    let config = config.to_str().unwrap();
    let commands = [
        &["reload", config][..],
        &["status", "--edge", config],
        &["explain", "/", "--edge", edge.admin()],
        &["purge", "--all", "--edge", edge.admin()],
    ];
    for command in commands {
        let ended = Process::run(command).await;
        assert!(ended.status.success(), "{command:?}: {ended:?}");
    }
    let bearer = format!("Bearer {}", token.trim());
    let status = format!("{}/v1/status", edge.admin());
    assert_eq!(Client::get_with(&status, &[("authorization", &bearer)]).await.status, 200);
    assert!(!edge.process().stderr().contains(token.trim()));
}

#[tokio::test]
async fn an_edge_that_cannot_write_a_token_serves_visitors_and_stays_locked() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page"));
    let mut edge = EdgeProcess::start(&origin, |_| ()).await;
    edge.process().signal(Signal::TERM);
    edge.process().wait().await;
    edge.start_again_as(&meridian_binary(), &[("HOME", "/dev/null")]).await;
    assert_eq!(edge.get("/").await.text(), "page");
    assert_eq!(send_anonymously(Method::GET, &format!("{}/v1/stored", edge.admin())).await, 401);
    assert!(edge.process().stderr().contains("STATE_DIRECTORY"));
}

#[tokio::test]
async fn a_replica_without_a_token_generates_one() {
    let home = tempfile::tempdir().unwrap();
    let port = reserve_port();
    let address = bound_address(&port);
    let file = home.path().join("control.toml");
    let config = format!(
        "name = 'control-1'\nregion = 'fra'\nlisten = '{address}'\ndata = 'data'\n\
         consistency.purges = 'ap'\n"
    );
    fs::write(&file, config).unwrap();
    let _replica = Process::start(home.path(), &["control", "--config", file.to_str().unwrap()]);
    let url = format!("http://{address}");
    eventually("the replica is ready", WAIT_TIMEOUT, async || {
        Client::try_get(&format!("{url}/readyz")).await.ok().filter(|reply| reply.status == 200)
    })
    .await;
    assert_eq!(send_anonymously(Method::GET, &format!("{url}/v1/purges")).await, 401);
    assert_eq!(send_anonymously(Method::POST, &format!("{url}/ap/exchange")).await, 401);
    for command in [&["config", "put", "a", "1"][..], &["config", "get", "a"]] {
        let ended = Process::run(&[command, &["--control", &url]].concat()).await;
        assert!(ended.status.success(), "{command:?}: {ended:?}");
    }
}

#[test]
fn nodes_in_containers_use_strict_mtls() {
    for role in ["control", "edge", "front"] {
        for dir in ["config", "app/config"] {
            let file = format!("{}/../deploy/{dir}/{role}.toml", env!("CARGO_MANIFEST_DIR"));
            let text = fs::read_to_string(&file).unwrap();
            let identity = text.split("[identity]").nth(1).unwrap().split("\n[").next().unwrap();
            assert!(identity.contains("\nstrict = true\n"), "{file}");
        }
    }
}
