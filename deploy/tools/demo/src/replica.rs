//! Calls to individual control replicas, and their results.

use std::time::{Duration, Instant};

use meridian_control_wire::purge::{PurgeReceipt, PurgeSpec};
use meridian_control_wire::selector::Selector;
use meridian_report::client::Client;
use meridian_report::client::error::ClientError;
use meridian_support::error::CommandError;
use serde_json::{Value, json};

use crate::cluster::DemoCluster;
use crate::wait::{connect, repeat_until, retry};

/// The register that demos write. Edges ignore it.
pub(crate) const KEY: &str = "demo/partition";

/// A replica and its own client.
#[derive(Debug)]
pub(crate) struct Replica {
    pub(crate) name: String,
    pub(crate) client: Client,
}

pub(crate) type CallResult<T> = Result<T, ClientError>;

pub(crate) fn connect_replicas(cluster: &DemoCluster) -> Result<Vec<Replica>, CommandError> {
    let replica = |entry: &meridian_support::cluster::ControlEntry| {
        let client = connect(&entry.url, cluster.token.clone())?;
        let name = entry.name.to_string();
        Ok(Replica { name, client })
    };
    cluster.info.controls.iter().map(replica).collect()
}

pub(crate) fn register_path() -> String {
    format!("/v1/config/{KEY}")
}

/// Retries until success, and measures the time from `started`: after a partition, the replicas may
/// have to elect a leader first.
pub(crate) async fn retry_timed<T>(
    started: Instant,
    call: impl AsyncFn() -> CallResult<T>,
) -> Result<(T, Duration), CommandError> {
    let value = retry(async || call().await).await?;
    Ok((value, started.elapsed()))
}

/// Whether the replica has either applied or rejected a call. The outcome is unknown if the call
/// was in flight when a partition began, or if the machine was too slow for `limits.call_timeout`.
fn is_decided<T>(result: &CallResult<T>) -> bool {
    match result {
        Ok(_) => true,
        Err(ClientError::Rejected { code, .. }) => code.as_deref() != Some("outcome_unknown"),
        Err(error) => !error.is_retryable(),
    }
}

pub(crate) async fn retry_until_decided<T>(call: impl AsyncFn() -> CallResult<T>) -> CallResult<T> {
    repeat_until(async || call().await, is_decided).await
}

/// Reads the register's ETag and writes with `If-Match`.
pub(crate) async fn replace_value(replica: &Replica, value: &Value) -> CallResult<Value> {
    let found = replica.client.get_with_etag(&register_path()).await.ok();
    let tag = found.and_then(|(_, tag)| tag);
    let body = json!({ "value": value });
    Ok(replica.client.put_if(&register_path(), &body, tag.as_deref()).await?.0)
}

/// Purges the tag `key`, with `key` as the idempotency key.
pub(crate) async fn purge_tag(replica: &Replica, key: &str) -> CallResult<PurgeReceipt> {
    replica.client.post_once("/v1/purges", purge_body(key).into(), key).await
}

pub(crate) fn purge_body(tag: &str) -> Vec<u8> {
    let request = PurgeSpec::new(vec![Selector::Tag(tag.to_owned())], false);
    serde_json::to_vec(&request).unwrap_or_default()
}

/// `done`, or a short error such as `503 no_quorum`.
pub(crate) fn describe_result<T>(result: &CallResult<T>) -> String {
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

    use super::retry_timed;

    #[tokio::test]
    async fn recoveries_count_from_the_cut_and_not_from_the_first_call() {
        let earlier = Duration::from_millis(50);
        let call = async || Ok(());
        let ((), elapsed) = retry_timed(Instant::now() - earlier, call).await.unwrap();
        assert!(elapsed >= earlier, "{elapsed:?}");
    }
}
