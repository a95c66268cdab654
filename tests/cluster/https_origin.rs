//! A cluster before a web server that answers only over https, while its clients use http.

use bytes::Bytes;
use http::{Method, StatusCode};
use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::origin::{ReceivedRequest, ScriptedOrigin, ok, status};
use meridian_tests::process::Process;
use meridian_tests::tls_relay::{CloseMode, TestAuthority, TlsRelay, with_http2};

#[tokio::test]
async fn clients_of_an_https_site_stay_in_the_cluster() {
    let (authority, origin) = (TestAuthority::new(), ScriptedOrigin::start().await);
    let server = authority.server("localhost");
    let relay = TlsRelay::in_front_of(&origin.address(), server, CloseMode::Clean).await;
    let url = format!("https://localhost:{}", relay.address().rsplit_once(':').unwrap().1);

    // It believes what proxies say, as behind one that ends TLS.
    origin.script_fn("/account", |seen: &ReceivedRequest| {
        let own = format!("https://{}/account", seen.header("host").unwrap());
        match seen.header("x-forwarded-proto") {
            Some("https") => ok("welcome").header("strict-transport-security", "max-age=31536000"),
            _ => status(301).header("location", &own),
        }
    });
    // It compares its own address with that of the form, as Django and Rails do.
    origin.script_fn("/login", |seen: &ReceivedRequest| {
        let own = format!("https://{}", seen.header("host").unwrap());
        let cookie = "session=7; Secure; HttpOnly";
        match seen.header("origin") {
            Some(page) if page == own => {
                status(303).header("location", &format!("{own}/home")).header("set-cookie", cookie)
            }
            _ => status(403),
        }
    });
    origin.script_fn("/moved", |seen: &ReceivedRequest| {
        let own = format!("https://{}/home", seen.header("host").unwrap());
        status(301).header("location", &own).header("cache-control", "max-age=600")
    });
    origin.script("/old", status(302).header("location", &format!("{url}/new")));

    let ca = authority.origin_tls().roots;
    let arguments = [&url, "--origin-ca", ca.to_str().unwrap(), "--regions", "fra"];
    let cluster = Cluster::start(&arguments).await;
    let site = cluster.file().site;
    let reply = Client::get(&format!("{site}/account")).await;
    assert_eq!((reply.status, reply.text()), (StatusCode::OK, "welcome"));
    assert_eq!(reply.header("strict-transport-security"), None, "it would mean all of localhost");

    let login = format!("{site}/login");
    let page = [("origin", site.as_str())];
    let reply = Client::request(Method::POST, &login, &page, Bytes::from("user=a")).await;
    assert_eq!((reply.status, reply.header("location")), (StatusCode::SEE_OTHER, Some("/home")));
    assert_eq!(reply.header("set-cookie"), Some("session=7; Secure; HttpOnly"));
    let elsewhere = [("origin", "http://evil.example")];
    let reply = Client::request(Method::POST, &login, &elsewhere, Bytes::from("user=a")).await;
    assert_eq!(reply.status, StatusCode::FORBIDDEN);

    for _ in 0..2 {
        let reply = Client::get(&format!("{site}/moved")).await;
        assert_eq!(reply.header("location"), Some("/home"));
    }
    assert_eq!(origin.count("/moved"), 1);
    let reply = Client::get(&format!("{site}/old")).await;
    assert_eq!(reply.header("location"), Some("/new"));
    let said = cluster.up().stderr();
    assert!(!said.contains("cannot connect to the origin"), "{said}");
}

#[tokio::test]
async fn commands_take_https_urls() {
    let (authority, origin) = (TestAuthority::new(), ScriptedOrigin::start().await);
    let server = with_http2(authority.server("localhost"));
    let relay = TlsRelay::in_front_of(&origin.address(), server, CloseMode::Clean).await;
    let url = format!("https://localhost:{}", relay.address().rsplit_once(':').unwrap().1);
    let page = ok("page").header("cache-control", "max-age=600");
    origin.script("/a", page);
    let map = format!("<urlset><url><loc>{url}/a</loc></url></urlset>");
    origin.script("/map.xml", ok(map));
    let index = format!("<sitemapindex><sitemap><loc>{url}/map.xml</loc></sitemap></sitemapindex>");
    origin.script("/sitemap.xml", ok(index));
    let ca = authority.origin_tls().roots;
    let ca = ca.to_str().unwrap();

    let home = tempfile::tempdir().unwrap();
    let paths = home.path().join("paths");
    std::fs::write(&paths, "/a\n").unwrap();
    let load = ["load", "--target", &url, "--paths", paths.to_str().unwrap(), "--requests", "20"];
    for more in [&["--ca", ca][..], &["--ca", ca, "--http2"]] {
        let ended = Process::run(&[&load[..], more].concat()).await;
        assert!(ended.status.success(), "{more:?}: {ended:?}");
    }
    let ended = Process::run(&load).await;
    assert!(!ended.status.success() && ended.stderr.contains("unknown CA"), "{ended:?}");

    let cluster = Cluster::start(&[&url, "--origin-ca", ca, "--regions", "fra"]).await;
    let (dir, map) = (cluster.dir().to_str().unwrap(), format!("{url}/sitemap.xml"));
    let seed = ["seed", "--dir", dir, "--sitemap", &map];
    let ended = Process::run(&[&seed[..], &["--ca", ca]].concat()).await;
    assert!(ended.stdout.contains("1 URL"), "{ended:?}");
    let ended = Process::run(&seed).await;
    assert!(!ended.status.success() && ended.stderr.contains("--ca FILE"), "{ended:?}");
}
