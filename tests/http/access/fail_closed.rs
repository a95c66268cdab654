//! A setting that would protect nothing is refused, or refuses all clients if it is stored already.

use meridian_tests::client::Client;
use meridian_tests::edge::{EdgeProcess, bound_address, reserve_port};
use meridian_tests::origin::ScriptedOrigin;
use meridian_tests::process::{Process, Signal};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::json;

use crate::access::fixtures::{
    ANNA, NETWORKS, OFFICE, PASSWORDS, cacheable, check_edge, function, get, rule, site,
};

const SITE: &str = "[[site]]\nname = 's'\ndefault = true\norigins = ['web']\n";

#[tokio::test]
async fn only_an_empty_table_cancels_a_rule() {
    let folder = tempfile::tempdir().unwrap();
    let rows = [
        ("basic_auth = {}", true),
        ("signed = {}", true),
        ("networks = {}", true),
        ("basic_auth = { htpasswd = '' }", false),
        ("basic_auth = { users = {} }", false),
        ("basic_auth = { realm = 'restricted' }", false),
        ("signed = { keys = [] }", false),
        ("networks = { allow = [] }", false),
        ("networks = { deny_countries = [] }", false),
        ("forward_auth = {}", true),
        ("forward_auth = { timeout = '2s' }", false),
        ("basic_auth = { realm = 'restricted', users = {}, htpasswd = '' }", false),
        ("signed = { keys = [], parameter = 'signature', leeway = '30s' }", false),
        ("networks = { allow = [], deny = [], allow_countries = [], deny_countries = [] }", false),
    ];
    for (setting, is_valid) in rows {
        let text = format!("{SITE}[[site.rule]]\nname = 'r'\n{setting}");
        let ended = check_edge(folder.path(), &text, &[]).await;
        assert_eq!(ended.status.success(), is_valid, "{setting}: {ended:?}");
        assert_eq!(ended.stdout.contains("{} cancels an earlier rule"), !is_valid, "{ended:?}");
    }
}

#[tokio::test]
async fn check_refuses_a_rule_that_matches_nothing_or_everything() {
    let folder = tempfile::tempdir().unwrap();
    for (rule, want) in [
        (format!("when.host = ['a.example:8080']\n{PASSWORDS}"), "never matches"),
        (
            "when.path = []\nttl = '1h'\noverride_no_store = true".to_owned(),
            "matches every request",
        ),
    ] {
        let ended = check_edge(folder.path(), &format!("{SITE}[[site.rule]]\n{rule}"), &[]).await;
        assert!(!ended.status.success() && ended.stdout.contains(want), "{ended:?}");
    }
}

#[tokio::test]
async fn a_stored_rule_that_protects_nothing_refuses_all() {
    let (origin, replica, state) =
        (ScriptedOrigin::start().await, reserve_port(), tempfile::tempdir().unwrap());
    origin.script_default(cacheable("page"));
    let rows = [
        // rule, its setting, status
        ("users", json!({"passwords": {"htpasswd": ""}}), 401),
        ("keys", json!({"signed": {"keys": []}}), 403),
        ("allow", json!({"networks": {"allow": []}}), 403),
        // `{}` as earlier releases wrote it
        ("open", json!({"passwords": {"realm": "restricted", "users": {}, "htpasswd": ""}}), 200),
        // a deny list as they wrote it
        ("deny", json!({"networks": {"allow": [], "deny": ["192.0.2.0/24"]}}), 200),
    ];
    let rules = rows.clone().map(|(name, mut rule, _)| {
        rule["name"] = json!(name);
        rule["when"] = json!({"path": [format!("/{name}")]});
        rule
    });
    let sites = json!({"default": {"default": true, "origins": ["origin-1"], "rule": rules}});
    std::fs::write(state.path().join("sites.json"), sites.to_string()).unwrap();
    let token = state.path().join("token");
    std::fs::write(&token, "0123456789abcdef0123456789abcdef").unwrap();
    let mut edge = EdgeProcess::start(&origin, |edge| {
        edge.peers
            .insert("down".parse().unwrap(), bound_address(&replica).to_string().parse().unwrap());
        let control = format!(
            "replicas = ['down']\nready_after = '100ms'\ntoken_file = {token:?}\nstate = {:?}",
            state.path()
        );
        edge.control = Some(toml::from_str(&control).unwrap());
    })
    .await;
    for (name, _, want) in rows {
        assert_eq!(get(&edge, &format!("/{name}"), &[ANNA]).await.status, want, "{name}");
    }
    edge.process().signal(Signal::TERM);
    let log = edge.process().wait().await.stderr;
    assert!(log.contains("the rule rejects every client"), "{log}");
}

