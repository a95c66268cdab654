//! Neither a web page in a local browser nor another account can use the listeners of `up`.

use http::Method;
use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::tokens::ANONYMOUS;

#[tokio::test]
async fn loopback_listeners_refuse_foreign_pages_and_changes_without_a_token() {
    let cluster = Cluster::start(&["--regions", "fra", "--replicas", "1"]).await;
    let file = cluster.file();
    let (edge, origin, net) = (&file.edges[0], &file.origins[0], file.net.as_deref().unwrap());
    let delay = r#"{"action":"delay","a":"fra","b":"origin","delay":"1s"}"#;
    let changes = [
        (Method::PUT, format!("{}/v1/faults", origin.admin()), r#"{"faults":[{"status":404}]}"#),
        (Method::POST, format!("{net}/v1/links"), delay),
    ];
    for (method, url, body) in changes {
        assert_eq!(
            Client::request(method, &url, &[ANONYMOUS], body.into()).await.status,
            401,
            "{url}"
        );
    }
    let replica = &file.controls[0].url;
    let reads = [
        format!("{}/v1/faults", origin.admin()),
        format!("{replica}/v1/edges"),
        format!("{replica}/metrics"),
        format!("{}/metrics", edge.admin()),
    ];
    for url in reads {
        let (browser, program) = (("user-agent", "Mozilla/5.0"), ("user-agent", "Prometheus/3.0"));
        let rows = [
            ("127.0.0.1", browser, 200),
            ("localhost", browser, 200),
            ("[::1]", browser, 200),
            ("alias.example", program, 200),
            ("evil.example", browser, 403),
        ];
        for (host, agent, want) in rows {
            let reply = Client::get_with(&url, &[("host", host), agent]).await;
            assert_eq!(reply.status, want, "{host} {url}: {reply:?}");
        }
    }
    let reply = Client::get(&format!("{}/", edge.url)).await;
    assert_eq!(reply.status, 200, "nothing has changed");
}
