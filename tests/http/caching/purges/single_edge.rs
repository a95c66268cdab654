//! Purges at an edge without a control plane: `POST /v1/purges`, and the method `PURGE`.

use bytes::Bytes;
use http::Method;
use meridian_config::identity::IdentityConfig;
use meridian_config::shared::{Scope, Token};
use meridian_tests::client::{Client, Reply};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::variant::keep_clients_on_http;
use meridian_tests::{raw, tls};
use serde_json::json;
use tempfile::TempDir;

use crate::caching::purges::followed;

const PURGER: &str = "Bearer a-token-of-scope-purge";
const PUBLISHER: &str = "Bearer a-token-of-scope-publish";

/// The tokens of an edge.
fn tokens(home: &TempDir) -> Vec<Token> {
    let token = |scope: Scope| {
        let file = home.path().join(scope.as_str());
        std::fs::write(&file, format!("a-token-of-scope-{}", scope.as_str())).unwrap();
        Token { name: scope.as_str().to_owned(), scopes: vec![scope], sites: None, file }
    };
    vec![token(Scope::Purge), token(Scope::Publish)]
}

async fn post(edge: &EdgeProcess, path: &str, body: &str) -> Reply {
    let url = format!("{}{path}", edge.admin());
    Client::request(Method::POST, &url, &[], Bytes::copy_from_slice(body.as_bytes())).await
}

async fn purge(edge: &EdgeProcess, path: &str, token: Option<&str>) -> Reply {
    let method = Method::from_bytes(b"PURGE").unwrap();
    let fields: Vec<_> = token.map(|token| ("authorization", token)).into_iter().collect();
    Client::request(method, &format!("{}{path}", edge.url()), &fields, Bytes::new()).await
}

/// Whether the stored response of `path` is used, after a first request.
async fn is_stored(edge: &EdgeProcess, path: &str) -> bool {
    edge.get(path).await.cache_status().contains("; hit")
}

#[tokio::test]
async fn a_single_edge_purges_and_counts() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    for path in ["/blog/a", "/blog/b", "/c"] {
        origin.script(path, ok("page").header("cache-control", "max-age=600"));
        edge.get(path).await;
        assert!(is_stored(&edge, path).await, "{path}");
    }
    let receipt = post(&edge, "/v1/purges", r#"{"prefix":"/blog/"}"#).await;
    assert_eq!(receipt.json(), json!({"edge": "fra-1", "epoch": 1}));
    assert!(!is_stored(&edge, "/blog/a").await && is_stored(&edge, "/c").await);
    // One was replaced before the sweep, the other one is removed by it.
    for _ in 0..2 {
        assert_eq!(post(&edge, "/v1/sweeps", "").await.json(), json!({"removed": 2}));
    }
    let refused = post(&edge, "/v1/purges", r#"{"tga":"x"}"#).await;
    assert_eq!(refused.status, 400, "{}", refused.text());
}

#[tokio::test]
async fn the_purge_method_needs_a_token_of_the_edge() {
    let (origin, home) = (ScriptedOrigin::start().await, tempfile::tempdir().unwrap());
    let edge = EdgeProcess::start(&origin, |edge| edge.token = tokens(&home)).await;
    origin.script("/a?b=1", ok("page").header("cache-control", "max-age=600"));
    edge.get("/a?b=1").await;
    assert!(is_stored(&edge, "/a?b=1").await);

    let refused = purge(&edge, "/a?b=1", Some(PUBLISHER)).await;
    assert_eq!((refused.status.as_u16(), refused.problem_code().as_str()), (403, "forbidden"));
    assert!(is_stored(&edge, "/a?b=1").await);
    let purged = purge(&edge, "/a?b=1", Some(PURGER)).await;
    assert_eq!((&purged.json()["edge"], &purged.json()["epoch"]), (&json!("fra-1"), &json!(1)));
    assert!(!is_stored(&edge, "/a?b=1").await);
    for outcome in ["purged", "refused"] {
        let name = format!(r#"edge_requests_total{{site="default",cache="{outcome}"}}"#);
        assert_eq!(edge.metric(&name).await, 1.0, "{outcome}");
    }

    let of_the_edge = origin.requests("/a?b=1").iter().all(|seen| seen.method == Method::GET);
    assert!(of_the_edge, "the edge answers these itself");
    for token in [None, Some("Bearer a-token-of-the-application")] {
        assert_eq!(purge(&edge, "/a?b=1", token).await.text(), "page", "the origin answers");
    }
}

#[tokio::test]
async fn a_strict_edge_takes_no_token_in_clear_text_from_elsewhere() {
    keep_clients_on_http();
    let (origin, home) = (ScriptedOrigin::start().await, tempfile::tempdir().unwrap());
    let (own, authority) = (home.path().join("fra-1"), home.path().join("ca.pem"));
    std::fs::write(&authority, tls::root_pem()).unwrap();
    tls::save_certificate(home.path(), "fra-1", &["fra-1", "edge.meridian.internal"]);
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.token = tokens(&home);
        edge.identity = Some(IdentityConfig { own, authority, strict: true });
        edge.accept.trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()].into();
    })
    .await;
    let request = format!(
        "PROXY TCP4 192.0.2.7 127.0.0.1 4711 80\r\n\
         PURGE /a HTTP/1.1\r\nHost: h\r\nAuthorization: {PURGER}\r\n\r\n"
    );
    let refused = raw::exchange(edge.url(), request.as_bytes(), raw::is_complete_response).await;
    assert!(raw::status(&refused) == 403 && refused.contains("over plain HTTP"), "{refused}");
    assert_eq!(purge(&edge, "/a", Some(PURGER)).await.json()["epoch"], 1);
}

#[tokio::test]
async fn an_edge_with_a_control_plane_refuses_purges_of_its_own() {
    let home = tempfile::tempdir().unwrap();
    let world = followed(|edge| edge.token = tokens(&home)).await;
    let refused = post(&world.edge, "/v1/purges", r#"{"all":true}"#).await;
    assert_eq!(
        (refused.status.as_u16(), refused.problem_code().as_str()),
        (409, "has_control_plane")
    );
    assert!(refused.text().contains("control replica"), "{}", refused.text());
    // `PURGE` goes to the control plane. It does not know the token, so the edge must not report success.
    let relayed = purge(&world.edge, "/a", Some(PURGER)).await;
    assert_eq!((relayed.status.as_u16(), relayed.problem_code().as_str()), (403, "forbidden"));
    assert!(relayed.text().contains("scope purge at the control plane"), "{}", relayed.text());
}