#[tokio::test]
async fn check_reads_the_files_that_a_node_reads() {
    let folder = tempfile::tempdir().unwrap();
    let countries = "[geoip]\nfile = 'named'";
    let token = "[[token]]\nname = 't'\nscopes = ['purge']\nfile = 'named'";
    let rows = [
        (countries, "192.0.2.0/24,FR", None),
        (countries, "192.0.2.0/24,", Some("must have the country right after")),
        (countries, "192.0.2.0/24,,FR", Some("must have the country right after")),
        (countries, "192.0.2.0/24,France", Some("is not a country code")),
        (token, "0123456789abcdef", None),
        (token, "short", Some("named")),
        ("[shield]\nsecret_file = 'named'", "short", Some("shield.secret_file")),
        ("[control]\nreplicas = ['api']\ntoken_file = 'missing'", "", Some("control.token_file")),
    ];
    for (table, content, error) in rows {
        std::fs::write(folder.path().join("named"), content).unwrap();
        let text = format!("{SITE}{table}");
        let ended = check_edge(folder.path(), &text, &[]).await;
        assert_eq!(ended.status.success(), error.is_none(), "{table} with {content:?}: {ended:?}");
        assert!(ended.stdout.contains(error.unwrap_or("ok")), "{ended:?}");
        assert!(check_edge(folder.path(), &text, &["--skip-files"]).await.status.success());
    }
}

#[tokio::test]
async fn check_loads_the_function() {
    let folder = tempfile::tempdir().unwrap();
    let edge = format!("[functions]\nallow_unsandboxed = true\n{SITE}function.file = 'a.js'");
    let site = folder.path().join("site.toml");
    std::fs::write(&site, "origin = 'http://127.0.0.1:1'\nfunction.file = 'a.js'").unwrap();
    let site = site.to_str().unwrap();
    let rows = [
        ("export default { fetch() { return new Response('a'); } }", None),
        ("export default {\n fetch( }", Some("function.file: a.js:2:")),
        ("throw new Error('at the top')", Some("at the top")),
    ];
    for (code, error) in rows {
        std::fs::write(folder.path().join("a.js"), code).unwrap();
        for ended in
            [check_edge(folder.path(), &edge, &[]).await, Process::run(&["check", site]).await]
        {
            assert_eq!(ended.status.code(), Some(error.map_or(0, |_| 78)), "{code}: {ended:?}");
            assert!(ended.stdout.contains(error.unwrap_or(": ok")), "{code}: {ended:?}");
        }
    }
    assert!(Process::run(&["check", "--skip-files", site]).await.status.success());
}

#[tokio::test]
async fn the_longest_ttls_are_not_shortened() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", cacheable("a"));
    let times = "ttl = '1y'\nbrowser_ttl = '1y'\nstale_if_error = '1y'\nlast_resort = '1y'";
    let text = format!("stale_max = '1y'\n{}", rule("/a", times));
    let edge = EdgeProcess::start(&origin, site(&text)).await;
    let reply = get(&edge, "/a", &[]).await;
    let directives = reply.header("cache-control").unwrap();
    let max_age = directives.split(", ").find_map(|one| one.strip_prefix("max-age=")).unwrap();
    let ttl = reply.cache_status().split("ttl=").nth(1).unwrap().split(';').next().unwrap();
    for seconds in [max_age, ttl] {
        assert!(seconds.parse::<u64>().unwrap().abs_diff(365 * 86_400) < 3_600, "{reply:?}");
    }
}

#[tokio::test]
async fn a_protected_error_page_is_shown_only_to_clients_that_may_see_it() {
    let (_file, table) = function("return new Response('', { status: 403 })");
    let origin = ScriptedOrigin::start().await;
    for path in ["/staff/oops.html", "/members/oops.html"] {
        origin.script(path, cacheable("secret"));
    }
    let rules = [
        rule("/*", "error_pages = { 4xx = '/staff/oops.html' }"),
        rule("/staff/*", PASSWORDS),
        rule("/en/*", "rewrite = '/$1'"),
        rule("/rewritten", "error_pages = { 4xx = '/en/staff/oops.html' }"),
        rule("/guarded", "error_pages = { 4xx = '/members/oops.html' }"),
        format!("{table}when = {{ path = ['/members/*'] }}"),
    ];
    let edge = EdgeProcess::start(&origin, site(&rules.concat())).await;
    // The pages are fetched in the order of their paths.
    eventually("the edge has the pages", WAIT_TIMEOUT, async || {
        let explained =
            Client::get(&format!("{}/v1/explain?url=/staff/oops.html", edge.admin())).await;
        explained.json()["stored"].get(0).map(drop)
    })
    .await;
    assert_eq!(get(&edge, "/staff/missing", &[ANNA]).await.text(), "secret");
    for (path, want) in
        [("/staff/missing", 401), ("/missing", 404), ("/rewritten", 404), ("/guarded", 404)]
    {
        let reply = get(&edge, path, &[]).await;
        assert!(reply.status == want && reply.text() != "secret", "{path}: {reply:?}");
    }
}

#[tokio::test]
async fn a_deny_list_opens_no_other_path() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(cacheable("page"));
    for when in ["host = ['shop.example']", "method = ['GET']", "path = ['*.php']"] {
        let deny = format!("[[rule]]\nwhen.{when}\nnetworks.deny = ['10.6.6.6']");
        let edge = EdgeProcess::start(&origin, site(&(rule("/admin/*", NETWORKS) + &deny))).await;
        for (address, want) in [(OFFICE.1, 200), ("10.6.6.6", 403), ("192.0.2.1", 403)] {
            let headers = [("host", "shop.example"), (OFFICE.0, address)];
            assert_eq!(get(&edge, "/admin/a.php", &headers).await.status, want, "{when} {address}");
        }
    }
}
