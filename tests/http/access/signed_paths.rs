//! Signatures in the path, which the relative URLs of a playlist inherit.

use http::Method;
use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, status};
use meridian_tests::process::Process;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::json;

use crate::access::fixtures::{
    ANNA, NETWORKS, OFFICE, PASSWORDS, SIGNED, cacheable, function, get, rule, site, start_shielded,
};
use crate::access::signed_urls::{refused, sign};

/// How every token starts.
const TOKEN: &str = "ZXhwaXJlcz";
/// For `/film/1/`, with padding.
const EXPIRED: &str = "/_signed/ZXhwaXJlcz0xfnByZWZpeD0vZmlsbS8xL35tYWM9ZDkwMTc1M2Y3ZDFjYWVm\
                       ZGI1Nzk3MTk0MGQwZTZmNWY0MjVhOGQyMzQ5ZjExZjJhMDdlMzc3OGU0NmM3YjBkMQ==";

/// `/_signed/TOKEN` for a directory.
async fn sign_directory(directory: &str, flags: &[&str]) -> String {
    let link = sign(&[&[directory, &format!("--in-path={directory}")], flags].concat()).await;
    assert!(link.contains(TOKEN), "{link}");
    link.strip_suffix(directory).unwrap().to_owned()
}

async fn start_origin() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(cacheable("video"));
    origin
}

/// A site that protects `/film/*`, followed by `text`.
async fn start_site(text: &str) -> (ScriptedOrigin, EdgeProcess) {
    let origin = start_origin().await;
    let edge = EdgeProcess::start(&origin, site(&(rule("/film/*", SIGNED) + text))).await;
    (origin, edge)
}

fn list_paths(origin: &ScriptedOrigin) -> Vec<String> {
    origin.all_requests().into_iter().map(|seen| seen.path).collect()
}

#[tokio::test]
async fn viewers_share_the_cache_and_no_report_has_their_signatures() {
    let origin = start_origin().await;
    let text = rule("/film/*", SIGNED) + &rule("/film/*.ts", "response_set = ['X-Kind: segment']");
    let edge = EdgeProcess::start(&origin, |edge| {
        site(&format!("cache_status_key = true\n{text}"))(edge);
        edge.access_log = Some(toml::from_str("to = 'access.log'\nqueries = true").unwrap());
    })
    .await;
    let starts = [sign_directory("/film/1/", &[]).await, sign_directory("/film/", &[]).await];
    let page = |start: &str| format!("https://shop.example{start}/film/1/player.html");
    let (log, tail) =
        (edge.home().join("access.log"), format!("{}/v1/traffic/tail?from=0", edge.admin()));
    // Requests are sampled for the top lists, so they go on until every report has one.
    let reports = eventually("every report has the segment", WAIT_TIMEOUT, async || {
        let mut reports = Vec::new();
        for start in starts.iter().cycle().take(16) {
            let reply =
                get(&edge, &format!("{start}/film/1/a.ts?q=1"), &[("referer", &page(start))]).await;
            assert_eq!((reply.text(), reply.header("x-kind")), ("video", Some("segment")));
            reports.push(reply.cache_status().to_owned());
        }
        reports.push(Client::get(&tail).await.text().to_owned());
        let traffic = Client::get(&format!("{}/v1/traffic", edge.admin())).await;
        reports.push(traffic.text().to_owned());
        reports.push(std::fs::read_to_string(&log).ok()?);
        reports.iter().all(|report| report.contains("/film/1/a.ts")).then(|| reports.concat())
    })
    .await;
    assert!(reports.contains(&page("")) && !reports.contains(TOKEN), "{reports}");
    assert_eq!(list_paths(&origin), ["/film/1/a.ts?q=1"]);
    assert_eq!(origin.all_requests()[0].header("referer"), Some(&*page("")));
    assert_eq!(refused(&edge.get("/film/1/a.ts?q=1").await), "not_signed");
}

#[tokio::test]
async fn no_spelling_leaves_the_signed_directory() {
    let (origin, edge) = start_site("").await;
    let start = sign_directory("/film/1/", &[]).await;
    let outside = [
        "",
        "/open",
        "/film/1",
        "/film/10/a",
        "/Film/1/a",
        "//film/1/a",
        "/film/1/../2/a",
        "/film/1/%2e%2E/2/a",
        "/film/1/..%2F2/a",
        "/film/1/..;/2/a",
        "/film/1/..%5C2/a",
        "/film/1/%252e%252e/2/a",
        "/film/1/../../open",
        "/../../film/2/a",
        &format!("{start}/film/1/a"),
    ];
    for client in [Client::http1(edge.url()).await, Client::http2(edge.url()).await] {
        let mut client = client.unwrap();
        for path in outside {
            let reply = client.get_path(&format!("{start}{path}")).await;
            assert_eq!(refused(&reply), "signed_for_other_path", "{path}");
        }
        for path in ["/film/1/a", "/film/1/hd/../a", "/%66ilm/1/a"] {
            assert_eq!(client.get_path(&format!("{start}{path}")).await.text(), "video", "{path}");
        }
    }
    assert_eq!(list_paths(&origin), ["/film/1/a"; 2], "the needless escape is in the cache key");
}

