//! Each fault, as seen by a client.

use std::io::ErrorKind;
use std::time::{Duration, Instant};

use crate::server::{Running, config, sample};

#[tokio::test]
async fn a_fault_can_set_the_status() {
    let origin = Running::sample().await;
    origin.fault(r#"{"path":"/app.js","method":"GET","status":503}"#).await;
    let answer = origin.get("/app.js").await;
    assert_eq!((answer.status, answer.code()), (503, "fault".to_owned()));
    assert_eq!(origin.exchange("HEAD", "/app.js", &[]).await.status, 200);
    assert_eq!(origin.get("/styles.css").await.status, 200);
    assert_eq!(origin.admin("DELETE", "/v1/faults", "").await.text(), r#"{"faults":[]}"#);
    assert_eq!(origin.get("/app.js").await.status, 200);
    assert_eq!(origin.metric("origin_faults_total{fault=\"status\"}").await, 1.0);
}

#[tokio::test]
async fn a_fault_can_delay_the_first_requests() {
    let origin = Running::sample().await;
    origin.fault(r#"{"delay":"300ms","first":1}"#).await;
    let began = Instant::now();
    assert_eq!(origin.get("/").await.status, 200);
    assert!(began.elapsed() >= Duration::from_millis(300), "{:?}", began.elapsed());
    origin.fault(r#"{"delay":"1h","first":0}"#).await;
    assert_eq!(origin.get("/").await.status, 200);
}

#[tokio::test]
async fn delayed_requests_are_limited_and_end_with_the_origin() {
    let origin = Running::start(|_| {
        let mut config = config(sample());
        config.limits.max_held = 2.try_into().unwrap();
        config
    })
    .await;
    origin.fault(r#"{"path":"/","hang":true},{"path":"/app.js","delay":"1h"}"#).await;
    let (mut hanging, mut delayed) = (origin.client().await, origin.client().await);
    hanging.ask("GET", "/", &[]).await;
    delayed.ask("GET", "/app.js", &[]).await;
    origin.until("origin_held_requests", 2.0).await;
    let shed = origin.get("/").await;
    assert_eq!((shed.status, shed.code()), (503, "overloaded".to_owned()));
    assert_eq!(shed.field("retry-after"), Some("1"));
    origin.stopped().await;
    assert_eq!(delayed.answer("GET").await.status, 200);
    assert!(hanging.rest().await.0.is_empty());
}

#[tokio::test]
async fn a_hanging_request_ends_with_its_client() {
    let origin = Running::sample().await;
    origin.fault(r#"{"hang":true}"#).await;
    let mut client = origin.client().await;
    client.ask("GET", "/", &[]).await;
    origin.until("origin_held_requests", 1.0).await;
    drop(client);
    origin.until("origin_requests_total{status=\"none\"}", 1.0).await;
    assert_eq!(origin.metric("origin_held_requests").await, 0.0);
}

#[tokio::test]
async fn a_fault_can_cut_the_body() {
    let origin = Running::trace("key,size\n1,1000000\n").await;
    for bytes in [0, 1, 1_000, 65_536, 65_537, 999_999] {
        origin.fault(&format!(r#"{{"cut_after":{bytes}}}"#)).await;
        let mut client = origin.client().await;
        client.ask("GET", "/o/1", &[]).await;
        let head = client.head().await;
        assert_eq!((head.status, head.field("content-length")), (200, Some("1000000")));
        let (body, ended) = client.rest().await;
        assert_eq!(body.len(), bytes);
        ended.unwrap();
    }
    origin.fault(r#"{"cut_after":1000000}"#).await;
    let mut client = origin.client().await;
    assert_eq!(client.get("/o/1").await.body.len(), 1_000_000); // there is nothing to cut
    assert_eq!(origin.metric("origin_faults_total{fault=\"cut_after\"}").await, 6.0);
}

#[tokio::test]
async fn a_fault_can_lose_the_reply() {
    let origin = Running::sample().await;
    origin.fault(r#"{"lose_reply":true}"#).await;
    let mut client = origin.client().await;
    client.ask("GET", "/", &[]).await;
    let (bytes, ended) = client.rest().await;
    assert!(bytes.is_empty());
    ended.unwrap(); // FIN, not RST
    let counted = origin.admin("GET", "/v1/requests?path=/", "").await;
    assert!(counted.text().starts_with(r#"{"path":"/","requests":1,"body_bytes":0,"#));
}

#[tokio::test]
async fn a_fault_can_reset_the_connection() {
    let origin = Running::sample().await;
    origin.fault(r#"{"reset":true}"#).await;
    let mut client = origin.client().await;
    client.ask("GET", "/", &[]).await;
    let (bytes, ended) = client.rest().await;
    assert!(bytes.is_empty());
    assert_eq!(ended.unwrap_err().kind(), ErrorKind::ConnectionReset);
}

#[tokio::test]
async fn a_fault_can_apply_to_a_share_of_requests() {
    let origin = Running::sample().await;
    origin.fault(r#"{"share":0.5,"status":500}"#).await;
    let mut client = origin.client().await;
    let mut met = 0;
    for _ in 0..400 {
        met += usize::from(client.get("/app.js").await.status == 500);
    }
    assert!((140..=260).contains(&met), "{met}"); // seed 7; six standard deviations
}

#[tokio::test]
async fn refused_lists_change_nothing() {
    let origin = Running::sample().await;
    origin.fault(r#"{"status":500}"#).await;
    let refused = origin.admin("PUT", "/v1/faults", r#"{"faults":[{"dealy":"1s"}]}"#).await;
    assert_eq!((refused.status, refused.code()), (400, "bad_request".to_owned()));
    assert!(refused.text().contains("faults[0].dealy: unknown field"), "{}", refused.text());
    let list = origin.admin("GET", "/v1/faults", "").await;
    assert_eq!(list.text(), r#"{"faults":[{"status":500}]}"#);
    let large = format!(r#"{{"faults":[{}]}}"#, " ".repeat(65_536));
    assert_eq!(origin.admin("PUT", "/v1/faults", &large).await.code(), "too_large");
    let many = format!(r#"{{"faults":[{}{{}}]}}"#, "{},".repeat(100));
    assert_eq!(origin.admin("PUT", "/v1/faults", &many).await.code(), "too_large");
}
