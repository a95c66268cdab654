//! Reads, writes and purges on both sides of a partition, in a `cp` cluster and in an `ap` one.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use meridian_control_wire::purge::PurgeHistory;
use meridian_control_wire::register::Register;
use meridian_control_wire::replica_status::ReplicaStatus;
use meridian_lab::scenarios::{find_staleness, list_values};
use meridian_report::client::error::ClientError;
use meridian_support::error::CommandError;
use serde_json::json;

use crate::cluster::{ClusterOptions, DemoCluster};
use crate::replica::{
    KEY, Replica, connect_replicas, describe_result, purge_body, purge_tag, register_path,
    replace_value, retry_timed, retry_until_decided,
};
use crate::report::{Bound, Report};
use crate::results::format_share;
use crate::wait::{repeat_until, retry, wait_until};

const ACCEPTED: &str = "accepted";
const REFUSED: &str = "refused";

/// The tag and the idempotency key of the purge that both sides get.
const TAG: &str = "demo-partition";

/// What the steps return in one cluster. Replica A is in the majority, and C is isolated.
#[derive(Default)]
struct Results {
    /// What the replicas return right after the first write, without waiting.
    at_once: String,
    before: String,
    /// From the cut until A has accepted v2.
    write_delay: Duration,
    majority_read: String,
    isolated_read: String,
    isolated_write: String,
    isolated_reread: String,
    isolated_purge: String,
    /// What C does beyond that, if it accepts the purge.
    available: Availability,
    healed: String,
    /// Whether all replicas list the same purges, and the edge has applied each of them once.
    has_purges_once: bool,
    resolved: Option<String>,
}

/// What an isolated replica in `ap` mode delivers, and what it admits.
#[derive(Default)]
struct Availability {
    reaches_edge: bool,
    reports_staleness: bool,
    refuses_quorum_read: bool,
    reports_missing_copies: bool,
}

impl Results {
    fn show(&self, report: &mut Report, column: &'static str) {
        report.column = column;
        report.show("connected", "read at A, B and C", &self.before);
        report.show("C is cut off", "write v2 at A", ACCEPTED);
        report.show("C is cut off", "read at A", &self.majority_read);
        report.show("C is cut off", "read at C", &self.isolated_read);
        report.show("C is cut off", "write v3 at C", &self.isolated_write);
        report.show("C is cut off", "read at C again", &self.isolated_reread);
        report.show("C is cut off", "purge at C", &self.isolated_purge);
        report.show("healed", "read at A, B and C", &self.healed);
    }

    fn count_refusals(&self) -> f64 {
        let calls = [
            &self.isolated_read,
            &self.isolated_write,
            &self.isolated_reread,
            &self.isolated_purge,
        ];
        calls.into_iter().filter(|result| *result == REFUSED).count() as f64
    }
}

/// Runs the demo with its own clusters.
pub(crate) async fn run(report: &mut Report) -> Result<(), CommandError> {
    let [first, second] = if report.broken { ["ap", "cp"] } else { ["cp", "ap"] };
    report.begin_phase(first, "Of the replicas A, B and C, C is cut off. Clients use both sides.");
    let cp = run_steps(first).await?;
    report.begin_phase(second, "The same steps in a second cluster.");
    let ap = run_steps(second).await?;

    cp.show(report, if report.broken { "ap instead of cp" } else { "cp" });
    ap.show(report, if report.broken { "cp instead of ap" } else { "ap" });
    let refused = ap.count_refusals();
    let rest = format!(
        "calls at a cut-off replica were refused in {first} mode, and {refused} in {second} mode"
    );
    report.set_answer(format_share(cp.count_refusals(), 4), &rest);
    for (mode, results, refusals) in [("cp", &cp, 4.0), ("ap", &ap, 0.0)] {
        let claim = format!("{mode}: calls that C refuses");
        report.check_count(&claim, results.count_refusals(), Bound::Exactly(refusals));
        report.check_text(&format!("{mode}: the majority continues"), &results.majority_read, "v2");
        report.check(&format!("{mode}: all nodes get each purge once"), results.has_purges_once);
    }
    let values = format!("{} / {}", cp.at_once, cp.healed);
    report.check_text("cp: no stale read / no conflict", &values, "v1 / v2");
    let resolved = ap.resolved.as_deref().unwrap_or("none");
    let values = format!("{} / {} / {resolved}", ap.isolated_read, ap.healed);
    report.check_text("ap: stale read / conflict / resolved", &values, "v1 / v2 and v3 / v4");
    let available = &ap.available;
    report.check("ap: C reports how stale it may be", available.reports_staleness);
    let lacks_quorum = available.refuses_quorum_read && available.reports_missing_copies;
    report.check("ap: quorum read and purge fail at C", lacks_quorum);
    report.check("ap: the edge applies the purge at C", available.reaches_edge);
    report.record_time("cp: from the cut until A accepts a write", Some(cp.write_delay));
    report.record_time("ap: from the cut until A accepts a write", Some(ap.write_delay));
    Ok(())
}

