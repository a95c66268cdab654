//! Open invitations and joined nodes. Pure; times are seconds since 1970.
//!
//! Only hashes of random secrets are stored and compared, so timing reveals nothing useful.

use std::collections::{BTreeMap, BTreeSet};

use meridian_config::places::find_place;
use meridian_config::units::{Address, NodeName, Region};
use meridian_control_node::identity::Revocations;
use meridian_control_replication::store::OperationError;
use meridian_control_wire::join::{InviteRequest, JoinRequest, JoinRole, NodeCredentials};
use serde::{Deserialize, Serialize};

use crate::joins::directory::{CERTIFICATE_LIFETIME, hash_hex};

/// Max nodes and invitations together. They must fit into one log entry.
const MAX_ENTRIES: usize = 2_000;
const MAX_REPLICAS: usize = 9;
const MAX_ADDRESS_LEN: usize = 259;
const DAY: u64 = 86_400;

/// Why a request about joining fails.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinError {
    #[error(
        "the invitation is unknown, used up or expired: create a new one with `meridian invite`"
    )]
    NoInvitation,
    #[error(
        "this node was removed, or its certificate has expired: delete its directory and join again"
    )]
    NoNode,
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    Internal(String),
    #[error(transparent)]
    Store(#[from] OperationError),
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Roster {
    pub(crate) invitations: BTreeMap<NodeName, Invitation>,
    pub(crate) nodes: BTreeMap<NodeName, Node>,
    /// The last number assigned for each name prefix. A removed node may still run, so its number
    /// is not reused.
    numbers: BTreeMap<String, u32>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Invitation {
    token_hash: String,
    pub(crate) role: JoinRole,
    region: Region,
    name: Option<NodeName>,
    uses: u16,
    pub(crate) expires: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Node {
    credentials_hash: String,
    pub(crate) role: JoinRole,
    pub(crate) region: Region,
    /// The node's address. Only set for replicas.
    pub(crate) address: Option<Address>,
    /// The admin listener of an edge or front door. `None` if it joined with version 0.3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) admin: Option<Address>,
    pub(crate) joined: u64,
    /// When the node's last certificate was issued.
    pub(crate) issued: u64,
}

impl Node {
    /// When the node's certificate expires. `None` for replicas, which issue their own
    /// certificates.
    pub(crate) fn expires(&self) -> Option<u64> {
        (self.role != JoinRole::Control).then_some(self.issued + CERTIFICATE_LIFETIME.as_secs())
    }

    pub(crate) fn is_expired(&self, now: u64) -> bool {
        self.expires().is_some_and(|expires| expires <= now)
    }
}

/// All nodes of the cluster, whether or not they were added by an invitation.
#[derive(Debug, Default)]
pub(crate) struct ExistingNodes {
    pub(crate) names: BTreeSet<NodeName>,
    pub(crate) replicas: BTreeMap<NodeName, Address>,
    pub(crate) revoked: Revocations,
}

/// Revokes the certificates of `name` that were issued until `until`. If the list is full, it forgets
/// the nodes whose certificates have expired.
pub(crate) fn revoke(
    revoked: &mut Revocations,
    name: &NodeName,
    until: u64,
) -> Result<(), JoinError> {
    if revoked.len() >= MAX_ENTRIES {
        revoked.retain(|_, earlier| *earlier + CERTIFICATE_LIFETIME.as_secs() >= until);
    }
    let entry = revoked.entry(name.clone()).or_default();
    *entry = until.max(*entry);
    let rule = format!("at most {MAX_ENTRIES} nodes can be removed within 90 days");
    require(revoked.len() <= MAX_ENTRIES, rule)
}

fn hash_credentials(credentials: &NodeCredentials) -> String {
    hash_hex(format!("{} {}", credentials.secret.expose(), credentials.public_key).as_bytes())
}

fn require(condition: bool, rule: impl Into<String>) -> Result<(), JoinError> {
    if condition { Ok(()) } else { Err(JoinError::Invalid(rule.into())) }
}

impl Roster {
    /// An expired node stays unless the roster is full, or its failure would no longer be reported.
    pub(crate) fn remove_expired(&mut self, now: u64) {
        self.invitations.retain(|_, invitation| now < invitation.expires);
        if self.nodes.len() + self.invitations.len() >= MAX_ENTRIES {
            self.nodes.retain(|_, node| !node.is_expired(now));
        }
    }

    /// The replicas that have joined.
    pub(crate) fn list_replicas(&self) -> BTreeMap<NodeName, Address> {
        self.nodes
            .iter()
            .filter_map(|(name, node)| Some((name.clone(), node.address.clone()?)))
            .collect()
    }

    /// Adds an invitation, and returns its name.
    pub(crate) fn invite(
        &mut self,
        params: &InviteRequest,
        token: &str,
        existing: &ExistingNodes,
        now: u64,
    ) -> Result<NodeName, JoinError> {
        let InviteRequest { role, region, name, uses, valid_seconds, shield } = params.clone();
        let uses = uses.get();
        let valid = u64::from(valid_seconds.get());
        require(valid <= 366 * DAY, "an invitation is valid for at most a year")?;
        require(!shield || role == JoinRole::Edge, "only an edge can be a shield")?;
        require(
            uses == 1 || (name.is_none() && role != JoinRole::Control),
            "an invitation with a name, or for a replica, has one use",
        )?;
        require(
            find_place(region.as_str()).is_some(),
            format!("unknown region {region}: `meridian up --help` lists the codes"),
        )?;
        name.iter().try_for_each(|name| self.check_name(name, existing))?;
        let id = self.choose_name("invitation", existing)?;
        let token_hash = hash_hex(token.as_bytes());
        let invitation = Invitation { token_hash, role, region, name, uses, expires: now + valid };
        self.invitations.insert(id.clone(), invitation);
        self.check_size()?;
        Ok(id)
    }

    /// Redeems an invitation. For one day, a retry with the same credentials returns the same node,
    /// in case the response was lost.
    pub(crate) fn join(
        &mut self,
        token: &str,
        request: &JoinRequest,
        existing: &ExistingNodes,
        now: u64,
    ) -> Result<(NodeName, Node), JoinError> {
        let credentials_hash = hash_credentials(&request.credentials);
        if let Some((name, node)) =
            self.nodes.iter().find(|(_, node)| node.credentials_hash == credentials_hash)
        {
            let is_same = token.starts_with(node.role.as_str())
                && node.address.as_ref().is_none_or(|address| *address == request.address);
            require(
                is_same && now < node.joined + DAY,
                format!("this key has already joined as {name}: use an empty directory"),
            )?;
            return Ok((name.clone(), node.clone()));
        }
        let token_hash = hash_hex(token.as_bytes());
        let invitation = self.invitations.values_mut().find(|entry| entry.token_hash == token_hash);
        let invitation = invitation.ok_or(JoinError::NoInvitation)?;
        invitation.uses = invitation.uses.saturating_sub(1);
        let Invitation { role, region, name, .. } = invitation.clone();
        self.invitations.retain(|_, invitation| invitation.uses > 0);
        let name = match name {
            Some(name) => self.check_name(&name, existing).map(|()| name)?,
            None if role == JoinRole::Edge => self.choose_name(region.as_str(), existing)?,
            None => self.choose_name(role.as_str(), existing)?,
        };
        let address = (role == JoinRole::Control).then(|| request.address.clone());
        address.iter().try_for_each(|address| self.check_replica(address, existing))?;
        require(request.address.as_str().len() <= MAX_ADDRESS_LEN, "the address is too long")?;
        let admin = address.is_none().then(|| request.address.clone());
        // The certificate must be newer than those of a removed node with this name.
        let issued = existing.revoked.get(&name).map_or(now, |until| now.max(until + 1));
        let node = Node { credentials_hash, role, region, address, admin, joined: now, issued };
        self.nodes.insert(name.clone(), node.clone());
        self.check_size()?;
        Ok((name, node))
    }

    /// Records a new certificate, at most once a day, so that a node cannot flood the log.
    pub(crate) fn renew(
        &mut self,
        credentials: &NodeCredentials,
        now: u64,
    ) -> Result<(NodeName, Node), JoinError> {
        let hash = hash_credentials(credentials);
        let found = self.nodes.iter_mut().find(|(_, node)| node.credentials_hash == hash);
        let (name, node) =
            found.filter(|(_, node)| !node.is_expired(now)).ok_or(JoinError::NoNode)?;
        if now.abs_diff(node.issued) >= DAY {
            node.issued = now;
        }
        Ok((name.clone(), node.clone()))
    }

    /// Removes a node or an invitation, and returns whether it existed.
    pub(crate) fn remove(&mut self, name: &str) -> bool {
        self.nodes.remove(name).is_some() || self.invitations.remove(name).is_some()
    }

    /// The roster for a backup made at `now`. A restored cluster starts with one new replica, and
    /// an invitation may be used or revoked after the backup.
    pub(crate) fn into_backup(mut self, now: u64) -> Self {
        self.invitations.clear();
        self.nodes.retain(|_, node| node.role != JoinRole::Control);
        for node in self.nodes.values_mut().filter(|node| !node.is_expired(now)) {
            // A node may renew its certificate after the backup, and must not expire early.
            node.issued = node.issued.max(now);
        }
        self
    }

    fn check_name(&self, name: &NodeName, existing: &ExistingNodes) -> Result<(), JoinError> {
        let is_invited =
            |(id, entry): (&NodeName, &Invitation)| id == name || entry.name.as_ref() == Some(name);
        let is_taken = existing.names.contains(name)
            || self.nodes.contains_key(name)
            || self.invitations.iter().any(is_invited);
        require(!is_taken, format!("the name {name} is in use: see `meridian node list`"))
    }

    fn choose_name(
        &mut self,
        prefix: &str,
        existing: &ExistingNodes,
    ) -> Result<NodeName, JoinError> {
        loop {
            let number = self.numbers.entry(prefix.to_owned()).or_default();
            *number = number.wrapping_add(1);
            let name = format!("{prefix}-{number}").parse().map_err(JoinError::Invalid)?;
            if self.check_name(&name, existing).is_ok() {
                return Ok(name);
            }
        }
    }

    fn check_replica(&self, address: &Address, existing: &ExistingNodes) -> Result<(), JoinError> {
        let mut all = self.list_replicas();
        all.extend(existing.replicas.clone());
        require(
            all.len() < MAX_REPLICAS,
            format!("a cluster has at most {MAX_REPLICAS} replicas"),
        )?;
        require(
            all.values().all(|other| other != address),
            format!("another replica has the address {address}: remove it first"),
        )
    }

    fn check_size(&self) -> Result<(), JoinError> {
        let rule =
            format!("at most {MAX_ENTRIES} nodes and invitations: see `meridian node remove`");
        require(self.nodes.len() + self.invitations.len() <= MAX_ENTRIES, rule)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    const TOKEN: &str = "edge.secret";

    fn invite(uses: u16) -> Roster {
        let order = json!({"role": "edge", "region": "fra", "uses": uses, "valid_seconds": 60});
        let mut roster = Roster::default();
        roster.invite(&from_value(order).unwrap(), TOKEN, &ExistingNodes::default(), 0).unwrap();
        roster
    }

    /// All have the same public key, which is no secret.
    fn request(node: u8) -> JoinRequest {
        let credentials = json!({"public_key": "key", "secret": format!("{node:016}")});
        from_value(json!({"credentials": credentials, "address": "a:1"})).unwrap()
    }

    fn join(roster: &mut Roster, node: u8, now: u64) -> Option<String> {
        roster.remove_expired(now);
        let existing =
            ExistingNodes { names: ["fra-1".parse().unwrap()].into(), ..ExistingNodes::default() };
        Some(roster.join(TOKEN, &request(node), &existing, now).ok()?.0.to_string())
    }

    #[test]
    fn an_invitation_ends_with_its_uses_or_its_time() {
        let mut roster = invite(2);
        let rows = [
            (1, Some("fra-2")),
            (1, Some("fra-2")),
            (2, Some("fra-3")),
            (3, None),
            (2, Some("fra-3")),
        ];
        for (node, want) in rows {
            assert_eq!(join(&mut roster, node, 59).as_deref(), want, "{node}");
        }
        assert_eq!(join(&mut roster, 1, 2 * DAY), None);
        assert_eq!(join(&mut invite(1), 1, 60), None);
    }

    #[test]
    fn the_next_node_of_a_revoked_name_gets_a_later_certificate() {
        let mut existing = ExistingNodes::default();
        for until in [30, 20] {
            revoke(&mut existing.revoked, &"fra-1".parse().unwrap(), until).unwrap();
        }
        let (name, node) = invite(1).join(TOKEN, &request(1), &existing, 30).unwrap();
        assert_eq!((name.as_str(), node.issued), ("fra-1", 31));
    }

    #[test]
    fn a_full_list_forgets_only_expired_certificates() {
        let name = |number: usize| format!("fra-{number}").parse().unwrap();
        let full: Revocations = (0..MAX_ENTRIES).map(|number| (name(number), DAY)).collect();
        assert!(revoke(&mut full.clone(), &name(MAX_ENTRIES), 91 * DAY).is_err());
        let mut later = full;
        revoke(&mut later, &name(MAX_ENTRIES), 92 * DAY).unwrap();
        assert_eq!(later.len(), 1);
    }

    #[test]
    fn a_node_that_renews_after_a_backup_can_renew_again() {
        let mut roster = invite(2);
        join(&mut roster, 1, 0).unwrap();
        let mut restored = roster.into_backup(44 * DAY);
        assert!(restored.invitations.is_empty());
        restored.remove_expired(91 * DAY); // it has renewed on day 45
        assert!(restored.renew(&request(1).credentials, 91 * DAY).is_ok());
    }

    #[test]
    fn an_expired_node_stays_listed_and_no_backup_revives_it() {
        let mut roster = invite(1);
        let name = join(&mut roster, 1, 0).unwrap();
        roster.remove_expired(91 * DAY);
        let mut restored = roster.into_backup(91 * DAY);
        assert!(restored.nodes[name.as_str()].is_expired(91 * DAY));
        assert!(restored.renew(&request(1).credentials, 91 * DAY).is_err());
        assert!(restored.remove(&name));
    }

    #[test]
    fn a_node_renews_until_it_expires_or_is_removed() {
        for (days, is_removed, want) in [(89, false, true), (90, false, false), (50, true, false)] {
            let mut roster = invite(1);
            let name = join(&mut roster, 1, 0).unwrap();
            assert!(!is_removed || roster.remove(&name));
            roster.remove_expired(days * DAY);
            assert!(roster.renew(&request(2).credentials, days * DAY).is_err());
            let renewed = roster.renew(&request(1).credentials, days * DAY).ok();
            assert_eq!(
                renewed.and_then(|(_, node)| node.expires()),
                want.then_some((days + 90) * DAY)
            );
        }
    }
}
