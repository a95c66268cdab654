//! Calls to individual control replicas, and their results.

use std::time::{Duration, Instant};

use meridian_control_wire::purge::{PurgeOrder, PurgeReceipt};
use meridian_control_wire::register::Register;
use meridian_control_wire::selector::Selector;
use serde_json::{Value, json};

use crate::client::Client;
use crate::client::error::ClientError;
use crate::demo::stage::Stage;
use crate::demo::story::Bound;
use crate::demo::wait::{connect, repeat_until, retry};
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
pub(crate) struct Answer<T> {
    pub(crate) outcome: Result<T, ClientError>,
    pub(crate) took: Duration,
}

/// All replicas of a cluster.
pub(crate) fn replicas(stage: &Stage) -> Result<Vec<Replica>, CommandError> {
    let replica = |entry: &crate::cluster::ControlEntry| {
        let client = connect(&entry.url, stage.token.clone())?;
        let (name, region) = (entry.name.to_string(), entry.region.to_string());
        Ok(Replica { name, region, client })
    };
    stage.cluster.controls.iter().map(replica).collect()
}

/// Requires a count equal to the number of replicas.
pub(crate) fn all(replicas: &[Replica]) -> Bound {
    Bound::Exactly(replicas.len() as f64)
}

/// The path of the demo register.
pub(crate) fn path() -> String {
    format!("/v1/config/{KEY}")
}

pub(crate) async fn timed<T>(call: impl Future<Output = Result<T, ClientError>>) -> Answer<T> {
    let begun = Instant::now();
    let outcome = call.await;
    Answer { outcome, took: begun.elapsed() }
}

/// Retries until success, and counts the time from `begun`: after a cut, the replicas may have to
/// elect a leader first.
pub(crate) async fn patiently<T>(
    begun: Instant,
    ask: impl AsyncFn() -> Answer<T>,
) -> Result<(T, Duration), CommandError> {
    let value = retry(async || ask().await.outcome).await?;
    Ok((value, begun.elapsed()))
}

/// Repeats a call until the replica either does it or refuses it. Its outcome is unknown if it was
/// in flight during a cut, or if the machine was too slow for `limits.call_timeout`.
pub(crate) async fn decide<T>(ask: impl AsyncFn() -> Answer<T>) -> Answer<T> {
    let is_decided = |answer: &Answer<T>| match &answer.outcome {
        Ok(_) => true,
        Err(ClientError::Refused { code, .. }) => code.as_deref() != Some("outcome_unknown"),
        Err(error) => !error.may_pass(),
    };
    repeat_until(async || ask().await, is_decided).await
}

/// Sets the register.
pub(crate) async fn set(replica: &Replica, value: &Value) -> Answer<Value> {
    timed(replica.client.put(&path(), &json!({ "value": value }))).await
}

/// Reads the register; `null` unless it has exactly one value.
pub(crate) async fn read(replica: &Replica) -> Answer<Value> {
    let call = async {
        match replica.client.get(&path()).await {
            Ok(Register::Single(register)) => Ok(register.value),
            Ok(Register::Conflict(_)) => Ok(Value::Null),
            Err(error) if error.is_missing() => Ok(Value::Null),
            Err(error) => Err(error),
        }
    };
    timed(call).await
}

/// Purges the tag `key`, with `key` as the idempotency key.
pub(crate) async fn purge(replica: &Replica, key: &str) -> Answer<PurgeReceipt> {
    let body = order(key);
    timed(replica.client.post_once("/v1/purges", body.into(), key)).await
}

/// The request body for a purge of a tag.
pub(crate) fn order(tag: &str) -> Vec<u8> {
    let order = PurgeOrder::new(vec![Selector::Tag(tag.to_owned())], false);
    serde_json::to_vec(&order).unwrap_or_default()
}

/// The result of a call in one word.
pub(crate) fn word<T>(outcome: &Result<T, ClientError>) -> String {
    match outcome {
        Ok(_) => "done".to_owned(),
        Err(ClientError::Refused { status, code, .. }) => {
            format!("{} {}", status.as_u16(), code.as_deref().unwrap_or("without a code"))
        }
        Err(error) => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::{Answer, patiently};

    #[tokio::test]
    async fn recoveries_count_from_the_cut_and_not_from_the_first_call() {
        let earlier = Duration::from_millis(50);
        let answer = async || Answer { outcome: Ok(()), took: Duration::ZERO };
        let ((), took) = patiently(Instant::now() - earlier, answer).await.unwrap();
        assert!(took >= earlier, "{took:?}");
    }
}
