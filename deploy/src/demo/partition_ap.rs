//! Separates the regions: every replica continues and reports how stale it may be. After healing,
//! every replica has all changes.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use meridian_control_wire::purge::{PurgeHistory, PurgeReceipt};
use meridian_control_wire::register::{Conflict, Conflicts, Register};
use meridian_control_wire::selector::Selector;
use serde_json::{Value, json};

use crate::demo::replica::{
    Answer, KEY, Replica, all, decide, order, path, purge, read, replicas, timed, word,
};
use crate::demo::stage::{Setup, Stage, StageRef};
use crate::demo::story::{Bound, Story, milliseconds};
use crate::demo::wait::{TIMEOUT, repeat_until, retry, wait_until};
use crate::error::CommandError;

/// Runs the demo.
pub(crate) async fn play(running: Option<&Stage>, story: &mut Story) -> Result<(), CommandError> {
    let setup = Setup::replicated("iad,fra,nrt", if story.broken { "cp" } else { "ap" });
    let stage = StageRef::of(running, &setup).await?;
    let replicas = replicas(&stage)?;
    let regions: BTreeSet<&str> = replicas.iter().map(|replica| replica.region.as_str()).collect();
    let [first, .., _] = replicas.as_slice() else {
        let text = "this cluster has one replica, which cannot be cut: start it with --replicas 3";
        return Err(CommandError::Usage(text.to_owned()));
    };
    story
        .narrate("whole", &format!("{} accepts a value and replicates it at once.", first.name))?;
    let before = json!("before the cut");
    let begun = Instant::now();
    retry(async || write(first, &before).await.outcome).await?;
    let took = until(&replicas, begun, async |replica| {
        read(replica).await.outcome.is_ok_and(|value| value == before)
    });
    let took = took.await?;
    story.time("whole: until every replica returns it", Some(took));
    let applied = stage.purges_applied().await?;

    let names: Vec<&str> = regions.iter().copied().collect();
    story
        .narrate("cut", &format!("All links between the regions {} are cut.", names.join(", ")))?;
    for (at, one) in regions.iter().enumerate() {
        for other in regions.iter().skip(at + 1) {
            stage.cut(one, other).await?;
        }
    }
    let tag = format!("demo-{:016x}", rand::random::<u64>());
    if !write_apart(&replicas, &tag, story).await? {
        return Ok(()); // the other claims are about these changes
    }
    apart(&replicas, &tag, story).await?;

    story.narrate("healed", "All links work again.")?;
    let begun = Instant::now();
    stage.heal().await?;
    // One purge per replica, one that all replicas got with the same key, and one per replica for a
    // quorum.
    let expected = 2 * replicas.len() + 1;
    let has_all = async |replica: &Replica| {
        purges(replica, &tag).await.is_some_and(|ids| ids.len() >= expected)
    };
    let took = until(&replicas, begun, has_all).await?;
    story.time("healed: until every replica has every purge", Some(took));
    together(&stage, &replicas, &tag, expected, &applied, story).await
}

/// Writes a value that replaces the replica's current one.
async fn write(replica: &Replica, value: &Value) -> Answer<Value> {
    let call = async {
        let found = replica.client.get_tagged(&path()).await.ok();
        let tag = found.and_then(|(_, tag)| tag);
        let body = json!({ "value": value });
        Ok(replica.client.put_if(&path(), &body, tag.as_deref()).await?.0)
    };
    timed(call).await
}

/// The time from `begun` until `holds` is true for every replica.
async fn until(
    replicas: &[Replica],
    begun: Instant,
    holds: impl AsyncFn(&Replica) -> bool,
) -> Result<Duration, CommandError> {
    for replica in replicas {
        if !wait_until(async || holds(replica).await).await {
            let text = format!("{} has not received every change within {TIMEOUT:?}", replica.name);
            return Err(CommandError::Failed(text));
        }
    }
    Ok(begun.elapsed())
}

/// Sends a write and a purge to each disconnected replica. Returns whether all accept both.
async fn write_apart(
    replicas: &[Replica],
    tag: &str,
    story: &mut Story,
) -> Result<bool, CommandError> {
    let mut accepted = 0;
    for replica in replicas {
        let value = json!(format!("by {}", replica.name));
        let put = decide(async || write(replica, &value).await).await;
        let purged = decide(async || purge(replica, tag).await).await;
        story.show(&format!(
            "  {}: write {} in {:.1} ms, purge {}",
            replica.name,
            word(&put.outcome),
            milliseconds(put.took),
            word(&purged.outcome),
        ))?;
        accepted += usize::from(put.outcome.is_ok() && purged.outcome.is_ok());
    }
    story.count("cut: replicas that accept writes and purges", accepted as f64, "", all(replicas));
    Ok(accepted == replicas.len())
}

