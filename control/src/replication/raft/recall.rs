//! Asks the other replicas after a start what they have, as this one may have forgotten something:
//! see `doubt`.
//!
//! Replicas of an earlier version do not tell it, and count as if they had nothing.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use meridian_config::units::NodeName;
use meridian_control_node::sys;
use openraft::Vote;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::VoteRequest;

use crate::replication::raft::doubt::{Answers, Doubt, Memory};
use crate::replication::raft::log::RaftLog;
use crate::replication::raft::members::identity_of;
use crate::replication::raft::network::PeerClient;
use crate::replication::raft::state::{Raft, read_raft_state};
use crate::replication::raft::types::TypeConfig;

/// Pause between two rounds of questions.
const ROUND: Duration = Duration::from_millis(100);

/// Asks them, and lets this replica vote accordingly. In a folder that is a copy, this ends when the
/// replica has again all that it may have acknowledged.
pub(crate) async fn recall(raft: Raft, speaker: &PeerClient, log: RaftLog) {
    let outcome = if log.is_copy() {
        recovered(&raft, speaker, &log).await
    } else {
        reminded(&raft, speaker).await
    };
    if let Err(error) = outcome {
        tracing::error!(%error, "could not determine which log entries this replica may have lost");
    }
}

/// Asks until all have answered or this replica may vote, whichever is first. It votes only after
/// the time of a lease anyway.
async fn reminded(raft: &Raft, speaker: &PeerClient) -> Result<(), Fatal<TypeConfig>> {
    let others = others(raft, speaker).await?;
    let mut answers = Answers::default();
    while speaker.is_promised() && others.iter().any(|name| !answers.has(name)) {
        ask(speaker, &others, &mut answers, |answers| {
            speaker.doubts.set(Doubt { memory: Memory::Whole, owed: answers.committed });
            false
        })
        .await;
        tokio::time::sleep(sys::jittered(ROUND)).await;
    }
    Ok(())
}

/// Asks until enough have answered, and waits until this replica has all that they had.
async fn recovered(
    raft: &Raft,
    speaker: &PeerClient,
    log: &RaftLog,
) -> Result<(), Fatal<TypeConfig>> {
    tracing::warn!(
        target: "event",
        "the data folder is a copy: this replica does not participate until the other replicas \
         have reported their logs"
    );
    let others = others(raft, speaker).await?;
    let (mut answers, mut is_reported) = (Answers::default(), false);
    while !answers.are_enough(others.len()) {
        ask(speaker, &others, &mut answers, |answers| answers.are_enough(others.len())).await;
        if !answers.are_enough(others.len()) {
            if !std::mem::replace(&mut is_reported, true) {
                let missing = others.iter().filter(|name| !answers.has(name));
                let missing: Vec<&str> = missing.map(NodeName::as_str).collect();
                tracing::error!(
                    ?missing,
                    "waiting for the logs of the other replicas: start them, with an empty folder \
                     if their disk is lost"
                );
            }
            tokio::time::sleep(sys::jittered(ROUND)).await;
        }
    }
    if let Some(vote) = answers.vote {
        // It may have given its vote to that replica, and then must not follow an earlier leader.
        let request = VoteRequest::new(Vote { committed: false, ..vote }, log.last());
        if let Err(RaftError::Fatal(error)) = raft.vote(request).await {
            return Err(error);
        }
    }
    speaker.doubts.set(Doubt { memory: Memory::Known, owed: answers.last });
    if log.last() < answers.last {
        let mut progress = raft.watch_log_progress();
        let has_all = progress.wait_until(move |flushed| {
            flushed.as_ref().and_then(|flushed| flushed.last_log_id) >= answers.last
        });
        if has_all.await.is_err() {
            return Ok(()); // the engine has ended
        }
    }
    match log.settle().await {
        Ok(()) => {
            speaker.doubts.set(Doubt { memory: Memory::Whole, owed: answers.last });
            tracing::info!(target: "event", "recovered all entries that this replica may have acknowledged");
        }
        Err(error) => tracing::error!(%error, "cannot mark the data folder as recovered"),
    }
    Ok(())
}

/// Asks those of `others` that have not answered yet, until `is_done` after an answer.
async fn ask(
    speaker: &PeerClient,
    others: &BTreeSet<NodeName>,
    answers: &mut Answers,
    mut is_done: impl FnMut(&Answers) -> bool,
) {
    let missing: Vec<&NodeName> = others.iter().filter(|name| !answers.has(name)).collect();
    let asked = missing.into_iter().map(async |name| (name, identity_of(speaker, name).await));
    let mut asked: FuturesUnordered<_> = asked.collect();
    while let Some((name, identity)) = asked.next().await {
        if let Some(identity) = identity {
            answers.add(name.clone(), identity.held, identity.pristine);
            if is_done(answers) {
                return;
            }
        }
    }
}

/// The names of the other voters, as far as this replica knows.
async fn others(
    raft: &Raft,
    speaker: &PeerClient,
) -> Result<BTreeSet<NodeName>, Fatal<TypeConfig>> {
    let node = speaker.node;
    let members = read_raft_state(raft, |state| state.membership_state.effective().clone()).await?;
    let voters = members.voter_ids().filter(|voter| *voter != node);
    Ok(voters.filter_map(|voter| Some(members.get_node(&voter)?.name.clone())).collect())
}
