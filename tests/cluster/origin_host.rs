//! The host that an application gets from `meridian up`.

use std::fs;

use bytes::Bytes;
use http::{Method, Request};
use meridian_control_tls::config::for_origins;
use meridian_control_tls::roots;
use meridian_tests::client::Client;
use meridian_tests::cluster::{Cluster, address};
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::tls::tls_handshake;
use tokio::net::TcpStream;

/// Its page has the `Host` and `X-Forwarded-Host` that it got.
async fn start_origin() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("", |seen| {
        let hosts = ["host", "x-forwarded-host"].map(|name| seen.header(name).unwrap_or("none"));
        ok(hosts.join(" ")).header("cache-control", "max-age=600")
    });
    origin
}

fn name_localhost(url: &str) -> String {
    address(url).replace("127.0.0.1", "localhost")
}

/// Each visitor at `url` gets a page that was made for its own host, with either method.
async fn assert_own_hosts(url: &str) {
    let page = format!("{url}/page");
    let hosts = ["other.example", address(url), &name_localhost(url)];
    for method in [Method::POST, Method::GET, Method::GET] {
        for host in hosts {
            let reply = Client::request(method.clone(), &page, &[("host", host)], "".into()).await;
            assert_eq!(reply.text(), format!("{host} {host}"), "{method}");
        }
    }
}

#[tokio::test]
async fn up_sends_the_clients_host_with_every_method() {
    let origin = start_origin().await;
    let cluster = Cluster::start(&[&origin.url()]).await;
    assert_own_hosts(&cluster.file().site).await;
    check_https_host(&cluster).await;
    check_login(&cluster, &origin).await;
}

#[tokio::test]
async fn up_sends_the_clients_host_for_a_site_file() {
    let origin = start_origin().await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("site.toml");
    fs::write(&file, format!("origin = '{}'", origin.url())).unwrap();
    let cluster = Cluster::start(&[file.to_str().unwrap()]).await;
    assert_own_hosts(&cluster.file().site).await;
}

/// A connection to `https://localhost` at the site's port, and that host.
async fn connect_over_https(cluster: &Cluster) -> (Client, String) {
    let https = cluster.file().https.unwrap();
    let host = name_localhost(&https);
    let ca = fs::read(cluster.home().join(".local/share/meridian/ca/ca.pem")).unwrap();
    let config = for_origins(roots::from_pem(&ca).unwrap(), None, false).unwrap();
    let stream = TcpStream::connect(address(&https)).await.unwrap();
    let stream = tls_handshake(stream, "localhost", config).await.unwrap();
    (Client::http1_over("https", &host, stream).await.unwrap(), host)
}

#[tokio::test]
async fn seeds_and_outage_checks_mean_the_page_that_a_visitor_of_their_url_gets() {
    let origin = start_origin().await;
    let cluster = Cluster::start(&[&origin.url(), "--regions", "fra,iad", "--shield", "iad"]).await;
    let site = cluster.file().site;
    let host = name_localhost(&cluster.file().https.unwrap());
    let url = format!("https://{host}/p");
    let seed = async |url: &str| {
        let ended = cluster.run(&["seed", url]).await;
        assert!(ended.status.success(), "{ended:?}");
        ended.stderr
    };
    let is_served = async |url: &str| {
        cluster.run(&["outage", "--url", url, "--min", "100%"]).await.status.success()
    };

    // The origin's own address, as in its sitemap, stands for that of the site.
    for url in ["/p", &format!("{}/q", origin.url())] {
        assert!(!seed(url).await.contains("Nobody"), "a new site has no visitors at any host");
    }
    assert!(Client::get(&format!("{site}/q")).await.is_hit());
    assert!(is_served(&format!("{site}/p")).await);
    assert!(is_served("http://127.0.0.1/p").await, "as `meridian traffic` names it");
    for other in [&url, "http://localhost:1/p", &format!("https://{}/p", address(&site))] {
        assert!(!is_served(other).await, "{other}");
    }

    let warning = format!("Nobody has visited https://{host}. Visitors use {site}, ");
    assert!(seed(&url).await.contains(&warning));
    assert!(is_served(&url).await);
    let report = cluster.run_ok(&["outage", "--url", &url]).await;
    assert!(report.replace("\n  ", " ").contains(&warning), "{report}");

    drop(origin);
    let (mut visitor, _) = connect_over_https(&cluster).await;
    let reply = visitor.send(Request::get("/p").body(Bytes::new()).unwrap()).await.unwrap();
    assert_eq!(reply.text(), format!("{host} {host}"), "{reply:?}");
    assert!(!cluster.run_ok(&["outage", "--url", &url]).await.contains("Nobody"));
}

/// `up` sends the host of its HTTPS address.
async fn check_https_host(cluster: &Cluster) {
    let (mut client, host) = connect_over_https(cluster).await;
    for method in [Method::POST, Method::GET] {
        let request = Request::builder().method(&method).uri("/page").body(Bytes::new()).unwrap();
        assert_eq!(
            client.send(request).await.unwrap().text(),
            format!("{host} {host}"),
            "{method}"
        );
    }
}

