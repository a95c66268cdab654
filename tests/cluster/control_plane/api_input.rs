//! Input of the control API: sites for edges, and invalid requests.

use http::{Method, Request};
use meridian_control_tls::certificate::Certificate;
use meridian_control_tls::config::node_client_config;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_tls::roots;
use meridian_tests::client::{Client, Reply};
use meridian_tests::cluster::{Cluster, address};
use meridian_tests::control::Control;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::Process;
use meridian_tests::tls;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};
use tokio::net::TcpStream;

/// Header fields of a request.
type Fields<'a> = &'a [(&'a str, &'a str)];

#[tokio::test]
async fn valid_input_reaches_every_edge_and_invalid_input_none() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/styles.css", ok("p {}").header("cache-control", "max-age=600"));
    // Never stored, because stored responses keep the fields that their site allowed.
    let page = ok("page").header("cache-control", "no-store").header("surrogate-key", "tag");
    origin.script("/page", page);
    let cluster = Cluster::start(&[&origin.url(), "--regions", "fra,iad"]).await;
    check_invalid_purges(&cluster).await;
    check_site_changes(&cluster).await;
    check_secrets_of_edges(&cluster).await;
}

async fn check_site_changes(cluster: &Cluster) {
    let dir = cluster.dir().to_str().unwrap().to_owned();
    let shown = async |url: &str| Client::get(url).await.header("surrogate-key").is_some();
    let pages: Vec<_> =
        cluster.file().edges.iter().map(|edge| format!("{}/page", edge.url)).collect();
    for url in &pages {
        assert!(!shown(url).await, "tags are not for clients unless a site says so");
    }

    let site = |expose: &Value| {
        json!({"default": true, "origins": ["origin-1"], "expose_surrogate_headers": expose})
            .to_string()
    };
    let put = async |value: &str, more: &[&str]| {
        let command = ["config", "put", "site/default", value, "--dir", &dir];
        Process::run(&[&command, more].concat()).await
    };
    let written = put(&site(&json!(true)), &["--json"]).await;
    assert_eq!(written.status.code(), Some(0), "{written:?}");
    let written: Value = serde_json::from_str(&written.stdout).unwrap();
    for url in &pages {
        let what = format!("{url} shows the tags");
        eventually(what, WAIT_TIMEOUT, async || shown(url).await.then_some(())).await;
    }

    let wrong = put(&site(&json!("perhaps")), &[]).await;
    assert_eq!(wrong.status.code(), Some(1), "{wrong:?}");
    assert!(wrong.stderr.contains("expose_surrogate_headers"), "{}", wrong.stderr);
    let late = put(&site(&json!(false)), &["--if-match", "\"no-such-tag\""]).await;
    assert_eq!(late.status.code(), Some(1), "{late:?}");
    assert!(late.stderr.contains("rev_conflict"), "{}", late.stderr);
    let read = Process::run(&["config", "get", "site/default", "--json", "--dir", &dir]).await;
    let read: Value = serde_json::from_str(&read.stdout).unwrap();
    assert_eq!((&read["etag"], &read["value"]), (&written["etag"], &written["value"]));
    for url in &pages {
        assert!(shown(url).await, "what was refused is obeyed");
    }

    let right = put(&site(&json!(false)), &["--if-match", read["etag"].as_str().unwrap()]).await;
    assert_eq!(right.status.code(), Some(0), "{right:?}");
    for url in &pages {
        let what = format!("{url} hides the tags again");
        eventually(what, WAIT_TIMEOUT, async || (!shown(url).await).then_some(())).await;
    }
}

