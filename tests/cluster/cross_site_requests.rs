//! Web pages in a local browser cannot use the listeners of `up` that need no token.

use http::Method;
use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;

#[tokio::test]
async fn loopback_listeners_refuse_foreign_pages() {
    let cluster = Cluster::start(&["--regions", "fra", "--replicas", "1"]).await;
    let file = cluster.file();
    let (edge, origin) = (&file.edges[0], &file.origins[0]);
    let delay = r#"{"action":"delay","a":"fra","b":"origin","delay":"1s"}"#;
    let rows = [
        (origin.admin(), Method::PUT, "/v1/faults", r#"{"faults":[{"status":503}]}"#),
        (file.net.as_deref().unwrap(), Method::POST, "/v1/links", delay),
    ];
    for (listener, method, path, body) in rows {
        let url = format!("{listener}{path}");
        let port = listener.rsplit(':').next().unwrap();
        let ask = async |method: &Method, name: &str, more: &[(&str, &str)]| {
            let host = format!("{name}:{port}");
            let fields = [&[("host", host.as_str())], more].concat();
            let body = if *method == Method::GET { "" } else { body };
            Client::request(method.clone(), &url, &fields, body.into()).await
        };
        for name in ["127.0.0.1", "localhost", "[::1]"] {
            let health = format!("{listener}/healthz");
            let host = format!("{name}:{port}");
            assert_eq!(Client::get_with(&health, &[("host", &host)]).await.status, 200, "{host}");
        }
        let browser = [("accept-language", "en")];
        let page = [("origin", "https://evil.example"), ("sec-fetch-site", "cross-site")];
        for (method, name, fields) in [
            (&Method::GET, "evil.example", browser.as_slice()),
            (&method, "evil.example", &browser),
            (&method, "127.0.0.1", &page),
        ] {
            let reply = ask(method, name, fields).await;
            let got = (reply.status.as_u16(), reply.problem_code());
            assert_eq!(got, (403, "foreign_request".to_owned()), "{method} {name} {url}");
        }
    }
    let reply = Client::get(&format!("{}/", edge.url)).await;
    assert_eq!(reply.status, 200, "no page changed anything");
}
