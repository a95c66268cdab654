//! The tasks of a replica with `[join]`: tracks the list of replicas and the removed nodes, promotes
//! joined replicas to voters, and renews its own certificate.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use meridian_config::control::consistency::DataClass;
use meridian_config::shared::Peers;
use meridian_config::units::NodeName;
use meridian_control_node::sys;
use meridian_control_replication::raft::engine::Replication;
use meridian_control_replication::raft::members::MembershipError;
use meridian_control_wire::join::JoinRole;
use meridian_control_wire::members::MemberChange;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::context::Context;
use crate::joins::directory::write_text;
use crate::joins::roster::{JoinError, Roster};
use crate::joins::{Joins, ROSTER, internal_error};

const FOLLOW_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const RENEWAL_INTERVAL: Duration = Duration::from_hours(1);

/// Delay before a joined replica becomes a voter. Edges discover it within this time; if it voted
/// earlier, it would report them as unhealthy.
const VOTE_DELAY: Duration = Duration::from_secs(3);

/// Runs until `stop`.
pub(crate) async fn run(context: Arc<Context>, stop: CancellationToken) {
    let (Some(joins), Some(raft)) = (&context.joins, &context.raft) else {
        return stop.cancelled().await;
    };
    let _stopping = joins.stopping.clone().drop_guard();
    let follow = async {
        let mut list = ReplicaList::default();
        loop {
            if let Err(error) = list.update(&context, joins, raft).await {
                tracing::error!(%error, "cannot update the list of replicas");
                sleep(RETRY_INTERVAL).await;
            }
            sleep(sys::align_period(FOLLOW_INTERVAL)).await;
        }
    };
    let renew = async {
        loop {
            let joins = Arc::clone(joins);
            let name = context.config.name.clone();
            if let Ok(Err(error)) = sys::blocking(move || renew_certificate(&joins, &name)).await {
                tracing::error!(%error, "cannot renew the node certificate");
            }
            sleep(RENEWAL_INTERVAL).await;
        }
    };
    tokio::select! {
        () = stop.cancelled() => {}
        () = follow => {}
        () = renew => {}
        () = add_voters(&context, joins, raft) => {}
    }
}

#[derive(Default)]
struct ReplicaList {
    /// The revision of the roster that `joined` is from.
    revision: Option<u64>,
    joined: Peers,
    /// The joined nodes of all roles.
    names: BTreeSet<NodeName>,
    saved: Peers,
}

impl ReplicaList {
    async fn update(
        &mut self,
        context: &Context,
        joins: &Joins,
        raft: &Replication,
    ) -> Result<(), JoinError> {
        let store = context.store(DataClass::Config);
        joins.load_revocations(store, &context.identity).await?;
        let stored = store.register(ROSTER).await?;
        let revision = stored.as_ref().map(|stored| stored.seq);
        if revision != self.revision {
            let roster: Roster = joins.decode(stored.as_deref())?;
            self.joined = roster.list_replicas();
            self.names = roster.nodes.into_keys().collect();
            self.revision = revision;
            context.peers.add_addresses(self.joined.clone());
            let mut for_raft = self.joined.clone();
            for_raft.extend(context.config.raft.peers.clone());
            raft.client.peers.add_addresses(for_raft);
        }
        let members = raft.members();
        if !store.has_recovered() || members.iter().all(|member| member.name != context.config.name)
        {
            return Ok(());
        }
        update_unlisted_nodes(joins, &self.names);
        let voters = members.iter().filter(|member| member.voter);
        context.registry.set_replicas(voters.map(|member| member.name.clone()).collect());
        let mut replicas = self.joined.clone();
        replicas.extend(members.iter().filter_map(|replica| {
            Some((replica.name.clone(), context.peers.address(&replica.name)?))
        }));
        if replicas != self.saved {
            joins.membership.send_modify(|membership| membership.replicas.clone_from(&replicas));
            if let Some(store) = &context.ap {
                store.exchange.set_replicas(replicas.keys().cloned());
            }
            let directory = joins.directory.clone();
            let list = replicas.clone();
            sys::blocking(move || directory.save_replicas(&list))
                .await
                .map_err(internal_error)?
                .map_err(internal_error)?;
            self.saved = replicas;
        }
        Ok(())
    }
}

/// A node stays on the list when it stops calling, or its failure would clear the problem.
fn update_unlisted_nodes(joins: &Joins, joined: &BTreeSet<NodeName>) {
    let membership = joins.membership.borrow();
    let mut seen = joins.seen_nodes.lock();
    seen.retain(|name, (_, issued)| {
        !joined.contains(name) && membership.revoked.get(name).is_none_or(|until| *issued > *until)
    });
    *joins.unlisted_nodes.lock() =
        seen.iter().map(|(name, (role, _))| (name.clone(), *role)).collect();
}

/// While this replica is the leader, adds the joined replicas that are running as voters.
async fn add_voters(context: &Context, joins: &Joins, raft: &Replication) {
    let list_waiting = || {
        let mut waiting: BTreeSet<NodeName> =
            joins.membership.borrow().replicas.keys().cloned().collect();
        for member in raft.members().iter().filter(|member| member.voter) {
            waiting.remove(&member.name);
        }
        waiting
    };
    loop {
        let waiting = list_waiting();
        sleep(if waiting.is_empty() { FOLLOW_INTERVAL } else { VOTE_DELAY }).await;
        for name in waiting {
            if context.store(DataClass::Config).leader_term().is_none()
                || !list_waiting().contains(&name)
            {
                continue;
            }
            let add = MemberChange::Add(name.clone());
            let limit = context.config.raft.snapshot_timeout.get();
            match timeout(limit, raft.try_change_members(&add)).await {
                Ok(Ok(())) => tracing::info!(target: "event", replica = %name, "replica added"),
                Ok(Err(MembershipError::Unreachable(_))) | Err(_) => {
                    tracing::debug!(replica = %name, "waiting for a joined replica")
                }
                Ok(Err(error)) => tracing::warn!(replica = %name, %error, "cannot add a replica"),
            }
        }
    }
}

fn renew_certificate(joins: &Joins, name: &NodeName) -> Result<(), JoinError> {
    if !joins.directory.needs_renewal() {
        return Ok(());
    }
    let key = joins.directory.read_public_key().map_err(internal_error)?;
    let certificate = joins.issue(name, JoinRole::Control, &key, sys::wall().as_secs())?;
    write_text(&joins.directory.certificate(), &certificate).map_err(internal_error)
}
