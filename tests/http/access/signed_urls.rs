//! Signed URLs and cookies before a cache.

use meridian_tests::client::{Client, Reply};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::Process;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use tempfile::TempDir;

use crate::rules::rules;

const KEY: &str = "0123456789abcdef0123456789abcdef";
const RULE: &str = "[[rule]]\nname = 'film'\nwhen = { path = ['/film/*'] }\n\
                    signed = { keys = ['fedcba9876543210fedcba9876543210', \
                    '0123456789abcdef0123456789abcdef'], cookie = 'film' }";

/// What `meridian sign` prints.
pub(super) async fn sign(words: &[&str]) -> String {
    let home = TempDir::new().unwrap();
    let key = home.path().join("key");
    std::fs::write(&key, format!("{KEY}\r\n")).unwrap();
    let ended =
        Process::run(&[&["sign", "--key", key.to_str().unwrap()][..], words].concat()).await;
    assert!(ended.status.success(), "{ended:?}");
    ended.stdout.trim().to_owned()
}

async fn site() -> (ScriptedOrigin, EdgeProcess) {
    let origin = ScriptedOrigin::start().await;
    for path in ["/film/1.mp4", "/film/1.mp4?q=1", "/film/2.mp4"] {
        origin.script(path, ok(path).header("cache-control", "max-age=60"));
    }
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.access_log = Some(toml::from_str("to = 'access.log'").unwrap());
        edge.site[0].cache_status_key = true;
        rules(RULE)(edge);
    })
    .await;
    (origin, edge)
}

pub(super) fn refused(reply: &Reply) -> String {
    assert_eq!(reply.status, 403, "{reply:?}");
    reply.problem_code()
}

#[tokio::test]
async fn signatures_are_not_part_of_what_is_stored() {
    let (origin, edge) = site().await;
    for (path, hits) in [("/film/1.mp4", [false, true]), ("/film/1.mp4?q=1", [false, true])] {
        for (lifetime, is_hit) in ["1h", "2h"].into_iter().zip(hits) {
            let url = sign(&[path, "--expires", lifetime]).await;
            let reply = edge.get(&url).await;
            assert_eq!((reply.status.as_u16(), reply.text()), (200, path), "{url}: {reply:?}");
            assert_eq!(reply.cache_status().contains("hit"), is_hit, "{}", reply.cache_status());
            assert!(!reply.cache_status().contains("mac="), "{}", reply.cache_status());
        }
        assert_eq!(origin.count(path), 1, "{path}");
    }
    let url = sign(&["/film/1.mp4"]).await.replace('&', "%26");
    let question = format!("{}/v1/explain?url={url}", edge.admin());
    let explained = Client::get(&question).await;
    assert!(!explained.text().contains("mac="), "{}", explained.text());
    assert_eq!(explained.json()["next"]["decision"], "hit", "{}", explained.text());
    let logged = eventually("the requests are logged", WAIT_TIMEOUT, async || {
        let text = std::fs::read_to_string(edge.home().join("access.log")).ok()?;
        (text.matches("/film/1.mp4").count() >= 4).then_some(text)
    });
    assert!(!logged.await.contains("mac="));
}

#[tokio::test]
async fn a_link_opens_only_its_own_query() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("file").header("cache-control", "max-age=60"));
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.site[0].query.drop = vec!["utm_*".to_owned()];
        rules(RULE)(edge);
    })
    .await;
    let body = r#"{"url": "/film/download?id=1&utm_source=mail", "expires": 4000000000}"#;
    let api = format!("{}/v1/signatures", edge.admin());
    let by_edge = Client::request(http::Method::POST, &api, &[], body.into()).await.json();
    let by_edge =
        format!("/film/download?id=1&signature={}", by_edge["signature"].as_str().unwrap());
    for link in [sign(&["/film/download?id=1"]).await, by_edge] {
        for same in [link.clone(), format!("{link}&utm_medium=x"), link.replace('?', "?utm_id=2&")]
        {
            assert_eq!(edge.get(&same).await.text(), "file", "{same}");
        }
        let others = [
            link.replace("id=1", "id=2"),
            link.replace("id=1&", ""),
            format!("{link}&id=2"),
            format!("{link}&utm_a=1;id=2"),
        ];
        for other in others {
            assert_eq!(refused(&edge.get(&other).await), "signature_invalid", "{other}");
        }
    }
    let without_query = sign(&["/film/download"]).await;
    assert_eq!(refused(&edge.get(&format!("{without_query}&id=2")).await), "signature_invalid");
    assert_eq!(origin.all_requests().len(), 1);
}

