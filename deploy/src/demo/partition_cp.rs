//! Partitions the control replicas: the minority refuses calls, the majority continues, and after
//! healing all have the same state.

use std::time::Instant;

use meridian_control_wire::purge::{PurgeHistory, PurgeReceipt};
use meridian_control_wire::replica_status::ReplicaStatus;
use serde_json::{Value, json};

use crate::demo::replica::{
    Answer, Replica, all, decide, patiently, purge, read, replicas, set, timed, word,
};
use crate::demo::stage::{Setup, Stage, StageRef, random_key};
use crate::demo::story::{Story, milliseconds};
use crate::error::CommandError;

/// The answer of a replica without a quorum.
const REFUSED: &str = "503 no_quorum";

/// Runs the demo.
pub(crate) async fn play(running: Option<&Stage>, story: &mut Story) -> Result<(), CommandError> {
    let regions = story.regions(&["iad", "fra", "nrt"], 1);
    let setup = Setup::replicated(&regions, if story.broken { "ap" } else { "cp" });
    let stage = StageRef::of(running, &setup).await?;
    let replicas = replicas(&stage)?;
    let [first, .., last] = replicas.as_slice() else {
        let text = "this cluster has too few replicas for a partition: start it with --replicas 3";
        return Err(CommandError::Usage(text.to_owned()));
    };
    story.narrate(
        "whole",
        &format!("{} control replicas are connected; each accepts a write.", replicas.len()),
    )?;
    let agreed = round(&replicas, story).await?;
    story.count("whole: writes that every replica returns at once", agreed, "", all(&replicas));

    let leader = leader(&replicas).await;
    let (minority, majority) =
        match replicas.iter().find(|replica| Some(&replica.name) == leader.as_ref()) {
            Some(leader) if leader.name != first.name => (leader, first),
            Some(leader) => (leader, last),
            None => (last, first),
        };
    story.narrate(
        "cut",
        &format!(
            "{} is the leader; now its links to the other replicas are cut. Edges and clients \
             still reach all replicas.",
            minority.name
        ),
    )?;
    let cut = Instant::now();
    for other in replicas.iter().filter(|other| other.name != minority.name) {
        stage.cut(&minority.name, &other.name).await?;
    }
    let key = random_key();
    // Both at once: the calls that the minority refuses take longer than an election.
    let value = json!("by the majority");
    let (refusals, written) = tokio::join!(
        Refusals::of(minority, &key),
        patiently(cut, async || set(majority, &value).await)
    );
    refusals.judge(minority, story)?;
    let (_, took) = written?;
    story.time("majority: from the cut until it accepts writes", Some(took));
    same_purge(majority, &key, story).await?;
    let again = decide(async || set(minority, &json!("by the minority")).await).await;
    judge(story, "minority: a second write is refused (no_quorum)", &again);

    story.narrate("healed", "All links work again.")?;
    let begun = Instant::now();
    stage.heal().await?;
    healed(&replicas, &key, begun, story).await
}

/// The leader that the replicas follow; `None` during an election.
async fn leader(replicas: &[Replica]) -> Option<String> {
    for replica in replicas {
        let status = replica.client.get::<ReplicaStatus>("/v1/status").await;
        if let Ok(ReplicaStatus { leader: Some(leader), .. }) = status {
            return Some(leader.to_string());
        }
    }
    None
}

/// Each replica accepts a write. Returns how many of these writes all replicas returned at once.
async fn round(replicas: &[Replica], story: &Story) -> Result<f64, CommandError> {
    let mut agreed = 0.0;
    for writer in replicas {
        let value = json!(format!("by {}", writer.name));
        let (_, took) = patiently(Instant::now(), async || set(writer, &value).await).await?;
        let mut agreeing = 0;
        for reader in replicas {
            let (found, _) = patiently(Instant::now(), async || read(reader).await).await?;
            agreeing += usize::from(found == value);
        }
        story.show(&format!(
            "  {} accepted a write in {:.1} ms, {agreeing} of {} return it",
            writer.name,
            milliseconds(took),
            replicas.len()
        ))?;
        agreed += f64::from(u8::from(agreeing == replicas.len()));
    }
    Ok(agreed)
}

