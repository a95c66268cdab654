//! Partitions the control replicas: the minority rejects calls, the majority continues, and after
//! healing all have the same state.

use std::path::Path;
use std::time::{Duration, Instant};

use meridian_control_wire::purge::{PurgeHistory, PurgeReceipt};
use meridian_control_wire::replica_status::ReplicaStatus;
use serde_json::{Value, json};

use crate::commands::demo::cluster::{ClusterOptions, DemoCluster, random_key};
use crate::commands::demo::replica::{
    CallResult, Replica, connect_replicas, describe_result, expect_all, is_decided, purge_tag,
    read_register, retry_timed, retry_until_decided, write_register,
};
use crate::commands::demo::report::Report;
use crate::commands::demo::results::{format_share, format_time};
use crate::commands::demo::wait::{repeat_until, retry};
use crate::error::CommandError;

const NO_QUORUM: &str = "503 no_quorum";

pub(crate) async fn run(dir: Option<&Path>, report: &mut Report) -> Result<(), CommandError> {
    let regions = report.regions(&["iad", "fra", "nrt"], 1);
    let options = ClusterOptions::replicated(&regions, if report.broken { "ap" } else { "cp" });
    let cluster = DemoCluster::open(dir, &options).await?;
    let replicas = connect_replicas(&cluster)?;
    let [first, .., last] = replicas.as_slice() else {
        let text = "this cluster has too few replicas for a partition: start it with --replicas 3";
        return Err(CommandError::Usage(text.to_owned()));
    };
    report.begin_phase("whole", "Each control replica gets a write.");
    let agreed = write_to_each(&replicas).await?;
    report.check_count(
        "whole: writes that every replica returns at once",
        agreed,
        expect_all(&replicas),
    );

    let leader = find_leader(&replicas).await;
    let (minority, majority) =
        match replicas.iter().find(|replica| Some(&replica.name) == leader.as_ref()) {
            Some(leader) if leader.name != first.name => (leader, first),
            Some(leader) => (leader, last),
            None => (last, first),
        };
    let text =
        format!("{} is cut off from the other replicas, but not from clients.", minority.name);
    report.begin_phase("cut", &text);
    let cut = Instant::now();
    cluster.cut(&minority.name, "control").await?;
    let key = random_key();
    // Run both concurrently: the calls that the minority rejects take longer than an election.
    let value = json!("by the majority");
    let (minority_results, written) = tokio::join!(
        MinorityResults::collect(minority, &key),
        retry_timed(cut, || write_register(majority, &value))
    );
    minority_results.check(report);
    let (_, elapsed) = written?;
    report.record_time("majority: from the cut until it accepts writes", Some(elapsed));
    report.show("one is cut off", "the others accept a write after", format_time(Some(elapsed)));
    check_majority(majority, &key, report).await?;
    let second_write =
        retry_until_decided(async || write_register(minority, &json!("by the minority")).await)
            .await;
    check_no_quorum(report, "minority: a second write is refused (no_quorum)", &second_write);

    report.begin_phase("healed", "The links are restored.");
    cluster.heal().await?;
    check_healed(&replicas, &key, report).await
}

/// The leader that the replicas follow; `None` during an election.
async fn find_leader(replicas: &[Replica]) -> Option<String> {
    for replica in replicas {
        let status = replica.client.get::<ReplicaStatus>("/v1/status").await;
        if let Ok(ReplicaStatus { leader: Some(leader), .. }) = status {
            return Some(leader.to_string());
        }
    }
    None
}

/// Writes to each replica. Returns how many of these writes were immediately readable at all
/// replicas.
async fn write_to_each(replicas: &[Replica]) -> Result<f64, CommandError> {
    let mut agreed = 0.0;
    for writer in replicas {
        let value = json!(format!("by {}", writer.name));
        retry(|| write_register(writer, &value)).await?;
        let mut agreeing = 0;
        for reader in replicas {
            let found = retry(|| read_register(reader)).await?;
            agreeing += usize::from(found == value);
        }
        agreed += f64::from(u8::from(agreeing == replicas.len()));
    }
    Ok(agreed)
}

