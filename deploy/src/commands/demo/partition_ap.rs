//! Separates the regions: every replica continues and reports how stale it may be. After healing,
//! every replica has all changes.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use meridian_control_wire::purge::{PurgeHistory, PurgeReceipt};
use meridian_control_wire::register::{Conflict, Conflicts, Register};
use meridian_control_wire::selector::Selector;
use meridian_lab::scenarios::find_staleness;
use serde_json::json;

use crate::commands::demo::cluster::{ClusterOptions, DemoCluster};
use crate::commands::demo::replica::{
    KEY, Replica, connect_replicas, describe_result, expect_all, purge_body, purge_tag,
    read_register, register_path, replace_value, retry_until_decided,
};
use crate::commands::demo::report::{Bound, Report};
use crate::commands::demo::results::{format_share, format_time};
use crate::commands::demo::wait::{TIMEOUT, repeat_until, retry, wait_until};
use crate::error::CommandError;

pub(crate) async fn run(dir: Option<&Path>, report: &mut Report) -> Result<(), CommandError> {
    let options =
        ClusterOptions::replicated("iad,fra,nrt", if report.broken { "cp" } else { "ap" });
    let cluster = DemoCluster::open(dir, &options).await?;
    let replicas = connect_replicas(&cluster)?;
    let regions: BTreeSet<&str> = replicas.iter().map(|replica| replica.region.as_str()).collect();
    let [first, .., _] = replicas.as_slice() else {
        let text = "this cluster has one replica, which cannot be cut: start it with --replicas 3";
        return Err(CommandError::Usage(text.to_owned()));
    };
    report.begin_phase("whole", &format!("A value is written at {}.", first.name));
    let before = json!("before the cut");
    let started = Instant::now();
    retry(|| replace_value(first, &before)).await?;
    let elapsed = wait_for_all(&replicas, started, async |replica| {
        read_register(replica).await.is_ok_and(|value| value == before)
    });
    let elapsed = elapsed.await?;
    report.record_time("whole: until every replica returns the value", Some(elapsed));
    let applied = cluster.purges_applied().await?;

    report.begin_phase("cut", "All links between the regions are cut. Each replica gets a write.");
    for (at, one) in regions.iter().enumerate() {
        for other in regions.iter().skip(at + 1) {
            cluster.cut(one, other).await?;
        }
    }
    let tag = format!("demo-{:016x}", rand::random::<u64>());
    if !check_isolated_writes(&replicas, &tag, report).await? {
        return Ok(()); // the other claims are about these changes
    }
    check_isolated_replicas(&replicas, &tag, report).await?;

    report.begin_phase("healed", "The links are restored.");
    let started = Instant::now();
    cluster.heal().await?;
    // Expected purges: one per replica, one that all replicas got with the same idempotency key,
    // and one quorum purge per replica.
    let expected = 2 * replicas.len() + 1;
    let has_all = async |replica: &Replica| {
        list_purge_ids(replica, &tag).await.is_some_and(|ids| ids.len() >= expected)
    };
    let elapsed = wait_for_all(&replicas, started, has_all).await?;
    report.record_time("healed: until every replica has every purge", Some(elapsed));
    check_convergence(&cluster, &replicas, &tag, expected, &applied, report).await
}

/// Returns the time from `started` until `condition` is true for every replica.
async fn wait_for_all(
    replicas: &[Replica],
    started: Instant,
    condition: impl AsyncFn(&Replica) -> bool,
) -> Result<Duration, CommandError> {
    for replica in replicas {
        if !wait_until(|| condition(replica)).await {
            let text = format!("{} has not received every change within {TIMEOUT:?}", replica.name);
            return Err(CommandError::Failed(text));
        }
    }
    Ok(started.elapsed())
}

/// Sends a write and a purge to each disconnected replica. Returns whether all accept both.
async fn check_isolated_writes(
    replicas: &[Replica],
    tag: &str,
    report: &mut Report,
) -> Result<bool, CommandError> {
    let mut accepted = 0;
    for replica in replicas {
        let value = json!(format!("by {}", replica.name));
        let put = retry_until_decided(|| replace_value(replica, &value)).await;
        let purged = retry_until_decided(|| purge_tag(replica, tag)).await;
        accepted += usize::from(put.is_ok() && purged.is_ok());
    }
    report.check_count(
        "cut: replicas that accept writes and purges",
        accepted as f64,
        expect_all(replicas),
    );
    let share = format_share(accepted, replicas.len());
    report.show("all are cut off", "replicas that accept writes", &share);
    report.set_answer(share, "replicas accepted writes while they were cut off from each other");
    Ok(accepted == replicas.len())
}

