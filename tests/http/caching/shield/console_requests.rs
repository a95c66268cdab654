//! Requests that edges leave out of their figures: the console, which shows them, sends some.

use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};

use crate::caching::shield::tiers;

/// What keeps a request out of the figures of an edge.
async fn mark(edge: &EdgeProcess) -> String {
    let told = Client::get(&format!("{}/v1/uncounted", edge.admin())).await.json();
    told.get("mark").unwrap().as_str().unwrap().to_owned()
}

/// Requests of clients, and those to origins.
async fn counts(edge: &EdgeProcess) -> [f64; 2] {
    [edge.metric("edge_requests_total").await, edge.metric("edge_upstream_requests_total").await]
}

#[tokio::test]
async fn edges_without_tokens_tell_requests_of_the_console_apart() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page").header("cache-control", "no-store"));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let own = mark(&edge).await;
    let other = own.replace(|digit: char| digit.is_ascii_digit(), "a");
    for (mark, want) in [(own.as_str(), [0.0; 2]), (&other, [1.0; 2]), ("", [2.0; 2])] {
        let fields = [("meridian-uncounted", mark)];
        let reply = Client::get_with(&format!("{}/a", edge.url()), &fields).await;
        assert_eq!(reply.text(), "page");
        assert_eq!(counts(&edge).await, want, "{mark:?}");
    }
    let seen = origin.all_requests();
    assert!(seen.iter().all(|seen| seen.header("meridian-uncounted").is_none()));
}

#[tokio::test]
async fn shields_do_not_count_console_requests() {
    let tiers = tiers(|_| {}).await;
    tiers.origin.script_default(ok("page").header("cache-control", "no-store"));
    let mark = mark(&tiers.child).await;
    let ask = async |fields: &[(&str, &str)]| {
        let reply = Client::get_with(&format!("{}/a", tiers.child.url()), fields).await;
        assert_eq!(reply.text(), "page");
        [counts(&tiers.child).await, counts(&tiers.shield).await]
    };
    assert_eq!(ask(&[("meridian-uncounted", &mark)]).await, [[0.0; 2]; 2]);
    assert_eq!(ask(&[]).await, [[1.0; 2]; 2]);
}
