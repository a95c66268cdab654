//! What sites demand of clients, and the scheme in keys and purges.

use http::Method;
use meridian_config::edge::Edge;
use meridian_config::tls::ClearText;
use meridian_config::units::HumanDuration;
use meridian_tests::client::{Client, get};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ReceivedRequest, ScriptedOrigin, ok, status};
use meridian_tests::tls::client_config;

use crate::https::clients::{LOCAL, ask, open};

fn demand(https: ClearText) -> impl FnOnce(&mut Edge) {
    move |edge| {
        edge.site[0].https = https;
        edge.site[0].hsts = HumanDuration::secs(300);
    }
}

#[tokio::test]
async fn clear_text_is_sent_to_https_or_refused() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a?b=%20", ok("a"));
    for (https, status) in
        [(ClearText::Allow, 200), (ClearText::Redirect, 308), (ClearText::Only, 403)]
    {
        let edge = EdgeProcess::with_tls(&origin, &[&["a.example"]], demand(https)).await;
        let port = edge.https().rsplit(':').next().unwrap();
        for method in [Method::GET, Method::POST, Method::HEAD] {
            let url = format!("{}/a?b=%20", edge.url());
            let fields = [("host", "a.example:80")];
            let reply = Client::request(method.clone(), &url, &fields, "".into()).await;
            assert_eq!(reply.status, status, "{https:?} {method}");
            let location = format!("https://a.example:{port}/a?b=%20");
            let location = (status == 308).then_some(location.as_str());
            assert_eq!(reply.header("location"), location, "{https:?}");
            assert_eq!(reply.header("strict-transport-security"), None);
        }
        let reply = ask(&edge, "a.example", "/a?b=%20").await;
        assert_eq!(reply.status, 200, "{https:?}");
    }
    assert_eq!(origin.count("/a?b=%20"), 6);
}

#[tokio::test]
async fn redirects_name_the_port_that_clients_use() {
    let origin = ScriptedOrigin::start().await;
    for (port, want) in [(443, "https://a.example/a"), (8443, "https://a.example:8443/a")] {
        let edge = EdgeProcess::with_tls(&origin, &[LOCAL], |edge| {
            demand(ClearText::Redirect)(edge);
            edge.tls.as_mut().unwrap().public_port = Some(port.try_into().unwrap());
        })
        .await;
        let reply = Client::get_with(&format!("{}/a", edge.url()), &[("host", "a.example")]).await;
        assert_eq!(reply.header("location"), Some(want));
        assert_eq!(reply.problem_code(), "use_https");
        let healthy = Client::get(&format!("{}/healthz", edge.admin())).await;
        assert_eq!(healthy.status, 200, "the admin listener is not concerned");
    }
}

#[tokio::test]
async fn proxies_report_the_scheme_of_their_clients() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a"));
    let edge = EdgeProcess::with_tls(&origin, &[LOCAL], |edge| {
        demand(ClearText::Only)(edge);
        edge.accept.trusted_proxies = vec!["127.0.0.1".parse().unwrap()].into();
    })
    .await;
    for server in [edge.url(), edge.https()] {
        for (scheme, status) in [("https", 200), ("http", 403)] {
            let fields = [("x-forwarded-proto", scheme), ("host", "a.example")];
            let reply = Client::get_with(&format!("{server}/a"), &fields).await;
            assert_eq!(reply.status, status, "{server} {scheme}");
            let hsts = (status == 200).then_some("max-age=300");
            assert_eq!(reply.header("strict-transport-security"), hsts, "{server} {scheme}");
        }
    }
}

#[tokio::test]
async fn https_responses_get_hsts() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/stored", ok("a").header("cache-control", "max-age=3600"));
    origin.script("/passed", ok("a").header("cache-control", "no-store"));
    let own = ok("a").header("strict-transport-security", "max-age=1");
    origin.script("/own", own.header("cache-control", "max-age=3600"));
    let certificates: [&[&str]; 2] = [&["a.example"], LOCAL];
    let edge = EdgeProcess::with_tls(&origin, &certificates, demand(ClearText::Allow)).await;
    for path in ["/stored", "/stored", "/passed", "/missing"] {
        let reply = ask(&edge, "a.example", path).await;
        assert_eq!(reply.header("strict-transport-security"), Some("max-age=300"), "{path}");
        for local in ["localhost", "127.0.0.1"] {
            let stream = open(&edge, "localhost", client_config(&[])).await;
            let mut client = Client::http1_over("https", local, stream).await.unwrap();
            let reply = client.send(get(path)).await.unwrap();
            assert_eq!(reply.header("strict-transport-security"), None, "{local} {path}");
        }
    }
    for _ in 0..2 {
        let reply = ask(&edge, "a.example", "/own").await;
        let said = reply.headers.get_all("strict-transport-security");
        assert!(said.iter().eq(["max-age=1"]), "{said:?}");
    }
}