/// What the minority answers to a write, a purge and a read.
struct Refusals {
    written: Answer<Value>,
    purged: Answer<PurgeReceipt>,
    was_read: Answer<Value>,
}

impl Refusals {
    async fn of(minority: &Replica, key: &str) -> Self {
        Self {
            written: set(minority, &json!("by the minority")).await,
            purged: purge(minority, key).await,
            was_read: decide(async || read(minority).await).await,
        }
    }

    /// The minority must refuse.
    fn judge(&self, minority: &Replica, story: &mut Story) -> Result<(), CommandError> {
        let Self { written, purged, was_read } = self;
        let longest = written.took.max(purged.took).max(was_read.took);
        story.show(&format!(
            "  {}: write {}, purge {}, read {}",
            minority.name,
            word(&written.outcome),
            word(&purged.outcome),
            word(&was_read.outcome)
        ))?;
        // A former leader may have appended the change before it noticed the partition. Then the
        // outcome is unknown, and it says so.
        let refusals = [REFUSED, "504 outcome_unknown"];
        for (claim, outcome) in [
            ("minority: a write is refused, or its outcome is unknown", word(&written.outcome)),
            ("minority: a purge is refused, or its outcome is unknown", word(&purged.outcome)),
        ] {
            let is_refused = refusals.contains(&outcome.as_str());
            story.check(claim, is_refused);
        }
        judge(story, "minority: a linearizable read is refused (no_quorum)", was_read);
        story.time("minority: the slowest refusal", Some(longest));
        Ok(())
    }
}

/// The majority accepts the same purge that the minority refused.
async fn same_purge(majority: &Replica, key: &str, story: &mut Story) -> Result<(), CommandError> {
    let (receipt, _) = patiently(Instant::now(), async || purge(majority, key).await).await?;
    story.show(&format!(
        "  {}: accepts the purge that the minority refused, as {}",
        majority.name, receipt.id
    ))?;
    let (value, _) = patiently(Instant::now(), async || read(majority).await).await?;
    story.check("majority: reads return its write", value == "by the majority");
    Ok(())
}

/// Reads from all replicas: they must have the same state, and each purge once.
async fn healed(
    replicas: &[Replica],
    key: &str,
    begun: Instant,
    story: &mut Story,
) -> Result<(), CommandError> {
    let mut values = Vec::new();
    for replica in replicas {
        values.push(patiently(begun, async || read(replica).await).await?.0);
    }
    let took = begun.elapsed();
    let same = values.iter().filter(|value| **value == "by the majority").count();
    story.show(&format!(
        "  {same} return the majority's write, {:.0} ms later",
        milliseconds(took)
    ))?;
    story.count("healed: replicas that return it", same as f64, "", all(replicas));
    let mut histories = Vec::new();
    let mut replays = 0;
    for replica in replicas {
        let (receipt, _) = patiently(Instant::now(), async || purge(replica, key).await).await?;
        replays += u8::from(receipt.replayed);
        let ask = async || timed(replica.client.get::<PurgeHistory>("/v1/purges")).await;
        histories.push(patiently(Instant::now(), ask).await?.0);
    }
    let replays = f64::from(replays);
    story.count("healed: the purge's key is known to", replays, "replicas", all(replicas));
    let equal = histories.iter().filter(|history| Some(*history) == histories.first()).count();
    story.count("healed: replicas with the same history", equal as f64, "", all(replicas));
    Ok(())
}

/// Judges whether a call was refused for lack of a quorum.
fn judge<T>(story: &mut Story, claim: &str, answer: &Answer<T>) {
    story.check(claim, word(&answer.outcome) == REFUSED);
}