async fn check_invalid_purges(cluster: &Cluster) {
    let control = Control::for_cluster(cluster);
    let url = format!("{}/styles.css", cluster.edge("fra").url);
    Client::get(&url).await;
    let many = vec![json!({"tag": "a"}); 10_000];
    let rows = [
        (json!({}), "selector"),
        (json!({"soft": true}), "selector"),
        (json!({"selectors": []}), "selector"),
        (json!({"selectors": many}), "1000"),
        (json!({"tag": "x".repeat(10_000)}), "tag"),
        (json!({"tag": ""}), "tag"),
        (json!({"tag": 7}), "string"),
        (json!({"all": true, "dry_run": true}), "dry_run"),
        (json!({"all": true, "tag": "a"}), "tag"),
        (json!({"all": false}), "all"),
        (json!({"host": "http://a/b"}), "host"),
        (json!({"url": "/a b"}), "url"),
        (json!([{"all": true}]), "object"),
    ];
    for (order, word) in rows {
        let reply = control.try_purge(&order, "", None).await.unwrap();
        let shown = format!("{:.100}: {}", order.to_string(), reply.text());
        assert!([400, 422].contains(&reply.status.as_u16()), "{shown}");
        assert!(!reply.problem_code().is_empty(), "{shown}");
        assert!(reply.json()["detail"].as_str().unwrap().contains(word), "{word}? {shown}");
    }
    let all = json!({"all": true}).to_string();
    let json = ("content-type", "application/json");
    let long = "k".repeat(256);
    let rows: [(&str, Fields<'_>, &str); 6] = [
        ("", &[json], "{\"all\":true"),
        ("", &[json], ""),
        ("?ack=all", &[json], &all),
        ("?ack=region:", &[json], &all),
        ("?timeout=soon", &[json], &all),
        ("", &[json, ("idempotency-key", &long)], &all),
    ];
    for (query, headers, body) in rows {
        let target = format!("/v1/purges{query}");
        let body = body.to_owned();
        let reply = control.send(Method::POST, &target, headers, body.clone()).await.unwrap();
        assert!([400, 422].contains(&reply.status.as_u16()), "{query} {body}: {reply:?}");
    }
    for target in ["/v1/purges?after=%00", "/v1/purges?after=../..", "/v1/purges/no-such-purge"] {
        let reply = control.send(Method::GET, target, &[], "").await.unwrap();
        assert!([400, 404, 422].contains(&reply.status.as_u16()), "{target}: {reply:?}");
    }
    assert_eq!(control.history().await, Vec::<Value>::new());
    assert!(Client::get(&url).await.cache_status().contains("; hit"), "something was purged");
}

/// Sends a request to the first replica, with the certificate of the edge iad-1.
async fn as_edge(
    cluster: &Cluster,
    method: Method,
    target: &str,
    headers: Fields<'_>,
    body: &str,
) -> Reply {
    let file = |name: &str| cluster.dir().join("identity").join(name);
    let own = Certificate::from_files(&file("iad-1.pem"), &file("iad-1.key")).unwrap();
    let settings = node_client_config(&own, roots::from_file(&file("ca.pem")).unwrap()).unwrap();
    let url = cluster.file().controls[0].url.clone();
    let stream = TcpStream::connect(address(&url)).await.unwrap();
    let stream = tls::tls_handshake(stream, NodeRole::Control.name(), settings).await.unwrap();
    let mut request = Request::builder().method(method).uri(target).header("host", address(&url));
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let request = request.body(body.to_owned().into()).unwrap();
    let client = Client::http1_over("https", address(&url), stream).await;
    client.unwrap().send(request).await.unwrap()
}

/// The endpoints of an edge need that edge's secret.
async fn check_secrets_of_edges(cluster: &Cluster) {
    let control = Control::for_cluster(cluster);
    let receipt = control.purge_everywhere(&json!({"tag": "a"})).await;

    // The secret of another edge is valid only for that edge.
    let registration = json!({
        "name": "sin-1", "region": "sin", "city": "Singapore", "location": [1.3, 103.8],
        "url": "http://127.0.0.1:1", "admin": "http://127.0.0.1:2"
    });
    let json = [("content-type", "application/json")];
    let operator = format!("Bearer {}", cluster.token());
    // Without a certificate, like programs that were written for a release.
    let registered = control.send(Method::POST, "/v1/edges", &json, registration.to_string()).await;
    let registered = registered.unwrap();
    assert!(registered.status.is_success(), "{registered:?}");
    let foreign = format!("Bearer {}", registered.json()["secret"].as_str().unwrap());

    let ack = json!({"cursor": "AAAA", "epoch": 1, "applied_operations": 1}).to_string();
    let ping = meridian_control_wire::Ping { sequence: 1_000_000, ..Default::default() };
    let ping = json!(ping).to_string();
    let calls = [
        (Method::GET, "/v1/edge/fra-1/stream", ""),
        (Method::POST, "/v1/edge/fra-1/ack", ack.as_str()),
        (Method::POST, "/v1/edge/fra-1/ping", ping.as_str()),
    ];
    // Operators may remove an edge, but not act as one.
    let strangers = [None, Some("Bearer wrong-wrong-wrong-wrong"), Some(foreign.as_str())];
    let removal = (Method::DELETE, "/v1/edges/fra-1", "");
    for (method, target, body) in calls.into_iter().chain([removal]) {
        let operator = (method != Method::DELETE).then_some(Some(operator.as_str()));
        for bearer in strangers.into_iter().chain(operator) {
            let mut headers = json.to_vec();
            headers.extend(bearer.map(|bearer| ("authorization", bearer)));
            let reply = as_edge(cluster, method.clone(), target, &headers, body).await;
            let reported = [401, 403].contains(&reply.status.as_u16());
            assert!(reported, "{method} {target} with {bearer:?}: {reply:?}");
        }
    }
    // A cursor of another cluster acknowledges nothing.
    let headers = [json[0], ("authorization", foreign.as_str())];
    let reply = as_edge(cluster, Method::POST, "/v1/edge/sin-1/ack", &headers, &ack).await;
    assert!(reply.status.is_client_error(), "{reply:?}");
    let view = control.purge_view(receipt["id"].as_str().unwrap()).await;
    assert_eq!(view["edges"]["acked"], 2, "{view}");
}
