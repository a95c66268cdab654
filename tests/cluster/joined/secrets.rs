//! Commands that read a site and write it back keep its secrets.

use std::fs;

use meridian_tests::client::Client;
use meridian_tests::init_cluster::InitCluster;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::{ProcessOutput, Signal};
use serde_json::json;

/// Has more than nine secrets, so that one placeholder is a prefix of another. The password of
/// `anna` is `geheim`.
const RULES: &str = r#"
[[rule]]
request_set = ["X-Key: hidden", "X-For: hidden $host", "A: 1", "B: 2", "C: 3", "D: 4", "E: 5"]
response_set = ["X-Template: $${name}"]
basic_auth.users.anna = "$apr1$saltsalt$9/tMzdzSc6dIiPlJw6UTa."

[[rule]]
when.path = ["/films/*"]
signed.keys = ["hidden-0123456789012345678901234567", "hidden-7654321098765432109876543210"]
"#;

async fn start_origin() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page").header("cache-control", "no-store"));
    origin
}

async fn get_site(cluster: &InitCluster, options: &[&str]) -> String {
    let ended = cluster.run(&[&["site", "get", "shop"], options].concat()).await;
    assert!(ended.stdout.contains("sealed:1:") && !ended.stdout.contains("hidden"), "{ended:?}");
    ended.stdout
}

async fn put_site(cluster: &InitCluster, name: &str, text: &str) -> ProcessOutput {
    let file = cluster.home().join(name);
    fs::write(&file, text).unwrap();
    cluster.run(&["site", "put", "shop", file.to_str().unwrap(), "--timeout", "30s"]).await
}

/// Edits the site as TOML and as JSON, and checks that the edge still has its secrets.
async fn assert_round_trips(cluster: &InitCluster, origin: &ScriptedOrigin) {
    for (file, options, host) in
        [("shop.toml", &[][..], "toml.example"), ("shop.json", &["--json"], "json.example")]
    {
        let hosts = format!(r#""shop.example", "{host}""#);
        let text = get_site(cluster, options).await.replacen(r#""shop.example""#, &hosts, 1);
        let ended = put_site(cluster, file, &text).await;
        assert!(ended.stdout.contains("in use at 1 edge"), "{ended:?}\n{text}");
        let url = &cluster.node("fra-1").url;
        assert_eq!(Client::get_with(url, &[("host", host)]).await.status, 401);
        let anna = [("host", host), ("authorization", "Basic YW5uYTpnZWhlaW0=")];
        let reply = Client::get_with(url, &anna).await;
        assert_eq!(reply.header("x-template"), Some("${name}"));
        let request = origin.requests("/").pop().unwrap();
        assert_eq!(request.header("x-key"), Some("hidden"));
        assert_eq!(request.header("x-for"), Some(&*format!("hidden {host}")));
    }

    let text = get_site(cluster, &[]).await;
    assert!(put_site(cluster, "shop.toml", &text).await.status.success());
    assert_eq!(get_site(cluster, &[]).await, text);

    let secret = text.split('"').find_map(|part| part.strip_prefix("X-Key ")).unwrap();
    for moved in [
        format!("{text}\n[[rule]]\nresponse_set = ['X-Leak: {secret}']"),
        text.replace("X-Key ", "X-Other "),
    ] {
        let ended = put_site(cluster, "shop.toml", &moved).await;
        assert!(!ended.status.success(), "{ended:?}");
    }
    assert_eq!(get_site(cluster, &[]).await, text);
}

#[tokio::test]
async fn edits_keep_the_encrypted_secrets_of_a_site() {
    let origin = start_origin().await;
    let cluster = InitCluster::start().await;
    check_encrypted_secrets(&cluster, &origin).await;
    check_function_secrets(&cluster, &origin).await;
}

/// `site put` accepts encrypted secrets from `site get`.
async fn check_encrypted_secrets(cluster: &InitCluster, origin: &ScriptedOrigin) {
    cluster.put_site(&origin.url(), RULES).await;
    assert!(!get_site(cluster, &[]).await.contains("redacted"));
    assert_round_trips(cluster, origin).await;
}

#[tokio::test]
async fn site_put_accepts_placeholders_from_site_get() {
    let origin = start_origin().await;
    let mut cluster = InitCluster::start().await;
    // The site starts in the edge's file, so its secrets must move with it.
    let site = format!(
        "[[site]]\nname = 'shop'\nhosts = ['shop.example']\norigin = '{}'\n{}",
        origin.url(),
        RULES.replace("[[rule]]", "[[site.rule]]")
    );
    for node in &mut cluster.nodes {
        node.stop(Signal::TERM).await;
        let config = fs::read_to_string(node.config()).unwrap();
        let lines = config.lines().filter(|line| !line.starts_with("encryption_key_file"));
        let site = (node.role == "edge").then_some(site.as_str());
        let mut config: toml::Table = Vec::from_iter(lines.chain(site)).join("\n").parse().unwrap();
        config.remove("tls"); // needs the key
        fs::write(node.config(), config.to_string()).unwrap();
        node.start().await;
    }
    cluster.wait_for_state("fra-1", &["healthy"]).await;
    assert!(get_site(&cluster, &[]).await.contains("sealed:1:redacted:"));
    cluster.run_json(&["site", "move", "shop"]).await;
    assert_round_trips(&cluster, &origin).await;
}

/// A site with only `origin` gets a function and keeps its secrets.
async fn check_function_secrets(cluster: &InitCluster, origin: &ScriptedOrigin) {
    let site = json!({"hosts": ["shop.example"], "origin": origin.url()}).to_string();
    cluster.run_json(&["config", "put", "site/shop", &site]).await;
    let file = cluster.home().join("function.js");
    fs::write(&file, "export default { fetch: (request, env) => new Response(env.KEY) }").unwrap();
    let file = file.to_str().unwrap();
    cluster.run_json(&["function", "deploy", "shop", file]).await;
    let ended = cluster.run(&["function", "deploy", "blog", file]).await;
    assert!(ended.stderr.contains("there is no site blog"), "{ended:?}");

    cluster.run_json(&["config", "set", "site/shop", "function.secrets.KEY=hidden"]).await;
    let text = format!("default_ttl = '7m'\n{}", get_site(cluster, &[]).await);
    let ended = put_site(cluster, "shop.toml", &text).await;
    assert!(ended.status.success(), "{ended:?}");
    assert_eq!(cluster.node("fra-1").get("/").await.text(), "hidden");
}
