//! Joining: the cluster's CA, and the registers with invitations, joined nodes and removed nodes.
//!
//! - [`directory`] the files of a node · `roster` the content of the registers · [`backup`] what
//!   restores a lost cluster
//!
//! # Invariants
//! - One compare-and-set consumes an invitation and records the node. A certificate is only sent
//!   after that.
//! - The registers are encrypted with a key that only replicas have, so the configuration API can
//!   neither read nor forge them.

pub mod backup;
pub mod directory;
pub(crate) mod roster;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs;
use std::time::Duration;

use meridian_config::control::Control;
use meridian_config::shared::{Scope, Token};
use meridian_config::units::NodeName;
use meridian_control_node::identity::{Identity, Revocations};
use meridian_control_node::sys;
use meridian_control_replication::command::{
    CommandRejection, Condition, RegisterChange, Revision,
};
use meridian_control_replication::error::RunError;
use meridian_control_replication::store::{ControlStore, OperationError, ReadLevel};
use meridian_control_tls::authority::Authority;
use meridian_control_tls::certificate::{read_file, read_secret};
use meridian_control_tls::encryption::Keyring;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_wire::join::{JoinRole, Replicas};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::joins::directory::{CERTIFICATE_LIFETIME, NODE_SECRETS, NodeDirectory};
use crate::joins::roster::{JoinError, Roster};

pub(crate) const ROSTER: &str = "tls/joins";

/// The register with the revocations, which are not part of the roster.
pub(crate) const REVOKED: &str = "tls/revoked";

/// The content of one of the registers.
pub(crate) trait Record: Clone + Default + PartialEq + Serialize + DeserializeOwned {
    const KEY: &'static str;

    fn expire(&mut self, _now: u64) {}
}

impl Record for Roster {
    const KEY: &'static str = ROSTER;

    fn expire(&mut self, now: u64) {
        self.remove_expired(now);
    }
}

impl Record for Revocations {
    const KEY: &'static str = REVOKED;
}

/// The state of a replica with `[join]`.
#[derive(Debug)]
pub(crate) struct Joins {
    pub(crate) directory: NodeDirectory,
    pub(crate) authority: Authority,
    pub(crate) keyring: Keyring,
    /// Serializes this replica's roster updates, which would otherwise keep conflicting with each
    /// other.
    update_lock: tokio::sync::Mutex<()>,
    /// The members and the replicas that are joining, which are empty until this replica has caught
    /// up; and the revocations.
    pub(crate) membership: watch::Sender<Replicas>,
    /// The revision of the revocations in `membership`.
    revoked_revision: Mutex<Option<u64>>,
    /// Edges and front doors that have called this replica, with the issue time of their
    /// certificates, until they are found in the roster or revoked.
    pub(crate) seen_nodes: Mutex<BTreeMap<NodeName, (NodeRole, u64)>>,
    /// Those that the roster lacks: they joined after the backup that this cluster is restored from.
    pub(crate) unlisted_nodes: Mutex<Vec<(NodeName, NodeRole)>>,
    /// Ends the requests that wait for a change of `membership`.
    pub(crate) stopping: CancellationToken,
}

pub(crate) fn internal_error(error: impl Display) -> JoinError {
    JoinError::Internal(error.to_string())
}

/// Checks the files of `[join]`. Blocks.
///
/// # Errors
/// If a replica could not start with them.
pub fn check_files(config: &Control) -> Result<(), RunError> {
    Joins::open(&mut config.clone()).map(drop)
}

impl Joins {
    /// Reads the files of `[join]`, and adds the saved replicas to `config`. Blocks.
    pub(crate) fn open(config: &mut Control) -> Result<Option<Self>, RunError> {
        let Some(join) = &config.join else { return Ok(None) };
        let directory = NodeDirectory::new(&join.directory);
        let result = Self::read_files(directory, config);
        result.map(Some).map_err(|error| RunError::Join(error.to_string()))
    }

    fn read_files(
        directory: NodeDirectory,
        config: &mut Control,
    ) -> Result<Self, Box<dyn std::error::Error>> {
        let certificate = directory.secret("ca.pem");
        let key = directory.secret("ca.key");
        let authority = Authority::from_pem(&read_file(&certificate)?, &read_secret(&key)?)?;
        let keyring = Keyring::read(&directory.secret("join-key"))?;
        let mut others = directory.read_replicas()?;
        others.remove(&config.name);
        if !others.is_empty() {
            // This replica must not be listed first: the first one would create a second cluster
            // after losing its data.
            config.replicas = others.keys().chain([&config.name]).cloned().collect();
            config.peers.extend(others);
        }
        Ok(Self {
            directory,
            authority,
            keyring,
            update_lock: tokio::sync::Mutex::default(),
            membership: watch::Sender::default(),
            revoked_revision: Mutex::default(),
            seen_nodes: Mutex::default(),
            unlisted_nodes: Mutex::default(),
            stopping: CancellationToken::new(),
        })
    }

