//! Tokens with `sites`: no route of any role lets one act on another site.

use std::fs;

use http::Method;
use meridian_config::shared::{Scope, Token};
use meridian_tests::client::{Client, Reply};
use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::{Process, ProcessOutput};
use serde_json::{Value, json};

use crate::fail_closed::{edit_node, reconfigure};

/// Limited to the site `shop`.
const SHOP: &str = "shop-0123456789abcdef";
/// The broken variant: the same scopes without the limit.
const UNLIMITED: &str = "unlimited-0123456789abcdef";
/// The site `blog` is inside the wildcard of `shop`.
const BLOG_HOST: &str = "blog.shop.example";

async fn start_origin() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    origin
        .script_default(ok("page").header("cache-control", "max-age=600").header("cache-tag", "t"));
    origin
}

/// Two sites, and nodes that know both tokens and require one for reads.
async fn start(origin: &ScriptedOrigin, mode: &str) -> Cluster {
    let arguments = ["--regions", "fra", "--replicas", "1", "--consistency", mode];
    let (mut cluster, url) = (Cluster::start(&arguments).await, origin.url());
    let tokens = [("shop-ci", SHOP), ("ci", UNLIMITED)].map(|(name, secret)| {
        let file = cluster.home().join(name);
        fs::write(&file, secret).unwrap();
        let sites = (secret == SHOP).then(|| vec!["shop".parse().unwrap()]);
        let scopes = vec![Scope::Purge, Scope::Config];
        toml::Value::try_from(Token { name: name.to_owned(), scopes, sites, file }).unwrap()
    });
    reconfigure(&mut cluster, |node| {
        node.insert("require_read_token".to_owned(), true.into());
        node["token"].as_array_mut().unwrap().extend(tokens.clone());
    })
    .await;
    cluster
        .run_ok(&["site", "add", "shop", "*.shop.example", "shop.example", "--origin", &url])
        .await;
    cluster.run_ok(&["site", "add", "blog", BLOG_HOST, "--origin", &url]).await;
    cluster
}

async fn send(node: &str, token: &str, line: &str, body: &Value) -> Reply {
    let (method, target) = line.split_once(' ').unwrap();
    let (method, node) = (method.parse().unwrap(), Control::for_url(node, token));
    let body = if method == Method::GET { String::new() } else { body.to_string() };
    node.send(method, target, &[], body).await.unwrap()
}

async fn run_as_shop(cluster: &Cluster, words: &[&str]) -> ProcessOutput {
    let url = cluster.file().controls[0].url.clone();
    Process::run_with(&[("MERIDIAN_TOKEN", SHOP)], &[words, &["--control", &url]].concat()).await
}

/// Calls each route in the table of `role` for the site `blog`, and returns those that accept `token`.
async fn list_open_routes(role: &str, node: &str, token: &str, purge: &str) -> Vec<String> {
    let document: Value = serde_json::from_str(&Process::run(&["api", role]).await.stdout).unwrap();
    let mut open = Vec::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        let target = path.replace("{key}", "site/blog").replace("{name}", "blog");
        let target = target.replace("{id}", purge).replace(['{', '}'], "");
        for method in methods.as_object().unwrap().keys().map(|name| name.to_uppercase()) {
            let reply =
                send(node, token, &format!("{method} {target}"), &json!({"host": BLOG_HOST})).await;
            if ![401, 403].contains(&reply.status.as_u16()) {
                open.push(format!("{method} {path}"));
            }
        }
    }
    open
}

/// Whether `shop` and `blog` have `/a` in the cache. Afterwards both do.
async fn read_hits(edge: &str) -> [bool; 2] {
    let is_hit = async |host| {
        Client::get_with(&format!("{edge}/a"), &[("host", host)])
            .await
            .cache_status()
            .contains("; hit")
    };
    [is_hit("shop.example").await, is_hit(BLOG_HOST).await]
}