#[tokio::test]
async fn edge_ports_and_commands_mean_the_visitors_page() {
    let origin = start_origin().await;
    let words = [&origin.url(), "--regions", "fra,iad", "--edges", "2", "--shield", "iad"];
    let cluster = Cluster::start(&words).await;
    check_edge_ports(&cluster, &origin).await;
    check_commands(&cluster, &origin).await;
}

/// Seeds, shields, load and purges mean the visitor's page.
async fn check_commands(cluster: &Cluster, origin: &ScriptedOrigin) {
    let site = cluster.file().site;
    let page = format!("{site}/item");
    cluster.run_ok(&["seed", "/item"]).await;
    assert!(cluster.run_ok(&["explain", "/item"]).await.contains("next    hit"));
    let paths = cluster.home().join("paths");
    fs::write(&paths, "/item\n").unwrap();
    cluster.run_ok(&["load", "--paths", paths.to_str().unwrap(), "--requests", "20"]).await;
    cluster.run_ok(&["load", "--trace", paths.to_str().unwrap()]).await;
    Client::get(&page).await;
    assert_eq!(origin.count("/item"), 1);

    let localhost = name_localhost(&site);
    for url in ["/item", &page, &format!("http://{localhost}/item")] {
        Client::get_with(&page, &[("host", &localhost)]).await;
        cluster.run_ok(&["purge", "--url", url, "--wait", "effective", "--timeout", "30s"]).await;
        let before = origin.count("/item");
        for host in [address(&site), &localhost] {
            Client::get_with(&page, &[("host", host)]).await;
        }
        assert_eq!(origin.count("/item"), before + 2, "{url}");
    }
}

/// The ports of the edges share seeds shields and region caches.
async fn check_edge_ports(cluster: &Cluster, origin: &ScriptedOrigin) {
    let file = cluster.file();
    cluster.run_ok(&["seed", "/page?seeded"]).await;
    let site = address(&file.site);
    for edge in &file.edges {
        for path in ["/page?seeded", "/page?visited"] {
            assert_eq!(edge.get(path).await.text(), format!("{site} {site}"), "{}", edge.name);
        }
    }
    assert_eq!(origin.all_requests().len(), 2);
    cluster.run_ok(&["outage", "--url", "/page?visited", "--min", "100%"]).await;

    let localhost = name_localhost(&file.site);
    cluster.run_ok(&["seed", &format!("http://{localhost}/page")]).await;
    for edge in &file.edges {
        let host = name_localhost(&edge.url);
        let reply = Client::get_with(&format!("{}/page", edge.url), &[("host", &host)]).await;
        assert!(reply.is_hit(), "{reply:?}");
        assert_eq!(reply.text(), format!("{localhost} {localhost}"));
    }
}

/// A login at the port of an edge has one host and no foreign origin.
/// Jupyter names its cookie after `Host`, and Django compares `Origin` with it.
async fn check_login(cluster: &Cluster, origin: &ScriptedOrigin) {
    origin.script_fn("/login", |seen| {
        ok(["host", "origin", "referer"].map(|name| seen.header(name).unwrap()).join(" "))
    });
    let edge = cluster.edge("fra").url;
    let site = cluster.file().site;
    let send = async |method: Method, host: &str, from: &str, more: &[(&str, &str)]| {
        let referer = format!("{from}/form");
        let headers = [&[("host", host), ("origin", from), ("referer", &referer)], more].concat();
        let reply = Client::request(method, &format!("{edge}/login"), &headers, "".into()).await;
        reply.text().to_owned()
    };
    let by_address = [&edge, &site].map(|url| address(url).to_owned());
    for [own, alias] in [by_address, [&edge, &site].map(|url| name_localhost(url))] {
        let from = format!("http://{own}");
        for method in [Method::GET, Method::POST] {
            let seen = send(method, &own, &from, &[]).await;
            assert_eq!(seen, format!("{alias} http://{alias} http://{alias}/form"));
        }
        for foreign in [format!("{from}.example"), "http://127.0.0.1:1".to_owned()] {
            let seen = send(Method::POST, &own, &foreign, &[]).await;
            assert_eq!(seen, format!("{alias} {foreign} {foreign}/form"));
        }
        let signature = [("authorization", "AWS4-HMAC-SHA256 SignedHeaders=host")];
        let seen = send(Method::PUT, &own, &from, &signature).await;
        assert_eq!(seen, format!("{own} {from} {from}/form"));
    }

    let mut client = Client::http2(&edge).await.unwrap();
    let request = Request::get("/login").header("origin", &edge).header("referer", &edge);
    let reply = client.send(request.body(Bytes::new()).unwrap()).await.unwrap();
    assert_eq!(reply.text(), format!("{} {site} {site}", address(&site)));
}