#[tokio::test]
async fn players_on_other_hosts_can_read_why_a_link_is_refused() {
    let (origin, edge) = start_site(&rule("/*", "cors = { origins = ['*'] }")).await;
    let start = sign_directory("/", &[]).await;
    let elsewhere = sign_directory("/film/1/", &["--address", "192.0.2.7"]).await;
    let rows = [
        (format!("{EXPIRED}/film/1/a"), "signature_expired"),
        (format!("{elsewhere}/film/1/a"), "signed_for_other_address"),
        (format!("{start}%FF/film/1/a"), "signature_invalid"),
        // Otherwise every page would have more URLs, which a proxy in front does not know.
        (format!("/_signed/{TOKEN}/open"), "signature_invalid"),
    ];
    for (link, want) in rows {
        let reply = get(&edge, &link, &[("origin", "https://player.example")]).await;
        assert_eq!(refused(&reply), want, "{link}");
        assert_eq!(reply.header("access-control-allow-origin"), Some("*"));
    }
    let url = format!("{}{start}/open", edge.url());
    assert_eq!(
        refused(&Client::request(Method::DELETE, &url, &[], "".into()).await),
        "signature_only_reads"
    );
    assert_eq!(Client::get(&url).await.text(), "video");
    edge.get("/_signed/contracts/1.pdf").await;
    assert_eq!(list_paths(&origin), ["/open", "/_signed/contracts/1.pdf"]);
}

#[tokio::test]
async fn other_access_rules_apply_at_the_edge_its_function_and_its_shield() {
    let start = sign_directory("/", &[]).await;
    let (_file, table) = function("return fetch(request)");
    for (setting, credentials, refusal, table) in
        [(PASSWORDS, ANNA, 401, ""), (NETWORKS, OFFICE, 403, &*table)]
    {
        let origin = start_origin().await;
        origin.script("/staff/pay", cacheable("pay"));
        let other_key = rule("/music/*", &SIGNED.replace("0123", "3210"));
        let text = rule("/film/*", SIGNED) + &other_key + &rule("/staff/*", setting) + table;
        let [edge, _shield] = start_shielded(&origin, &text).await;
        let link = format!("{start}/staff/pay");
        assert_eq!(get(&edge, &link, &[credentials]).await.text(), "pay");
        assert_eq!(origin.all_requests()[0].headers.get_all("cdn-loop").iter().count(), 2);
        assert_eq!(edge.get(&link).await.status, refusal);
        assert_eq!(refused(&edge.get(&format!("{start}/music/a")).await), "signature_invalid");
        for disguised in
            [format!("{start}{link}"), format!("/.{link}"), link.replacen('_', "%5F", 1)]
        {
            assert_ne!(edge.get(&disguised).await.text(), "pay", "{disguised}");
        }
    }
}

#[tokio::test]
async fn a_function_sees_no_signature_and_fetches_only_within_it() {
    let (_file, table) = function(
        "const to = url.searchParams.get('to'); return to ? fetch(new URL(to, url)) : new Response(url.pathname)",
    );
    let (_origin, edge) = start_site(&table).await;
    let link = sign(&["/film/1/a", "--in-path"]).await;
    assert_eq!(edge.get(&link).await.text(), "/film/1/a");
    assert_eq!(edge.get(&format!("{link}?to=b")).await.text(), "video");
    assert_eq!(refused(&edge.get(&format!("{link}?to=/film/2/b")).await), "signed_for_other_path");
}