/// Sends each kind of purge to the API at `node`, and checks what `edge` still has.
async fn assert_purges_are_confined(node: &str, line: &str, edge: &str) {
    read_hits(edge).await;
    for (order, is_accepted) in [
        (json!({"all": true}), true),
        (json!({"tag": "t"}), true),
        (json!({"prefix": "/"}), true),
        (json!({"host": "www.shop.example"}), true),
        (json!({"url": "http://shop.example/a"}), true),
        (json!({"url": "/a"}), false),
        (json!({"url": "BLOG.shop.example.:80/a"}), false),
        (json!({"prefix": "blog.shop.example/"}), false),
        (json!({"host": "unknown.example"}), false),
        (json!({"tag": "t", "site": "blog"}), false),
        (json!({"selectors": [{"host": "shop.example"}, {"tag": "t"}]}), true),
    ] {
        let reply = send(node, SHOP, line, &order).await;
        assert_eq!(reply.status != 403, is_accepted, "{order}: {reply:?}");
        assert_eq!(read_hits(edge).await, [!is_accepted, true], "{order}");
    }
    let (edge, method) = (Control::for_url(edge, SHOP), Method::from_bytes(b"PURGE").unwrap());
    for (host, status) in [(BLOG_HOST, 403), ("shop.example", 200)] {
        let reply = edge.send(method.clone(), "/a", &[("host", host)], "").await.unwrap();
        assert_eq!(reply.status, status, "{reply:?}");
    }
}

#[tokio::test]
async fn a_site_token_acts_only_on_its_site_and_not_on_its_routing() {
    let origin = start_origin().await;
    let cluster = start(&origin, "cp").await;
    check_routes(&cluster).await;
    check_rules_and_routing(&cluster, &origin, "cp").await;
    check_bucket(&cluster, &origin).await;
    check_host_at_a_shared_server(&cluster, &origin).await;
    check_file_of_a_job(&cluster).await;
    check_routes_without_the_limit(&cluster).await;
    check_invalid_tokens(&cluster).await;
}

#[tokio::test]
async fn a_site_token_changes_rules_but_not_routing_at_an_ap_replica() {
    let origin = start_origin().await;
    check_rules_and_routing(&start(&origin, "ap").await, &origin, "ap").await;
}

async fn check_routes(cluster: &Cluster) {
    let (control, edge) = (Control::for_cluster(cluster), cluster.edge("fra"));
    let line = "POST /v1/purges?ack=effective&timeout=10s";
    assert_purges_are_confined(control.url(), line, &edge.url).await;
    let purge = control.purge(&json!({"host": BLOG_HOST}), "").await;
    let walk = async |role, node, token| {
        list_open_routes(role, node, token, purge["id"].as_str().unwrap()).await
    };

    assert_eq!(
        walk("control", control.url(), SHOP).await,
        ["GET /healthz", "GET /readyz", "GET /v1/ca", "GET /v1/config"]
    );
    let listed = send(control.url(), SHOP, "GET /v1/config?secrets=stored", &Value::Null).await;
    assert!(listed.text().contains("site/shop") && !listed.text().contains("blog"), "{listed:?}");
    assert_eq!(walk("edge", edge.admin(), SHOP).await, ["GET /healthz", "GET /readyz"]);
    let console = cluster.file().console.unwrap().url;
    let open = walk("console", &console, SHOP).await;
    assert!(open.iter().all(|route| route.starts_with("GET ")), "{open:?}");
}

/// The broken variant. It changes and removes whatever it can.
async fn check_routes_without_the_limit(cluster: &Cluster) {
    let (control, edge) = (Control::for_cluster(cluster), cluster.edge("fra"));
    for (role, node) in [("edge", edge.admin()), ("control", control.url())] {
        let open = list_open_routes(role, node, UNLIMITED, "none").await;
        assert!(open.contains(&"POST /v1/purges".to_owned()));
    }
}

/// Other roles and scopes have no operation for one site, and so no such token.
async fn check_invalid_tokens(cluster: &Cluster) {
    for (node, scope, sites, want) in [
        ("front", "purge", &["shop"][..], "works only at control replicas and edges"),
        ("origin-1", "purge", &["shop"], "works only at control replicas and edges"),
        ("control-1", "operate", &["shop"], "can limit only the scopes"),
        ("control-1", "purge", &[], "must name at least one site"),
    ] {
        let token = json!([{"name": "a", "scopes": [scope], "sites": sites, "file": "a"}]);
        edit_node(cluster, node, |file| {
            file.insert("token".to_owned(), toml::Value::try_from(token).unwrap());
        });
        let file = cluster.dir().join(format!("nodes/{node}.toml"));
        let ended = Process::run(&["check", file.to_str().unwrap()]).await;
        assert!(ended.stdout.contains(want), "{ended:?}");
    }
}

