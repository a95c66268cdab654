//! A function does the same whatever protocol its client speaks.

use bytes::Bytes;
use http::Request;
use meridian_tests::client::{Client, Reply};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::http3::Http3;
use meridian_tests::origin::{ReceivedRequest, ScriptedOrigin, ok};

const CODE: &str = "export default { async fetch(request) {
    if (request.method === 'POST') {
        return new Response((await request.text()).toUpperCase());
    }
    const response = await fetch(request);
    const headers = new Headers(response.headers);
    headers.set('x-scheme', new URL(request.url).protocol);
    headers.set('x-cookies', request.headers.get('cookie'));
    return new Response(response.body, { headers });
} };";

fn requests() -> [Request<Bytes>; 2] {
    let cookies = Request::get("/a").header("cookie", "a=1").header("cookie", "b=2");
    [cookies.body(Bytes::new()).unwrap(), Request::post("/a").body(Bytes::from("body")).unwrap()]
}

#[tokio::test]
async fn a_function_is_the_same_over_every_protocol() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/a", |seen: &ReceivedRequest| {
        ok(seen.header("x-forwarded-proto").unwrap().to_owned())
            .header("cache-control", "max-age=60")
    });
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("f.js");
    std::fs::write(&file, CODE).unwrap();
    let edge = EdgeProcess::with_http3(&origin.address(), &[&["127.0.0.1", "localhost"]], |edge| {
        edge.site[0].function = Some(toml::from_str(&format!("file = {file:?}")).unwrap());
    })
    .await;
    let check = |protocol: &str, scheme: &str, replies: [Reply; 2]| {
        let [page, shout] = replies;
        assert_eq!((page.status.as_u16(), page.text()), (200, scheme), "{protocol}: {page:?}");
        assert_eq!(page.header("x-scheme"), Some(format!("{scheme}:").as_str()), "{protocol}");
        assert_eq!(page.header("x-cookies"), Some("a=1; b=2"), "{protocol}");
        assert_eq!((shout.status.as_u16(), shout.text()), (200, "BODY"), "{protocol}: {shout:?}");
    };
    for (url, scheme) in [(edge.url(), "http"), (edge.https(), "https")] {
        for protocol in ["HTTP/1.1", "HTTP/2"] {
            let client = if protocol == "HTTP/2" {
                Client::http2(url).await
            } else {
                Client::http1(url).await
            };
            let (mut client, [page, shout]) = (client.unwrap(), requests());
            let replies = [client.send(page).await.unwrap(), client.send(shout).await.unwrap()];
            check(protocol, scheme, replies);
        }
    }
    let (mut client, [page, shout]) =
        (Http3::connect(edge.https(), "localhost").await.unwrap(), requests());
    check("HTTP/3", "https", [client.send(page).await.unwrap(), client.send(shout).await.unwrap()]);
}