    /// Decrypts the record in `stored`, and drops its expired entries.
    pub(crate) fn decode<R: Record>(&self, stored: Option<&Revision>) -> Result<R, JoinError> {
        let Some(value) = stored.and_then(|stored| stored.value.as_ref()) else {
            return Ok(R::default());
        };
        let unreadable =
            |_| internal_error(format!("{} cannot be decrypted with secrets/join-key", R::KEY));
        let plaintext =
            self.keyring.decrypt(R::KEY, value.as_str().unwrap_or_default()).map_err(unreadable)?;
        let mut record: R = serde_json::from_slice(&plaintext).map_err(internal_error)?;
        record.expire(sys::wall().as_secs());
        Ok(record)
    }

    pub(crate) fn encode<R: Record>(&self, record: &R) -> Result<String, JoinError> {
        self.keyring.encrypt(R::KEY, json!(record).to_string().as_bytes()).map_err(internal_error)
    }

    /// The record as this replica has it now.
    pub(crate) async fn read<R: Record>(&self, store: &dyn ControlStore) -> Result<R, JoinError> {
        self.decode(store.register(R::KEY).await?.as_deref())
    }

    /// Makes `identity` reject the removed nodes that this replica knows now. Cheap if there is no
    /// new one.
    pub(crate) async fn load_revocations(
        &self,
        store: &dyn ControlStore,
        identity: &Identity,
    ) -> Result<(), JoinError> {
        let stored = store.register(REVOKED).await?;
        let revision = stored.as_ref().map(|stored| stored.seq);
        let mut loaded = self.revoked_revision.lock();
        if revision > *loaded {
            let revoked: Revocations = self.decode(stored.as_deref())?;
            identity.set_revocations(revoked.clone());
            self.membership.send_modify(|membership| membership.revoked = revoked);
            *loaded = revision;
        }
        Ok(())
    }

    /// Applies `edit` to the current record atomically. Retries on conflicts, so the caller must
    /// set a timeout.
    pub(crate) async fn update<R: Record, T>(
        &self,
        store: &dyn ControlStore,
        by: &str,
        edit: impl Fn(&mut R) -> Result<T, JoinError>,
    ) -> Result<T, JoinError> {
        loop {
            store.barrier(ReadLevel::Linearizable).await?;
            let _guard = self.update_lock.lock().await;
            let stored = store.register(R::KEY).await?;
            let before: R = self.decode(stored.as_deref())?;
            let mut record = before.clone();
            let outcome = edit(&mut record)?;
            if record == before {
                return Ok(outcome);
            }
            let value = Some(Value::String(self.encode(&record)?));
            let condition =
                stored.map_or(Condition::Absent, |stored| Condition::Revisions(vec![stored.seq]));
            match store
                .change_register(RegisterChange {
                    key: R::KEY.to_owned(),
                    value,
                    condition,
                    by: by.to_owned(),
                })
                .await
            {
                Err(OperationError::Rejected(CommandRejection::Conflict { .. })) => {}
                Err(denied) => return Err(denied.into()),
                Ok(_) => return Ok(outcome),
            }
        }
    }

    /// Issues a node certificate, dated `issued`.
    pub(crate) fn issue(
        &self,
        name: &NodeName,
        role: JoinRole,
        public_key: &str,
        issued: u64,
    ) -> Result<String, JoinError> {
        let role: NodeRole = role.as_str().parse().map_err(internal_error)?;
        let names = [name.as_str(), role.name()];
        let issued = Duration::from_secs(issued);
        let certificate =
            self.authority.issue_for_public_key(public_key, &names, CERTIFICATE_LIFETIME, issued);
        certificate.map_err(|error| JoinError::Invalid(format!("public_key: {error}")))
    }

    /// Reads the secret files to send to a node of `role`. An edge gets the last of `tokens` that is
    /// only for edges: in a rotation, that is the new one. Blocks.
    pub(crate) fn read_secrets(
        &self,
        role: JoinRole,
        tokens: &[Token],
    ) -> Result<BTreeMap<String, String>, JoinError> {
        let mut files =
            BTreeMap::from(NODE_SECRETS.map(|name| (name.to_owned(), self.directory.secret(name))));
        let default_token = files.remove_entry("edge-token");
        match role {
            JoinRole::Edge => {
                let token = tokens.iter().rfind(|token| token.scopes == [Scope::Edge]);
                let token = token.map(|token| ("edge-token".to_owned(), token.file.clone()));
                files.extend(token.or(default_token));
            }
            JoinRole::Front => {}
            JoinRole::Control => {
                for entry in fs::read_dir(self.directory.secret("")).map_err(internal_error)? {
                    let entry = entry.map_err(internal_error)?;
                    files.insert(entry.file_name().to_string_lossy().into_owned(), entry.path());
                }
            }
        }
        files
            .into_iter()
            .map(|(name, file)| Ok((name, directory::read_text(&file).map_err(internal_error)?)))
            .collect()
    }
}