async fn run_steps(consistency: &'static str) -> Result<Results, CommandError> {
    let cluster = DemoCluster::start(&ClusterOptions::replicated("fra", consistency)).await?;
    let mut replicas = connect_replicas(&cluster)?;
    move_leader_first(&mut replicas).await?;
    let [isolated, majority, _] = replicas.as_slice() else {
        return Err(CommandError::Failed("a cluster does not have three replicas".to_owned()));
    };
    let write = async |replica: &Replica, value: &str| replace_value(replica, &json!(value)).await;
    let read_isolated = async || describe_call(retry_until_decided(|| read_values(isolated)).await);
    let mut results = Results::default();
    retry(|| write(majority, "v1")).await?;
    results.at_once = Vec::from_iter(read_all(&replicas).await?).join(" or ");
    results.before = wait_for_agreement(&replicas).await?;

    let cut = Instant::now();
    cluster.cut(&isolated.name, "control").await?;
    (_, results.write_delay) = retry_timed(cut, || write(majority, "v2")).await?;
    results.majority_read = retry(|| read_values(majority)).await?;
    results.isolated_read = read_isolated().await;
    let written = retry_until_decided(|| write(isolated, "v3")).await;
    results.isolated_write = describe_call(written.map(|_| ACCEPTED.to_owned()));
    results.isolated_reread = read_isolated().await;
    let purged = retry_until_decided(|| purge_tag(isolated, TAG)).await;
    let is_available = purged.is_ok();
    results.isolated_purge = describe_call(purged.map(|_| ACCEPTED.to_owned()));
    if is_available {
        results.available = probe_availability(&cluster, isolated).await?;
    }
    retry(|| purge_tag(majority, TAG)).await?;

    cluster.heal().await?;
    results.healed = wait_for_agreement(&replicas).await?;
    // `probe_availability` has sent a second purge.
    let purges = 1 + usize::from(is_available);
    results.has_purges_once = wait_for_purges(&cluster, &replicas, purges).await?;
    if is_available {
        let target = format!("/v1/conflicts/{KEY}/resolve");
        match majority.client.post::<Register>(&target, &json!({ "value": "v4" })).await {
            Err(error) if !error.may_have_applied() => return Err(error.into()),
            _ => results.resolved = Some(wait_for_agreement(&replicas).await?),
        }
    }
    Ok(results)
}

/// The first replica gets cut off, and the leader is the harder case.
async fn move_leader_first(replicas: &mut [Replica]) -> Result<(), ClientError> {
    let Some(first) = replicas.first() else { return Ok(()) };
    let ReplicaStatus { leader, .. } = retry(|| first.client.get("/v1/status")).await?;
    replicas
        .sort_by_key(|replica| leader.as_ref().is_none_or(|name| name.as_str() != replica.name));
    Ok(())
}

async fn probe_availability(
    cluster: &DemoCluster,
    isolated: &Replica,
) -> Result<Availability, CommandError> {
    let client = &isolated.client;
    let path = register_path();
    // An edge that follows another replica must first notice the partition.
    let reaches_edge =
        wait_until(async || cluster.purges_applied().await.is_ok_and(|all| all == [1])).await;
    let (_, consistency) = retry(|| client.get_at_level(&path, "one")).await?;
    let read = retry_until_decided(|| client.get_at_level(&path, "quorum")).await;
    let purged = client.post_at_level("/v1/purges", purge_body("quorum").into(), "quorum").await;
    // With a slow disk, `limits.call_timeout` may expire before the wait for replication does.
    let incomplete = ["504 durability_short", "504 outcome_unknown"];
    Ok(Availability {
        reaches_edge,
        reports_staleness: find_staleness(&consistency).is_some_and(|time| time != "0s"),
        refuses_quorum_read: read.is_err_and(|error| error.is_no_quorum()),
        reports_missing_copies: incomplete.contains(&describe_result(&purged).as_str()),
    })
}

/// Repeats the purge at every replica. Returns whether they then list the same `count` purges, and
/// the edge has applied that many.
async fn wait_for_purges(
    cluster: &DemoCluster,
    replicas: &[Replica],
    count: usize,
) -> Result<bool, ClientError> {
    for replica in replicas {
        retry(|| purge_tag(replica, TAG)).await?;
    }
    let has_converged = async || {
        let mut histories = BTreeSet::new();
        for replica in replicas {
            let Ok(PurgeHistory { purges, .. }) = replica.client.get("/v1/purges").await else {
                return false;
            };
            histories.insert(BTreeSet::from_iter(purges.into_iter().map(|entry| entry.purge.id)));
        }
        histories.iter().map(BTreeSet::len).eq([count])
            && cluster.purges_applied().await.is_ok_and(|all| all == [count as u64])
    };
    Ok(wait_until(&has_converged).await)
}

fn describe_call(result: Result<String, ClientError>) -> String {
    match result {
        Ok(text) => text,
        Err(error) if error.is_no_quorum() => REFUSED.to_owned(),
        failed => describe_result(&failed),
    }
}

/// What a replica returns: `v1`, or `v2 and v3` for a conflict.
async fn read_values(replica: &Replica) -> Result<String, ClientError> {
    match replica.client.get(&register_path()).await {
        Ok(register) => Ok(Vec::from_iter(list_values(&register)).join(" and ")),
        Err(error) if error.is_not_found() => Ok("nothing".to_owned()),
        Err(error) => Err(error),
    }
}

async fn read_all(replicas: &[Replica]) -> Result<BTreeSet<String>, ClientError> {
    let mut found = BTreeSet::new();
    for replica in replicas {
        found.insert(retry(|| read_values(replica)).await?);
    }
    Ok(found)
}

/// Waits until all replicas return the same. If they never do, the result is like `v2 or v3`.
async fn wait_for_agreement(replicas: &[Replica]) -> Result<String, ClientError> {
    let found =
        repeat_until(|| read_all(replicas), |found| !found.as_ref().is_ok_and(|all| all.len() > 1));
    Ok(Vec::from_iter(found.await?).join(" or "))
}
