//! Queries the logs of the other replicas after a start, as this one may have lost entries: see
//! `vote_guard`.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use meridian_config::units::NodeName;
use meridian_control_node::sys;
use openraft::Vote;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::VoteRequest;

use crate::raft::log::RaftLog;
use crate::raft::members::fetch_identity;
use crate::raft::network::PeerClient;
use crate::raft::state::{Raft, read_raft_state};
use crate::raft::types::TypeConfig;
use crate::raft::vote_guard::{GuardState, LogIntegrity, PeerReports};

/// Delay between two rounds of queries.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Queries the other replicas, and lets this replica vote accordingly. If the directory is a copy,
/// this ends when the replica again has all entries that it may have acknowledged.
pub(crate) async fn recover(raft: Raft, client: &PeerClient, log: RaftLog) {
    let outcome = if log.is_copy() {
        recover_from_copy(&raft, client, &log).await
    } else {
        check_peers(&raft, client).await
    };
    if let Err(error) = outcome {
        tracing::error!(%error, "could not determine which log entries this replica may have lost");
    }
}

/// Queries the peers until all have reported, or until the lease from before the restart has
/// expired. This replica cannot vote before then anyway.
async fn check_peers(raft: &Raft, client: &PeerClient) -> Result<(), Fatal<TypeConfig>> {
    let others = other_voters(raft, client).await?;
    let mut reports = PeerReports::default();
    while client.has_outstanding_lease() && others.iter().any(|name| !reports.contains(name)) {
        collect_reports(client, &others, &mut reports, |reports| {
            client
                .vote_guard
                .set(GuardState { integrity: LogIntegrity::Intact, required: reports.committed });
            false
        })
        .await;
        tokio::time::sleep(sys::jittered(RETRY_DELAY)).await;
    }
    Ok(())
}

/// Queries the peers until enough have reported, then waits until this replica has all entries that
/// they had.
async fn recover_from_copy(
    raft: &Raft,
    client: &PeerClient,
    log: &RaftLog,
) -> Result<(), Fatal<TypeConfig>> {
    tracing::warn!(
        target: "event",
        "the data folder is a copy: this replica does not participate until the other replicas \
         have reported their logs"
    );
    let others = other_voters(raft, client).await?;
    let mut reports = PeerReports::default();
    let mut is_reported = false;
    while !reports.is_sufficient(others.len()) {
        collect_reports(client, &others, &mut reports, |reports| {
            reports.is_sufficient(others.len())
        })
        .await;
        if !reports.is_sufficient(others.len()) {
            if !std::mem::replace(&mut is_reported, true) {
                let missing = others.iter().filter(|name| !reports.contains(name));
                let missing: Vec<&str> = missing.map(NodeName::as_str).collect();
                tracing::error!(
                    ?missing,
                    "waiting for the logs of the other replicas: start them, with an empty folder \
                     if their disk is lost"
                );
            }
            tokio::time::sleep(sys::jittered(RETRY_DELAY)).await;
        }
    }
    if let Some(vote) = reports.vote {
        // Adopts the highest reported vote: this replica may have granted it, and then must not
        // follow an earlier leader.
        let request = VoteRequest::new(Vote { committed: false, ..vote }, log.last());
        if let Err(RaftError::Fatal(error)) = raft.vote(request).await {
            return Err(error);
        }
    }
    client
        .vote_guard
        .set(GuardState { integrity: LogIntegrity::Recovering, required: reports.last });
    if log.last() < reports.last {
        let mut progress = raft.watch_log_progress();
        let has_all = progress.wait_until(move |flushed| {
            flushed.as_ref().and_then(|flushed| flushed.last_log_id) >= reports.last
        });
        if has_all.await.is_err() {
            return Ok(()); // the engine has stopped
        }
    }
    match log.mark_recovered().await {
        Ok(()) => {
            client
                .vote_guard
                .set(GuardState { integrity: LogIntegrity::Intact, required: reports.last });
            tracing::info!(target: "event", "recovered all entries that this replica may have acknowledged");
        }
        Err(error) => tracing::error!(%error, "cannot mark the data folder as recovered"),
    }
    Ok(())
}

/// Queries the replicas in `others` that have not reported yet. Stops early if `is_done` returns
/// true after a report.
async fn collect_reports(
    client: &PeerClient,
    others: &BTreeSet<NodeName>,
    reports: &mut PeerReports,
    mut is_done: impl FnMut(&PeerReports) -> bool,
) {
    let missing: Vec<&NodeName> = others.iter().filter(|name| !reports.contains(name)).collect();
    let requests = missing.into_iter().map(async |name| (name, fetch_identity(client, name).await));
    let mut requests: FuturesUnordered<_> = requests.collect();
    while let Some((name, identity)) = requests.next().await {
        if let Some(identity) = identity {
            reports.insert(name.clone(), identity.held, identity.pristine);
            if is_done(reports) {
                return;
            }
        }
    }
}

/// The names of the other voters, as far as this replica knows.
async fn other_voters(
    raft: &Raft,
    client: &PeerClient,
) -> Result<BTreeSet<NodeName>, Fatal<TypeConfig>> {
    let node = client.node;
    let members = read_raft_state(raft, |state| state.membership_state.effective().clone()).await?;
    let voters = members.voter_ids().filter(|voter| *voter != node);
    Ok(voters.filter_map(|voter| Some(members.get_node(&voter)?.name.clone())).collect())
}
