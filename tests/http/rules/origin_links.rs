//! An origin's links lead to the client's URLs after a `rewrite`, and its redirects keep the
//! parameters that `query` drops.

use http::Method;
use meridian_config::edge::{Edge, RangeFill};
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, Script, ScriptedOrigin, ok, status};
use meridian_tests::variant::origin_url;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use crate::caching::origin_file::{File, bytes};
use crate::caching::shield::tiers;
use crate::rules::rules;

const REWRITES: &str = "[[rule]]\nname = 'a'\nrewrite = '/b/$1'\nwhen = { path = ['/a/*'] }\n\
    [[rule]]\nname = 'css'\nrewrite = ''\nwhen = { path = ['*.css'] }\n\
    [[rule]]\nname = 'beta'\nrewrite = '/beta/$1'\n\
    when = { path = ['/*'], header = [{ name = 'x-beta', matches = 'yes' }] }";

fn redirect_to(link: &str) -> Script {
    status(301).header("location", link).header("cache-control", "max-age=3600")
}

fn configure(edge: &mut Edge) {
    rules(REWRITES)(edge);
    for site in &mut edge.site {
        site.query.drop = vec!["utm_*".to_owned()];
    }
}

async fn get_location(edge: &EdgeProcess, path: &str) -> String {
    edge.get(path).await.header("location").unwrap_or_default().to_owned()
}

#[tokio::test]
async fn redirects_lead_to_the_paths_of_clients() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, configure).await;
    let (at_origin, at_edge) =
        (format!("{}/b/x", origin_url(&origin)), format!("{}/b/x", edge.url()));
    let mapped = format!("{}/a/x", edge.url());
    let rows = [
        ("/b/x/?q=1#top", "/a/x/?q=1#top"),
        (at_origin.as_str(), "/a/x"),
        (at_edge.as_str(), mapped.as_str()),
        ("x", "x"),
        ("../b/x", "/a/x"),
        ("/login", "/login"),
        ("/b/x.css", "/b/x.css"), // `/a/x.css` is not rewritten
        ("https://other.example/b/x", "https://other.example/b/x"),
        ("//other.example/b/x", "//other.example/b/x"),
    ];
    for (n, (link, want)) in rows.into_iter().enumerate() {
        origin.script(&format!("/b/{n}"), redirect_to(link));
        for from in ["miss", "hit"] {
            assert_eq!(get_location(&edge, &format!("/a/{n}")).await, want, "{from} {link}");
        }
        assert_eq!(origin.count(&format!("/b/{n}")), 1, "{link}");
        let url = format!("{}/a/{n}", edge.url());
        let posted = Client::request(Method::POST, &url, &[], "x".into()).await;
        assert_eq!(posted.header("location"), Some(want), "POST {link}");
    }
    assert_eq!(get_location(&edge, "/b/0").await, "/b/x/?q=1#top", "without a rewrite");
}

#[tokio::test]
async fn mapped_links_stay_on_the_site() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, configure).await;
    let rows = [("/beta/x", "/x"), ("/beta//other.example", "/.//other.example")];
    for (n, (link, want)) in rows.into_iter().enumerate() {
        origin.script(&format!("/beta/{n}"), redirect_to(link));
        let reply = Client::get_with(&format!("{}/{n}", edge.url()), &[("x-beta", "yes")]).await;
        assert_eq!(reply.header("location"), Some(want));
    }
}

#[tokio::test]
async fn links_of_successful_responses_are_mapped_on_every_path() {
    let origin = ScriptedOrigin::start().await;
    let page = ok("x").header("cache-control", "max-age=3600");
    let page = page.header("content-location", "/b/x.en").header("refresh", "5; url='/b/y'");
    origin.script("/b/x", page);
    let edge = EdgeProcess::start(&origin, configure).await;
    for client in [Client::http1(edge.url()).await, Client::http2(edge.url()).await] {
        let mut client = client.unwrap();
        for _ in 0..2 {
            let reply = client.get_path("/a/x").await;
            assert_eq!(reply.header("content-location"), Some("/a/x.en"), "{reply:?}");
            assert_eq!(reply.header("refresh"), Some("5; url='/a/y'"), "{reply:?}");
        }
    }
    assert_eq!(origin.count("/b/x"), 1);

    let file = File::at(&origin, "/b/film", bytes(3 << 20, 1), "\"1\"");
    file.says("content-location", &format!("{}/b/film.mp4", origin_url(&origin)));
    let sliced = EdgeProcess::start(&origin, |edge| {
        configure(edge);
        edge.site[0].range_fill = Some(RangeFill::Slices);
    })
    .await;
    let url = format!("{}/a/film", sliced.url());
    let part = Client::get_with(&url, &[("range", "bytes=0-9")]).await;
    assert_eq!((part.status.as_u16(), part.header("content-location")), (206, Some("/a/film.mp4")));
}