/// The token changes rules, but not routing. Leaves the site `shop` removed.
async fn check_rules_and_routing(cluster: &Cluster, origin: &ScriptedOrigin, mode: &str) {
    let (file, control) = (cluster.home().join("shop.toml"), Control::for_cluster(cluster));
    let site = run_as_shop(cluster, &["site", "get", "shop"]).await.stdout;
    fs::write(&file, format!("default_ttl = \"1m\"\n{site}")).unwrap();
    for words in [
        &["site", "put", "shop", file.to_str().unwrap(), "--purge"][..],
        &["site", "list"],
        &["site", "diff", "shop"],
        &["site", "rollback", "shop"],
        &["purge", "--all", "--wait", "effective", "--idempotency-key", "deploy-1"],
    ] {
        let ended = run_as_shop(cluster, words).await;
        assert!(ended.status.success(), "{words:?}: {ended:?}");
    }
    cluster.run_ok(&["purge", "--host", BLOG_HOST, "--idempotency-key", "deploy-1"]).await;

    let file = file.to_str().unwrap();
    let start = ["site", "put", "shop", file, "--stages", "fra", "--detach"];
    let [status, abort, promote] =
        ["status", "abort", "promote"].map(|verb| ["site", verb, "shop"]);
    for words in [&start[..], &status, &abort, &start, &promote] {
        let ended = run_as_shop(cluster, words).await;
        assert_eq!(ended.status.success(), mode == "cp", "{words:?}: {ended:?}");
    }

    let stored = send(control.url(), SHOP, "GET /v1/config/site/shop", &Value::Null).await.json();
    let put = async |site: &Value| {
        send(control.url(), SHOP, "PUT /v1/config/site/shop", &json!({"value": site})).await
    };
    let other = format!("{}/blog", origin.url());
    for (key, value) in [
        ("hosts", json!(["shop.example", "new.example"])),
        ("default", json!(true)),
        ("origins", json!([other])),
        ("backup_origins", json!(["origin-1"])),
        ("function", json!({"code": "0".repeat(64), "fetch_origins": [origin.url()]})),
        ("rule", json!([{"origin": other}])),
        ("rule", json!([{"forward_auth": {"url": "http://auth.invalid/"}}])),
    ] {
        let mut site = stored["value"].clone();
        site[key] = value;
        let reply = put(&site).await;
        assert!(reply.status == 403 && reply.text().contains("cannot change"), "{key}: {reply:?}");
    }
    cluster.run_ok(&["config", "set", "site/shop", "hosts=[\"shop.example\"]"]).await;
    let ended = run_as_shop(cluster, &["site", "rollback", "shop"]).await;
    assert!(ended.stderr.contains("cannot change hosts"), "{ended:?}");
    assert!(!run_as_shop(cluster, &["site", "remove", "shop"]).await.status.success());
    cluster.run_ok(&["site", "remove", "shop"]).await;
    assert_eq!(put(&stored["value"]).await.status, 403);
}

async fn check_host_at_a_shared_server(cluster: &Cluster, origin: &ScriptedOrigin) {
    let control = Control::for_cluster(cluster);
    let put = async |token, site: &Value| {
        send(control.url(), token, "PUT /v1/config/site/shop", &json!({"value": site})).await
    };
    let plain = json!({"hosts": ["shop.example"], "origin": origin.url()});
    for (key, value) in
        [("default_host", json!(format!("{BLOG_HOST}:80"))), ("preserve_host", json!(true))]
    {
        let mut changed = plain.clone();
        changed[key] = value;
        for (old, new) in [(&plain, &changed), (&changed, &plain)] {
            assert_eq!(put(UNLIMITED, old).await.status, 200);
            let reply = put(SHOP, new).await;
            assert!(
                reply.status == 403 && reply.text().contains(&format!("cannot change {key}")),
                "{reply:?}"
            );
            let mut edited = old.clone();
            edited["rule"] = json!([{"when": {"path": ["/a"]}, "ttl": "1m", "networks": {"deny": ["192.0.2.0/24"]}}]);
            assert_eq!(put(SHOP, &edited).await.status, 200, "{key} is unchanged");
        }
    }
}