#[tokio::test]
async fn a_link_opens_the_whole_site_only_on_request() {
    let ended = Process::run(&["sign", "/master.m3u8", "--in-path", "--key", "unread"]).await;
    assert!(!ended.status.success() && ended.stderr.contains("--in-path=/"), "{ended:?}");
    assert!(sign(&["/master.m3u8", "--in-path=/"]).await.starts_with("/_signed/"));
}

#[tokio::test]
async fn no_header_leads_from_a_signed_path_to_another() {
    let (origin, edge) = site().await;
    origin.script("/film/live", ok("live").header("cache-control", "no-store"));
    let headers = [("x-original-url", "/film/2.mp4"), ("x_rewrite_url", "/film/2.mp4")];
    for words in [&["/film/live"][..], &["/film/live", "--in-path"]] {
        let url = format!("{}{}", edge.url(), sign(words).await);
        // The second request is not shared, so it keeps the headers that a shared fetch loses.
        for _ in 0..2 {
            assert_eq!(Client::get_with(&url, &headers).await.text(), "live");
            let seen = origin.all_requests().pop().unwrap();
            assert_eq!(headers.map(|(name, _)| seen.header(name)), [None; 2], "{words:?}");
        }
    }
}

#[tokio::test]
async fn refusals_name_their_cause() {
    let (origin, edge) = site().await;
    let url = sign(&["/film/1.mp4"]).await;
    let other = url.replace("1.mp4", "2.mp4");
    let elsewhere = sign(&["/film/1.mp4", "--address", "192.0.2.7"]).await;
    let here = sign(&["/film/1.mp4", "--address", "127.0.0.0/8"]).await;
    let prefix = sign(&["/film/2", "--prefix"]).await.replace("/film/2?", "/film/1.mp4?");
    let late = "/film/1.mp4?signature=expires=1~mac=\
                549017640d6bce288231ac64d2bedf2edad7fab1f951ed7b176bb522db4e2b19";
    let rows = [
        ("/film/1.mp4", "not_signed"),
        (other.as_str(), "signature_invalid"),
        (late, "signature_expired"),
        (elsewhere.as_str(), "signed_for_other_address"),
        (prefix.as_str(), "signed_for_other_path"),
    ];
    for (url, want) in rows {
        assert_eq!(refused(&edge.get(url).await), want, "{url}");
    }
    assert_eq!(edge.get(&here).await.status, 200);
    let claim = [("x-forwarded-for", "192.0.2.7")];
    let reply = Client::get_with(&format!("{}{elsewhere}", edge.url()), &claim).await;
    assert_eq!(refused(&reply), "signed_for_other_address", "clients do not choose their address");
    let whole = format!("{}{url}", edge.url());
    let reply = Client::request(http::Method::DELETE, &whole, &[], "".into()).await;
    assert_eq!(refused(&reply), "signature_only_reads");
    let other_method = [("x-http-method-override", "DELETE")];
    let reply = Client::get_with(&format!("{}{url}", edge.url()), &other_method).await;
    assert_eq!(refused(&reply), "signature_only_reads");
    assert_eq!(origin.count("/film/1.mp4"), 1, "only what was signed reaches it");
}

#[tokio::test]
async fn a_signed_cookie_opens_all_segments_of_a_video() {
    let (origin, edge) = site().await;
    let line = sign(&["/film/", "--prefix", "--cookie", "--name", "film"]).await;
    let (cookie, attributes) = line.split_once("; ").unwrap();
    assert_eq!(attributes, "Path=/film/; Max-Age=3600; HttpOnly; SameSite=Lax");
    for path in ["/film/1.mp4", "/film/2.mp4"] {
        let fields = [("cookie", format!("a=1; {cookie}; b=2"))];
        let fields = fields.each_ref().map(|(name, value)| (*name, value.as_str()));
        let reply = Client::get_with(&format!("{}{path}", edge.url()), &fields).await;
        assert_eq!(reply.text(), path, "{reply:?}");
        assert_eq!(origin.requests(path)[0].header("cookie"), Some("a=1; b=2"));
    }
}