#[tokio::test]
async fn links_are_mapped_once_around_a_function() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/b/x", redirect_to("/b/y"));
    origin.script("/b/y", ok("y"));
    let code = "export default { fetch(request) {
        return fetch(request, { redirect: request.headers.get('x-redirect') });
    } };";
    let file = tempfile::Builder::new().suffix(".js").tempfile().unwrap();
    std::fs::write(file.path(), code).unwrap();
    let edge = EdgeProcess::start(&origin, |edge| {
        configure(edge);
        edge.site[0].function = Some(toml::from_str(&format!("file = {:?}", file.path())).unwrap());
    })
    .await;
    let url = format!("{}/a/x?utm_id=1", edge.url());
    let manual = Client::get_with(&url, &[("x-redirect", "manual")]).await;
    assert_eq!(manual.header("location"), Some("/a/y?utm_id=1"));
    assert_eq!(Client::get_with(&url, &[("x-redirect", "follow")]).await.text(), "y");
}

#[tokio::test]
async fn each_client_keeps_its_own_dropped_parameters() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, configure).await;
    let own = format!("{}/new", edge.url());
    let rows = [
        // link; with `@` for the client's parameter
        ("/new", "/new?@".to_owned()),
        ("/new?id=2#top", "/new?id=2&@#top".to_owned()),
        ("/new?utm_id=origin", "/new?utm_id=origin".to_owned()),
        (own.as_str(), format!("{own}?@")),
        ("https://other.example/new", "https://other.example/new".to_owned()),
        ("http://127.0.0.1:1/new", "http://127.0.0.1:1/new".to_owned()),
    ];
    for (n, (link, want)) in rows.into_iter().enumerate() {
        let path = format!("/{n}?id=1");
        origin.script(&path, redirect_to(link));
        for parameter in ["utm_id=first", "utm_id=second"] {
            let got = get_location(&edge, &format!("{path}&{parameter}")).await;
            assert_eq!(got, want.replace('@', parameter));
        }
        assert_eq!(get_location(&edge, &path).await, link);
        assert_eq!(origin.count(&path), 1, "{link}");
    }
    origin.script("/private", status(302).header("location", "/new"));
    for _ in 0..2 {
        assert_eq!(get_location(&edge, "/private?utm_id=1").await, "/new?utm_id=1");
    }
}

#[tokio::test]
async fn collapsed_requests_keep_their_own_dropped_parameters() {
    let (origin, gate) = (ScriptedOrigin::start().await, Gate::closed());
    origin.script("/old", redirect_to("/new").wait_for(&gate));
    let edge = EdgeProcess::start(&origin, configure).await;
    let release = async {
        eventually("both requests wait", WAIT_TIMEOUT, async || {
            (edge.metric("edge_requests_in_flight").await >= 2.0).then_some(())
        })
        .await;
        gate.open();
    };
    let (one, two, ()) = tokio::join!(
        get_location(&edge, "/old?utm_id=1"),
        get_location(&edge, "/old?utm_id=2"),
        release
    );
    assert_eq!((&*one, &*two, origin.count("/old")), ("/new?utm_id=1", "/new?utm_id=2", 1));
}

#[tokio::test]
async fn an_origin_that_receives_the_parameters_may_remove_them() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/page?utm_id=1", redirect_to("/page"));
    let edge = EdgeProcess::start(&origin, |edge| {
        configure(edge);
        rules("[[rule]]\nname = 'all'\nbypass = true")(edge);
    })
    .await;
    assert_eq!(get_location(&edge, "/page?utm_id=1").await, "/page");
}

#[tokio::test]
async fn redirects_are_adjusted_once_through_a_shield() {
    let tiers = tiers(configure).await;
    tiers.origin.script("/b/x", redirect_to(&format!("{}/b/y", origin_url(&tiers.origin))));
    assert_eq!(get_location(&tiers.shield, "/a/x?utm_id=1").await, "/a/y?utm_id=1");
    // The other edge forwards a HEAD unchanged, and the shield answers it from its cache.
    let url = format!("{}/a/x?utm_id=2", tiers.child.url());
    let head = Client::request(Method::HEAD, &url, &[], "".into()).await;
    assert_eq!(head.header("location"), Some("/a/y?utm_id=2"));
    for query in ["?utm_id=3", "?utm_id=4", ""] {
        let got = get_location(&tiers.child, &format!("/a/x{query}")).await;
        assert_eq!(got, format!("/a/y{query}"));
    }
    assert_eq!(tiers.origin.count("/b/x"), 1);
}

#[tokio::test]
async fn the_prefix_of_a_proxy_stays_before_the_mapped_path() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/b/x", redirect_to("/shop/b/y"));
    let edge = EdgeProcess::start(&origin, |edge| {
        configure(edge);
        edge.accept.trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()].into();
    })
    .await;
    let url = format!("{}/a/x", edge.url());
    let reply = Client::get_with(&url, &[("x-forwarded-prefix", "/shop")]).await;
    assert_eq!(reply.header("location"), Some("/shop/a/y"));
}