/// The responses of the minority to a write, a purge and a read.
struct MinorityResults {
    written: CallResult<Value>,
    purged: CallResult<PurgeReceipt>,
    read: CallResult<Value>,
    slowest: Duration,
}

impl MinorityResults {
    async fn collect(minority: &Replica, key: &str) -> Self {
        let (written, write_time) =
            timed(write_register(minority, &json!("by the minority"))).await;
        let (purged, purge_time) = timed(purge_tag(minority, key)).await;
        let (read, read_time) =
            repeat_until(|| timed(read_register(minority)), |(read, _)| is_decided(read)).await;
        Self { written, purged, read, slowest: write_time.max(purge_time).max(read_time) }
    }

    /// Checks that the minority rejected the calls.
    fn check(&self, report: &mut Report) {
        let Self { written, purged, read, slowest } = self;
        let results = [
            ("write at that replica", describe_result(written)),
            ("purge at that replica", describe_result(purged)),
            ("read at that replica", describe_result(read)),
        ];
        for (label, result) in &results {
            report.show("one is cut off", label, result);
        }
        let done = results.iter().filter(|(_, result)| result == "done").count();
        let rest = "calls succeeded at a replica that was cut off from the majority";
        report.set_answer(format_share(done, results.len()), rest);
        // A former leader may have appended the change before it noticed the partition. Then it
        // reports an unknown outcome.
        let accepted = [NO_QUORUM, "504 outcome_unknown"];
        let is_rejected = |result: String| accepted.contains(&result.as_str());
        let claim = "minority: a write is refused, or its outcome is unknown";
        report.check(claim, is_rejected(describe_result(written)));
        let claim = "minority: a purge is refused, or its outcome is unknown";
        report.check(claim, is_rejected(describe_result(purged)));
        check_no_quorum(report, "minority: a linearizable read is refused (no_quorum)", read);
        report.record_time("minority: the slowest refusal", Some(*slowest));
    }
}

/// Checks that the majority accepts the purge that the minority rejected.
async fn check_majority(
    majority: &Replica,
    key: &str,
    report: &mut Report,
) -> Result<(), CommandError> {
    retry(|| purge_tag(majority, key)).await?;
    let value = retry(|| read_register(majority)).await?;
    report.check("majority: reads return its write", value == "by the majority");
    Ok(())
}

/// Reads from all replicas: they must have the same state, and each purge once.
async fn check_healed(
    replicas: &[Replica],
    key: &str,
    report: &mut Report,
) -> Result<(), CommandError> {
    let mut values = Vec::new();
    for replica in replicas {
        values.push(retry(|| read_register(replica)).await?);
    }
    let same = values.iter().filter(|value| **value == "by the majority").count();
    report.show("healed", "replicas with only that write", format_share(same, replicas.len()));
    report.check_count(
        "healed: replicas that return the majority's write",
        same as f64,
        expect_all(replicas),
    );
    let mut histories = Vec::new();
    let mut replays = 0;
    for replica in replicas {
        let receipt = retry(|| purge_tag(replica, key)).await?;
        replays += u8::from(receipt.replayed);
        histories.push(retry(|| replica.client.get::<PurgeHistory>("/v1/purges")).await?);
    }
    let replays = f64::from(replays);
    report.check_amount(
        "healed: the purge's key is known to",
        replays,
        "replicas",
        expect_all(replicas),
    );
    let equal = histories.iter().filter(|history| Some(*history) == histories.first()).count();
    report.check_count(
        "healed: replicas with the same history",
        equal as f64,
        expect_all(replicas),
    );
    Ok(())
}

async fn timed<T>(call: impl Future<Output = T>) -> (T, Duration) {
    let started = Instant::now();
    (call.await, started.elapsed())
}

fn check_no_quorum<T>(report: &mut Report, claim: &str, call: &CallResult<T>) {
    report.check(claim, describe_result(call) == NO_QUORUM);
}