/// Checks what each disconnected replica delivers, reports and rejects.
async fn check_isolated_replicas(
    replicas: &[Replica],
    tag: &str,
    report: &mut Report,
) -> Result<(), CommandError> {
    let mut reached = 0.0;
    let mut reported = 0.0;
    let mut rejected = 0.0;
    let mut under_replicated = 0.0;
    for replica in replicas {
        let client = &replica.client;
        let key = format!("{tag}-{}", replica.name);
        // An edge that followed a replica in another region must notice the partition and switch to
        // this one.
        let target = format!("/v1/purges?ack=region:{}&timeout=5s", replica.region);
        let send =
            async || client.post_once::<PurgeReceipt>(&target, purge_body(&key).into(), &key).await;
        let is_applied = |receipt: &PurgeReceipt| receipt.edges.acked > 0;
        let purged = repeat_until(send, |purged| purged.as_ref().is_ok_and(is_applied)).await?;
        let (_, consistency) =
            retry(async || client.get_at_level(&register_path(), "one").await).await?;
        let read =
            retry_until_decided(async || client.get_at_level(&register_path(), "quorum").await)
                .await;
        let quorum = purge_body(&format!("{key}-quorum"));
        let quorum_purge =
            describe_result(&client.post_at_level("/v1/purges", quorum.into(), "quorum").await);
        let one = |yes: bool| f64::from(u8::from(yes));
        reached += one(is_applied(&purged));
        reported += one(find_staleness(&consistency).is_some_and(|time| time != "0s"));
        rejected += one(describe_result(&read) == "503 no_quorum");
        // With a slow disk, `limits.call_timeout` may expire before the wait for replication does.
        under_replicated +=
            one(["504 durability_short", "504 outcome_unknown"].contains(&quorum_purge.as_str()));
    }
    let all = expect_all(replicas);
    report.check_count("cut: regions whose edges apply the purges of their replica", reached, all);
    report.check_count("cut: replicas that report how stale they may be", reported, all);
    report.check_count("cut: refused quorum reads (no_quorum)", rejected, all);
    report.check_count("cut: purges that report missing copies", under_replicated, all);
    report.show("all are cut off", "quorum reads refused", format_share(rejected, replicas.len()));
    Ok(())
}

/// The IDs of a replica's purges whose first selector is a tag that starts with `tag`.
async fn list_purge_ids(replica: &Replica, tag: &str) -> Option<BTreeSet<String>> {
    let history: PurgeHistory = replica.client.get("/v1/purges").await.ok()?;
    let ours = history.purges.into_iter().map(|listed| listed.purge).filter(|purge| {
        matches!(purge.selectors.first(), Some(Selector::Tag(name)) if name.starts_with(tag))
    });
    Some(ours.map(|purge| purge.id).collect())
}

/// Checks that the replicas have converged: each purge is applied once, and the register keeps all
/// siblings until one is chosen.
async fn check_convergence(
    cluster: &DemoCluster,
    replicas: &[Replica],
    tag: &str,
    expected: usize,
    applied: &[u64],
    report: &mut Report,
) -> Result<(), CommandError> {
    let mut histories = BTreeSet::new();
    for replica in replicas {
        histories.insert(list_purge_ids(replica, tag).await);
    }
    let ids = histories.iter().flatten().map(BTreeSet::len).max().unwrap_or_default();
    report.check_count(
        "healed: purges, one of them requested everywhere",
        ids as f64,
        Bound::Exactly(expected as f64),
    );
    report.check_count("healed: different histories", histories.len() as f64, Bound::Exactly(1.0));

    let mut siblings = 0;
    for replica in replicas {
        let found: Conflicts = retry(async || replica.client.get("/v1/conflicts").await).await?;
        let has_all_values = |conflict: &Conflict| {
            matches!(conflict, Conflict::Siblings { register, .. }
                if register.key == KEY && register.siblings.len() == replicas.len())
        };
        siblings += usize::from(found.conflicts.iter().any(has_all_values));
    }
    report.check_count(
        "healed: replicas that show every value",
        siblings as f64,
        expect_all(replicas),
    );

    let count = async || {
        let now = cluster.purges_applied().await?;
        let increase = applied.iter().zip(&now).map(|(before, now)| now.saturating_sub(*before));
        Ok::<_, CommandError>(increase.filter(|increase| *increase == expected as u64).count())
    };
    let once = repeat_until(count, |once| once.as_ref().is_ok_and(|n| *n == applied.len())).await?;
    let edges = applied.len() as f64;
    let claim = "healed: edges that applied each purge, once";
    report.check_count(claim, once as f64, Bound::Exactly(edges));
    report.show("healed", "edges that applied every purge", format_share(once, edges));
    report.show("healed", "replicas with the conflict", format_share(siblings, replicas.len()));

    report.begin_phase("resolved", "An operator chooses one of the values.");
    let chosen = json!("chosen");
    let started = Instant::now();
    if let Some(first) = replicas.first() {
        let target = format!("/v1/conflicts/{KEY}/resolve");
        match first.client.post::<Register>(&target, &json!({ "value": chosen })).await {
            Err(error) if !error.may_have_applied() => return Err(error.into()),
            _ => {} // the wait below shows whether it took effect
        }
    }
    let returns_chosen =
        async |replica: &Replica| read_register(replica).await.is_ok_and(|value| value == chosen);
    let elapsed = wait_for_all(replicas, started, returns_chosen).await?;
    report.record_time("resolved: until every replica returns the chosen value", Some(elapsed));
    report.show("a value is chosen", "time until all return it", format_time(Some(elapsed)));
    Ok(())
}