async fn check_bucket(cluster: &Cluster, origin: &ScriptedOrigin) {
    let control = Control::for_cluster(cluster);
    for (token, path, status) in [(UNLIMITED, "", 200), (SHOP, "", 200), (SHOP, "/other", 403)] {
        let s3 = json!({"endpoint": format!("{}{path}", origin.url()), "key": "ID:SECRET"});
        let site = json!({"value": {"hosts": ["shop.example"], "origin": "s3://media", "s3": s3}});
        let reply = send(control.url(), token, "PUT /v1/config/site/shop", &site).await;
        assert_eq!(reply.status, status, "{reply:?}");
    }
}

#[tokio::test]
async fn a_purge_stays_in_its_sites_at_an_edge_that_has_rejected_one() {
    let origin = start_origin().await;
    let mut cluster = Cluster::start(&[&origin.url(), "--regions", "fra", "--replicas", "1"]).await;
    let file = cluster.home().join("team");
    fs::write(&file, SHOP).unwrap();
    let sites = Some(vec!["shop".parse().unwrap(), "wiki".parse().unwrap()]);
    let token = Token { name: "team".to_owned(), scopes: vec![Scope::Purge], sites, file };
    let token = toml::Value::try_from(token).unwrap();
    reconfigure(&mut cluster, |node| node["token"].as_array_mut().unwrap().push(token.clone()))
        .await;
    let control = Control::for_cluster(&cluster);
    // Only the edge can tell that it has no such origin.
    for (name, origin) in [("shop", "origin-1"), ("wiki", "missing")] {
        let site = json!({"value": {"hosts": [format!("{name}.example")], "origins": [origin]}});
        let reply = control
            .call(Method::PUT, &format!("/v1/config/site/{name}"), &[], site.to_string())
            .await;
        assert!(reply.status.is_success(), "{reply:?}");
    }
    control.purge_everywhere(&json!({"tag": "none"})).await;

    let (edge, team) = (cluster.edge("fra").url, Control::for_url(control.url(), SHOP));
    read_hits(&edge).await; // the default site serves the host of the blog
    for (order, is_shop_purged) in [
        (json!({"all": true}), true),
        (json!({"prefix": "/"}), true),
        (json!({"tag": "t"}), true),
        (json!({"host": "wiki.example"}), false),
        (json!({"url": "wiki.example/a"}), false),
    ] {
        team.purge_everywhere(&order).await;
        assert_eq!(read_hits(&edge).await, [!is_shop_purged, true], "{order}");
    }
    let history = control.history().await;
    let sites: Vec<_> = history.iter().filter_map(|purge| purge["site"].as_str()).collect();
    assert_eq!(sites.join(" "), "shop wiki shop wiki shop wiki wiki wiki");
}

#[tokio::test]
async fn a_single_edge_confines_purges_also_over_loopback() {
    let (origin, home) = (start_origin().await, tempfile::tempdir().unwrap());
    let file = home.path().join("token");
    fs::write(&file, SHOP).unwrap();
    let edge = EdgeProcess::start(&origin, |edge| {
        let sites = Some(vec!["shop".parse().unwrap()]);
        edge.token = vec![Token { name: "ci".to_owned(), scopes: vec![Scope::Purge], sites, file }];
        for (name, hosts) in
            [("shop", &["*.shop.example", "shop.example"][..]), ("blog", &[BLOG_HOST])]
        {
            let site = json!({"name": name, "hosts": hosts, "origin": origin.url()});
            edge.site.push(serde_json::from_value(site).unwrap());
        }
    })
    .await;
    assert_purges_are_confined(edge.admin(), "POST /v1/purges", edge.url()).await;
    let open = list_open_routes("edge", edge.admin(), SHOP, "").await;
    assert!(open.iter().all(|route| route.starts_with("GET ")), "{open:?}");
}

async fn check_file_of_a_job(cluster: &Cluster) {
    let file = cluster.home().join("shop.toml");
    let name = file.to_str().unwrap();
    let text = cluster.run_ok(&["site", "get", "shop"]).await;
    fs::write(&file, &text).unwrap();
    cluster.run_ok(&["site", "remove", "shop"]).await;
    cluster.run_ok(&["site", "put", "shop", name, "--home=config/shop.toml"]).await;
    fs::write(&file, format!("stale_max = '2d'\n{text}")).unwrap();
    let ended = run_as_shop(cluster, &["site", "put", "shop", name]).await;
    assert!(
        !ended.status.success() && ended.stderr.contains("is defined in config/shop.toml"),
        "{ended:?}"
    );
}