#[tokio::test]
async fn redirects_keep_the_signature_only_inside_its_directory() {
    let text = rule("/film/1/old", "redirect = { to = '/film/1/new' }")
        + &rule("/watch/*", "rewrite = '/film/$1'");
    let (origin, edge) = start_site(&text).await;
    let rows = [
        ("/film/1/b?q#t", "START/film/1/b?q#t"),
        ("hd/b", "START/film/1/hd/b"),
        ("https://shop.example/film/1/b", "https://shop.exampleSTART/film/1/b"),
        ("../../sorry", "/sorry"),
        ("/film/2/b", "/film/2/b"),
        ("http://shop.example/film/1/b", "START/film/1/b"), // a path, so it stays on TLS
        ("//other.example/film/1/b", "//other.example/film/1/b"),
    ];
    let headers = [("host", "shop.example"), ("x-forwarded-proto", "https")];
    // The second viewer gets the cached redirects.
    for expires in ["1h", "2h"] {
        let start = sign_directory("/film/1/", &["--expires", expires]).await;
        for (number, (location, want)) in rows.into_iter().enumerate() {
            let path = format!("/film/1/{number}");
            origin.script(
                &path,
                status(302).header("location", location).header("cache-control", "max-age=3600"),
            );
            let reply = get(&edge, &format!("{start}{path}"), &headers).await;
            assert_eq!(reply.header("location"), Some(&*want.replace("START", &start)));
            assert_eq!(origin.count(&path), 1);
        }
        let by_rule = edge.get(&format!("{start}/film/1/old")).await;
        assert_eq!(by_rule.header("location"), Some(&*format!("{start}/film/1/new")));
    }
    let start = sign_directory("/watch/1/", &[]).await;
    let rewritten = edge.get(&format!("{start}/watch/1/0")).await;
    assert_eq!(rewritten.header("location"), Some(&*format!("{start}/watch/1/b?q#t")));
}

#[tokio::test]
async fn commands_and_the_front_door_accept_signed_links() {
    let (origin, home) = (start_origin().await, tempfile::tempdir().unwrap());
    let file = home.path().join("site.toml");
    std::fs::write(&file, format!("origin = '{}'\n{}", origin.url(), rule("/film/*", SIGNED)))
        .unwrap();
    let cluster = Cluster::start(&[file.to_str().unwrap()]).await;
    let (path, front) = ("/film/1/hd/a.ts", cluster.file().site);
    let link = cluster.run_ok(&["sign", &format!("{front}{path}"), "--in-path=/film/1/"]).await;
    let link = link.trim();
    cluster.run_ok(&["seed", link]).await;
    assert_eq!(origin.count(path), 1);
    assert_eq!(Client::get(link).await.text(), "video");
    assert_eq!(Client::get(&link.replace("/hd/", "/sd/")).await.text(), "video");
    let explained = cluster.run_ok(&["explain", link, "--json"]).await;
    assert!(explained.contains("\"hit\"") && !explained.contains(TOKEN), "{explained}");
    let directory = link.strip_suffix("a.ts").unwrap();
    let purges = [
        ("--url", link),
        ("--prefix", directory),
        ("--prefix", directory.strip_prefix(&front).unwrap()),
    ];
    for (fetches, (flag, target)) in (2..).zip(purges) {
        cluster.run_ok(&["purge", flag, target, "--wait", "effective"]).await;
        assert_eq!(Client::get(link).await.text(), "video");
        assert_eq!(origin.count(path), fetches, "{flag} {target}");
    }
    assert!(!format!("{:?}", origin.all_requests()).contains(TOKEN));
}

#[tokio::test]
async fn a_prefix_purge_also_reaches_sites_that_pass_signatures_on() {
    let origin = start_origin().await;
    let edge = EdgeProcess::start(&origin, |edge| {
        site(&rule("/film/*", SIGNED))(edge);
        let plain = "name = 'plain'\nhosts = ['plain.test']\norigins = ['origin-1']";
        edge.site.push(toml::from_str(plain).unwrap());
    })
    .await;
    let link = sign(&["/film/1/a", "--in-path"]).await;
    let (route, headers) =
        (format!("{}/v1/purges", edge.admin()), [("content-type", "application/json")]);
    for fetches in 1..=2 {
        for host in ["plain.test", "shop.test"].repeat(2) {
            assert_eq!(get(&edge, &link, &[("host", host)]).await.text(), "video");
        }
        assert_eq!([origin.count(&link), origin.count("/film/1/a")], [fetches; 2]);
        let order = json!({ "prefix": link }).to_string();
        let reply = Client::request(Method::POST, &route, &headers, order.into()).await;
        assert!(reply.status.is_success(), "{reply:?}");
    }
}

#[tokio::test]
async fn refuses_to_sign_a_link_for_a_wrong_directory() {
    let (_origin, edge) = start_site("").await;
    let route = format!("{}/v1/signatures", edge.admin());
    let rows = [
        ("/film/1/a", "/film/1", "must start and end with"),
        ("/film/1/a", "/film/2/", "is not in the directory"),
        ("/film/1/../a", "/film/1/", "as a segment"),
    ];
    for (url, directory, want) in rows {
        let ended = Process::run(&["sign", url, &format!("--in-path={directory}")]).await;
        assert!(ended.status.code() == Some(2) && ended.stderr.contains(want), "{ended:?}");
        let order = json!({"url": url, "expires": 1, "in_path": directory}).to_string();
        let reply = Client::request(
            Method::POST,
            &route,
            &[("content-type", "application/json")],
            order.into(),
        )
        .await;
        assert!(reply.status == 400 && reply.text().contains(want), "{reply:?}");
    }
}
