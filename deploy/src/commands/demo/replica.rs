//! Calls to individual control replicas, and their results.

use std::time::{Duration, Instant};

use meridian_control_wire::purge::{PurgeReceipt, PurgeSpec};
use meridian_control_wire::register::Register;
use meridian_control_wire::selector::Selector;
use serde_json::{Value, json};

use crate::client::Client;
use crate::client::error::ClientError;
use crate::commands::demo::cluster::DemoCluster;
use crate::commands::demo::report::Bound;
use crate::commands::demo::wait::{connect, repeat_until, retry};
use crate::error::CommandError;

/// The register that demos write. Edges ignore it.
pub(crate) const KEY: &str = "demo/partition";

/// A replica and its own client.
#[derive(Debug)]
pub(crate) struct Replica {
    pub(crate) name: String,
    pub(crate) region: String,
    pub(crate) client: Client,
}

/// The result of a call, and its duration.
#[derive(Debug)]
pub(crate) struct Timed<T> {
    pub(crate) result: Result<T, ClientError>,
    pub(crate) elapsed: Duration,
}

pub(crate) fn connect_replicas(cluster: &DemoCluster) -> Result<Vec<Replica>, CommandError> {
    let replica = |entry: &crate::cluster::ControlEntry| {
        let client = connect(&entry.url, cluster.token.clone())?;
        let name = entry.name.to_string();
        let region = entry.region.to_string();
        Ok(Replica { name, region, client })
    };
    cluster.info.controls.iter().map(replica).collect()
}

/// Requires a count equal to the number of replicas.
pub(crate) fn expect_all(replicas: &[Replica]) -> Bound {
    Bound::Exactly(replicas.len() as f64)
}

pub(crate) fn register_path() -> String {
    format!("/v1/config/{KEY}")
}

pub(crate) async fn timed<T>(call: impl Future<Output = Result<T, ClientError>>) -> Timed<T> {
    let started = Instant::now();
    let result = call.await;
    Timed { result, elapsed: started.elapsed() }
}

/// Retries until success, and measures the time from `started`: after a partition, the replicas may
/// have to elect a leader first.
pub(crate) async fn retry_timed<T>(
    started: Instant,
    call: impl AsyncFn() -> Timed<T>,
) -> Result<(T, Duration), CommandError> {
    let value = retry(async || call().await.result).await?;
    Ok((value, started.elapsed()))
}

/// Repeats a call until the replica either applies or rejects it. A call's outcome is unknown if it
/// was in flight when a partition began, or if the machine was too slow for `limits.call_timeout`.
pub(crate) async fn retry_until_decided<T>(call: impl AsyncFn() -> Timed<T>) -> Timed<T> {
    let is_decided = |timed: &Timed<T>| match &timed.result {
        Ok(_) => true,
        Err(ClientError::Rejected { code, .. }) => code.as_deref() != Some("outcome_unknown"),
        Err(error) => !error.is_retryable(),
    };
    repeat_until(async || call().await, is_decided).await
}

pub(crate) async fn write_register(replica: &Replica, value: &Value) -> Timed<Value> {
    timed(replica.client.put(&register_path(), &json!({ "value": value }))).await
}

/// Reads the register's ETag and writes with `If-Match`.
pub(crate) async fn replace_value(replica: &Replica, value: &Value) -> Timed<Value> {
    let call = async {
        let found = replica.client.get_with_etag(&register_path()).await.ok();
        let tag = found.and_then(|(_, tag)| tag);
        let body = json!({ "value": value });
        Ok(replica.client.put_if(&register_path(), &body, tag.as_deref()).await?.0)
    };
    timed(call).await
}

/// Reads the demo's register; `null` unless it has exactly one value.
pub(crate) async fn read_register(replica: &Replica) -> Timed<Value> {
    let call = async {
        match replica.client.get(&register_path()).await {
            Ok(Register::Single(register)) => Ok(register.value),
            Ok(Register::Conflict(_)) => Ok(Value::Null),
            Err(error) if error.is_not_found() => Ok(Value::Null),
            Err(error) => Err(error),
        }
    };
    timed(call).await
}

/// Purges the tag `key`, with `key` as the idempotency key.
pub(crate) async fn purge_tag(replica: &Replica, key: &str) -> Timed<PurgeReceipt> {
    let body = purge_body(key);
    timed(replica.client.post_once("/v1/purges", body.into(), key)).await
}

pub(crate) fn purge_body(tag: &str) -> Vec<u8> {
    let request = PurgeSpec::new(vec![Selector::Tag(tag.to_owned())], false);
    serde_json::to_vec(&request).unwrap_or_default()
}

/// `done`, or a short error such as `503 no_quorum`.
pub(crate) fn describe_result<T>(result: &Result<T, ClientError>) -> String {
    match result {
        Ok(_) => "done".to_owned(),
        Err(ClientError::Rejected { status, code, .. }) => {
            format!("{} {}", status.as_u16(), code.as_deref().unwrap_or("without a code"))
        }
        Err(error) => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::{Timed, retry_timed};

    #[tokio::test]
    async fn recoveries_count_from_the_cut_and_not_from_the_first_call() {
        let earlier = Duration::from_millis(50);
        let call = async || Timed { result: Ok(()), elapsed: Duration::ZERO };
        let ((), elapsed) = retry_timed(Instant::now() - earlier, call).await.unwrap();
        assert!(elapsed >= earlier, "{elapsed:?}");
    }
}