#[tokio::test]
async fn schemes_are_stored_apart_and_purged_together() {
    let origin = ScriptedOrigin::start().await;
    let proto = |seen: &ReceivedRequest| {
        let proto = seen.header("x-forwarded-proto").unwrap().to_owned();
        ok(proto).header("cache-control", "max-age=3600")
    };
    origin.script_fn("/a", proto);
    let edge = EdgeProcess::with_tls(&origin, &[LOCAL], |_| {}).await;
    let over_tls = async || Client::get(&format!("{}/a", edge.https())).await.text().to_owned();
    for asked in [1, 3] {
        for count in [asked, asked] {
            assert_eq!(over_tls().await, "https");
            assert_eq!(origin.count("/a"), count);
        }
        for count in [asked + 1, asked + 1] {
            assert_eq!(edge.get("/a").await.text(), "http");
            assert_eq!(origin.count("/a"), count);
        }
        let purge = format!("{}/v1/purges", edge.admin());
        let json = [("content-type", "application/json")];
        let body = "{\"url\":\"http://localhost/a\"}".into();
        let purged = Client::request(Method::POST, &purge, &json, body).await;
        assert!(purged.status.is_success(), "{purged:?}");
    }
}

#[tokio::test]
async fn orders_over_tls_invalidate_the_page_that_their_answer_names() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a").header("cache-control", "max-age=3600"));
    origin.script("/order", ok("taken").header("location", "https://a.example/a"));
    let edge = EdgeProcess::with_tls(&origin, &[LOCAL], |_| {}).await;
    for asked in [1, 2] {
        for _ in 0..2 {
            assert_eq!(Client::get(&format!("{}/a", edge.https())).await.text(), "a");
            assert_eq!(origin.count("/a"), asked);
        }
        let order = format!("{}/order", edge.https());
        let reply =
            Client::request(Method::POST, &order, &[("host", "a.example")], "".into()).await;
        assert_eq!(reply.text(), "taken");
    }
}

#[tokio::test]
async fn links_of_an_origin_to_itself_lead_back_in_either_scheme() {
    let origin = ScriptedOrigin::start().await;
    let login = |seen: &ReceivedRequest| {
        let (proto, host) =
            (seen.header("x-forwarded-proto").unwrap(), seen.header("host").unwrap());
        let answer = status(302).header("location", &format!("{proto}://{host}/login"));
        answer.header("cache-control", "max-age=3600")
    };
    origin.script_fn("/a", login);
    let edge = EdgeProcess::with_tls(&origin, &[LOCAL], |_| {}).await;
    for server in [edge.url(), edge.https()] {
        for from in ["fetched", "stored"] {
            let reply = Client::get(&format!("{server}/a")).await;
            assert_eq!(reply.header("location"), Some("/login"), "{from} {server}");
        }
    }
    assert_eq!(origin.count("/a"), 2);
}

/// As an application does that does not trust the edge's `X-Forwarded-Proto`.
#[tokio::test]
async fn a_link_to_the_clients_own_host_keeps_tls() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/items", |seen| {
        let link = format!("http://{}/items/", seen.header("host").unwrap());
        status(307).header("location", &link).header("cache-control", "max-age=3600")
    });
    origin.script("/other", status(302).header("location", "http://other.example/"));
    let edge =
        EdgeProcess::with_tls(&origin, &[LOCAL], |edge| edge.site[0].preserve_host = true).await;
    for from in ["fetched", "stored"] {
        let reply = Client::get(&format!("{}/items", edge.https())).await;
        assert_eq!(reply.header("location"), Some("/items/"), "{from}");
    }
    let reply = Client::get(&format!("{}/other", edge.https())).await;
    assert_eq!(reply.header("location"), Some("http://other.example/"));
}

#[tokio::test]
async fn explain_finds_what_clients_over_tls_get() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a").header("cache-control", "max-age=3600"));
    let edge = EdgeProcess::with_tls(&origin, &[LOCAL], |_| {}).await;
    let key = async |url: &str| {
        let url = format!("{}/v1/explain?url={url}", edge.admin());
        Client::get(&url).await.json()["key"].as_str().unwrap().to_owned()
    };
    assert_eq!(key("/a").await, "default http  /a");
    assert_eq!(Client::get(&format!("{}/a", edge.https())).await.status, 200);
    assert_eq!(key("/a").await, "default https  /a");
    assert_eq!(edge.get("/a").await.status, 200);
    assert_eq!(key("/a").await, "default http  /a");
    assert_eq!(key("https://localhost/a").await, "default https  /a");
}
