//! `meridian init --restore`: writes a backup into the data of a new first replica.
//!
//! # Invariants
//! - No node reaches the replica before it has all data: an edge would drop its sites and
//!   certificates. So the replica runs in this process meanwhile, on a private port.
//! - The configuration file is written afterwards, so an interrupted restore can be repeated.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use http::StatusCode;
use meridian_config::control::Control;
use meridian_config::load::parse;
use meridian_control::joins::backup::ClusterState;
use meridian_control::joins::directory::{NodeDirectory, read_text, write_text};
use meridian_control::replica;
use meridian_control_node::tokens::read_secret;
use meridian_control_tls::encryption::Keyring;
use meridian_control_wire::RegistrationResponse;
use meridian_control_wire::join::{JoinRole, Nodes};
use meridian_report::client::Client;
use meridian_report::client::error::ClientError;
use meridian_support::error::CommandError;
use meridian_support::output::print_notice;
use meridian_support::registers::register_path;
use meridian_support::retry::retry_call;
use meridian_support::runtime::runtime;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::commands::backup::format::Backup;
use crate::commands::join::node_config::to_failure;
use crate::commands::restore::replace_state;

/// A backup and its encryption key.
pub(super) struct Source<'a> {
    file: &'a Path,
    key: String,
    backup: Backup,
    /// `None` if the backup is from an earlier version, or from another kind of cluster.
    pub(super) cluster: Option<ClusterState>,
}

impl<'a> Source<'a> {
    pub(super) fn read(file: &'a Path, key_file: &Path) -> Result<Self, CommandError> {
        let backup = Backup::read(file)?;
        let keyring = Keyring::read(key_file).map_err(to_failure)?;
        let cluster = backup.cluster.as_ref().map(|text| ClusterState::decrypt(&keyring, text));
        let cluster = cluster.transpose().map_err(to_failure)?;
        if cluster.is_none() {
            print_notice(
                "the backup has no CA and no nodes: this is a new cluster for them to join",
            );
        }
        Ok(Self { file, key: read_text(key_file).map_err(to_failure)?, backup, cluster })
    }

    /// Runs the replica with the configuration `text` until it has the content of the backup.
    pub(super) fn fill_replica(
        &self,
        directory: &NodeDirectory,
        text: &str,
    ) -> Result<(), CommandError> {
        // The operator's copy may have a newer key than the backup.
        write_text(&directory.secret("encryption-key"), &self.key).map_err(to_failure)?;
        let mut config: Control = parse(text, &directory.config(JoinRole::Control))?;
        config.listen = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        config.raft.listen = None;
        config.identity = None; // this process registers the edges, without their certificates
        runtime(1)?.block_on(async {
            let replica = replica::bind(config).await.map_err(to_failure)?.without_orders();
            let url = format!("http://{}", replica.address());
            let stop = CancellationToken::new();
            let writing = async {
                let _stop = stop.clone().drop_guard();
                self.write_state(directory, &url).await
            };
            let (served, written) = tokio::join!(replica.serve(stop.clone()), writing);
            served.map_err(to_failure).and(written)
        })?;
        print_notice(&format!("restored the backup of {}", self.backup.at));
        Ok(())
    }

    async fn write_state(&self, directory: &NodeDirectory, url: &str) -> Result<(), CommandError> {
        let connect = |token: &str| {
            let token = read_secret(&directory.secret(token)).map_err(to_failure)?;
            Ok::<_, CommandError>(Client::new(url, Some(token))?)
        };
        let control = connect("token")?;
        let _: Nodes = retry_call(async || control.get("/v1/nodes").await).await?; // it is the leader
        replace_state(&control, &self.backup, self.file).await?;
        let Some(cluster) = &self.cluster else { return Ok(()) };
        for (key, value) in &cluster.registers {
            match control.put(&register_path(key), &json!({ "value": value })).await {
                // An interrupted restore has written it.
                Err(ClientError::Rejected { status: StatusCode::PRECONDITION_FAILED, .. }) => {}
                written => drop(written?),
            }
        }
        // Edges come last, or they would be marked unhealthy during a long restore.
        let registrar = connect("edge-token")?;
        for edge in &cluster.edges {
            let _: RegistrationResponse = registrar.post("/v1/edges", edge).await?;
        }
        Ok(())
    }
}
