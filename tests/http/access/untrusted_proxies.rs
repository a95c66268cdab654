//! What a peer cannot claim unless it is a trusted proxy.

use http::Method;
use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::raw_client::{RawClient, RawEvent};

use crate::access::fixtures::{ANNA, PASSWORDS, cacheable, rule, site, start_shielded};

/// Starts a cluster with the site `text`. Returns it with the URLs of its edge and its front door.
async fn start_cluster(origin: &ScriptedOrigin, text: &str) -> (Cluster, [String; 2]) {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("site.toml");
    std::fs::write(&file, format!("origin = '{}'\n{text}", origin.url())).unwrap();
    let cluster =
        Cluster::start(&[file.to_str().unwrap(), "--regions", "fra", "--replicas", "1"]).await;
    let urls = [cluster.edge("fra").url, cluster.file().site];
    (cluster, urls)
}

#[tokio::test]
async fn an_unlisted_balancer_lets_nobody_into_its_network() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(cacheable("page"));
    let text = [
        rule("/allow", "networks.allow = ['127.0.0.0/8']"),
        rule("/deny", "networks.deny = ['127.0.0.0/8']"),
        rule("/other", "networks.deny = ['192.0.2.0/24']"),
        rule("/unless", &format!("{PASSWORDS}\nunless.network = ['127.0.0.0/8']")),
        rule("/cancel", PASSWORDS),
        "[[rule]]\nwhen = { path = '/cancel', network = '127.0.0.0/8' }\nbasic_auth = {}\n"
            .to_owned(),
        "[[rule]]\nwhen = { path = '/block', network = '127.0.0.0/8' }\nrespond.status = 410\n"
            .to_owned(),
    ];
    let (_cluster, urls) = start_cluster(&origin, &text.concat()).await;
    let rows = [
        // path, status for a direct client, and through a proxy
        ("/allow", 200, 403),
        ("/deny", 403, 403),
        ("/other", 200, 200),
        ("/unless", 200, 401),
        ("/cancel", 200, 401),
        ("/block", 410, 410),
    ];
    for url in urls {
        for header in [("x-forwarded-for", "198.51.100.9"), ("forwarded", "for=198.51.100.9")] {
            for (path, direct, proxied) in rows {
                let page = format!("{url}{path}");
                assert_eq!(Client::get(&page).await.status, direct, "{page}");
                let reply = Client::get_with(&page, &[header]).await;
                assert_eq!(reply.status, proxied, "{page} with {header:?}");
                assert_eq!(reply.text().contains("accept.trusted_proxies"), path == "/allow");
            }
            let reply = Client::get_with(&format!("{url}/unless"), &[header, ANNA]).await;
            assert_eq!(reply.text(), "page");
        }
    }
}

#[tokio::test]
async fn a_forward_proxy_with_a_public_address_stands_for_its_clients() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(cacheable("page"));
    let text = rule("/*", "networks.allow = ['10.0.0.0/8', '11.0.0.0/8']");
    let edge = EdgeProcess::start(&origin, site(&text)).await;
    for (peer, status) in [("11.0.0.1", 200), ("10.0.0.1", 403)] {
        let mut client = RawClient::connect(edge.url()).await;
        let request = format!(
            "PROXY TCP4 {peer} 127.0.0.1 1 2\r\n\
             GET / HTTP/1.1\r\nHost: a\r\nX-Forwarded-For: 192.168.0.7\r\n\r\n"
        );
        client.send(request.as_bytes()).await;
        let RawEvent::Response(response) = client.next_event().await else { panic!("no response") };
        assert_eq!(response.status, status, "{peer}");
    }
}

const CLAIMS: [&str; 10] = [
    "remote-email",
    "remote_name",
    "remote.name",
    "x-forwarded-user",
    "x-auth-request-email",
    "x-webauth-user",
    "x-ssl-client-dn",
    "client-cert",
    "cf-connecting-ip",
    "fastly-client-ip",
];

/// Sends all `names` to `url`, and returns those that the origin gets.
async fn list_forwarded<'n>(
    origin: &ScriptedOrigin,
    method: Method,
    url: &str,
    names: &[&'n str],
) -> Vec<&'n str> {
    let headers: Vec<_> = names.iter().map(|name| (*name, "root")).collect();
    let before = origin.count("/a");
    Client::request(method, &format!("{url}/a"), &headers, "".into()).await;
    let seen = origin.requests("/a").remove(before);
    names.iter().copied().filter(|name| seen.header(name).is_some()).collect()
}

#[tokio::test]
async fn only_a_trusted_proxy_says_who_the_client_is() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a").header("cache-control", "no-store"));
    let text = "[[rule]]\nkey_headers = 'CF-IPCountry'\n\
                rate_limits = { rate = '1000/s', by = 'header:X-Remote-Tenant' }\n\
                [[rule]]\nwhen.header = { name = 'Remote-Debug' }\nbypass = true";
    let (_cluster, urls) = start_cluster(&origin, text).await;
    let read = ["cf-ipcountry", "x-remote-tenant", "remote-debug"];
    let sent = [&CLAIMS[..], &read, &["cf_ipcountry", "x.real.ip"]].concat();
    for url in urls {
        for method in [Method::GET, Method::POST] {
            assert_eq!(list_forwarded(&origin, method, &url, &sent).await, read, "{url}");
        }
    }
    let [trusting, _shield] = start_shielded(&origin, "").await;
    assert_eq!(list_forwarded(&origin, Method::GET, trusting.url(), &CLAIMS).await, CLAIMS);
}