/// Checks what each disconnected replica delivers, reports and refuses.
async fn apart(replicas: &[Replica], tag: &str, story: &mut Story) -> Result<(), CommandError> {
    let (mut reached, mut reported, mut refused, mut short) = (0.0, 0.0, 0.0, 0.0);
    for replica in replicas {
        let (client, own) = (&replica.client, format!("{tag}-{}", replica.name));
        // An edge that followed a replica in another region must notice the cut and switch to this
        // one.
        let target = format!("/v1/purges?ack=region:{}&timeout=5s", replica.region);
        let send =
            async || client.post_once::<PurgeReceipt>(&target, order(&own).into(), &own).await;
        let is_applied = |receipt: &PurgeReceipt| receipt.edges.acked > 0;
        let purged = repeat_until(send, |purged| purged.as_ref().is_ok_and(is_applied)).await?;
        let (_, consistency) = retry(async || client.get_at(&path(), "one").await).await?;
        let staleness = consistency.split("staleness=").nth(1).unwrap_or("not reported").to_owned();
        let read = decide(async || timed(client.get_at(&path(), "quorum")).await).await.outcome;
        let quorum = order(&format!("{own}-quorum"));
        let wide = word(&client.post_at("/v1/purges", quorum.into(), "quorum").await);
        story.show(&format!(
            "  {}: staleness {staleness}; quorum: read {}, purge {wide}",
            replica.name,
            word(&read),
        ))?;
        let one = |yes: bool| f64::from(u8::from(yes));
        reached += one(is_applied(&purged));
        reported += one(staleness != "0s" && staleness != "not reported");
        refused += one(word(&read) == "503 no_quorum");
        // With a slow disk, `limits.call_timeout` may end the wait for the copies first.
        short += one(["504 durability_short", "504 outcome_unknown"].contains(&wide.as_str()));
    }
    story.count(
        "cut: regions whose edges apply the purges of their replica",
        reached,
        "",
        all(replicas),
    );
    story.count("cut: replicas that report how stale they may be", reported, "", all(replicas));
    story.count("cut: refused quorum reads (no_quorum)", refused, "", all(replicas));
    story.count("cut: purges that report missing copies", short, "", all(replicas));
    Ok(())
}

/// The ids of all purges of a replica.
async fn purges(replica: &Replica, tag: &str) -> Option<BTreeSet<String>> {
    let history: PurgeHistory = replica.client.get("/v1/purges").await.ok()?;
    let ours = history.purges.into_iter().map(|listed| listed.purge).filter(|purge| {
        matches!(purge.selectors.first(), Some(Selector::Tag(name)) if name.starts_with(tag))
    });
    Some(ours.map(|purge| purge.id).collect())
}

/// Checks the convergence: each purge once, and all values of the register until one is chosen.
async fn together(
    stage: &Stage,
    replicas: &[Replica],
    tag: &str,
    expected: usize,
    applied: &[u64],
    story: &mut Story,
) -> Result<(), CommandError> {
    let mut histories = BTreeSet::new();
    for replica in replicas {
        histories.insert(purges(replica, tag).await);
    }
    let ids = histories.iter().flatten().map(BTreeSet::len).max().unwrap_or_default();
    story.count("healed: purges, one of them requested everywhere", ids as f64, "", {
        Bound::Exactly(expected as f64)
    });
    story.count("healed: different histories", histories.len() as f64, "", Bound::Exactly(1.0));

    let mut siblings = 0;
    for replica in replicas {
        let found: Conflicts = retry(async || replica.client.get("/v1/conflicts").await).await?;
        let has_all_values = |conflict: &Conflict| {
            matches!(conflict, Conflict::Siblings { register, .. }
                if register.key == KEY && register.siblings.len() == replicas.len())
        };
        siblings += usize::from(found.conflicts.iter().any(has_all_values));
    }
    story.count("healed: replicas that show every value", siblings as f64, "", all(replicas));

    let count = async || {
        let now = stage.purges_applied().await?;
        let grown = applied.iter().zip(&now).map(|(before, now)| now.saturating_sub(*before));
        Ok::<_, CommandError>(grown.filter(|grown| *grown == expected as u64).count())
    };
    let once = repeat_until(count, |once| once.as_ref().is_ok_and(|n| *n == applied.len())).await?;
    let edges = applied.len() as f64;
    let claim = "healed: edges that applied each purge, once";
    story.count(claim, once as f64, "", Bound::Exactly(edges));

    story.narrate("resolved", "An operator chooses one of the values.")?;
    let (chosen, begun) = (json!("chosen"), Instant::now());
    if let Some(first) = replicas.first() {
        let target = format!("/v1/conflicts/{KEY}/resolve");
        match first.client.post::<Register>(&target, &json!({ "value": chosen })).await {
            Err(error) if !error.may_have_happened() => return Err(error.into()),
            _ => {} // the wait below shows whether it took effect
        }
    }
    let tells =
        async |replica: &Replica| read(replica).await.outcome.is_ok_and(|value| value == chosen);
    let took = until(replicas, begun, tells).await?;
    story.time("resolved: until every replica returns it", Some(took));
    Ok(())
}
