//! Background work of an edge or front door created by `meridian join`: tracks the list of
//! replicas and the removed nodes, and renews the node certificate. Replicas do all that themselves.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request};
use meridian_config::control::Front;
use meridian_config::identity::IdentityConfig;
use meridian_config::units::{Address, NodeName};
use meridian_control::joins::directory::{CERTIFICATE_LIFETIME, NodeDirectory, write_text};
use meridian_control_client::client::request::BuilderExt;
use meridian_control_client::client::{ApiClient, ClusterCa, Connection};
use meridian_control_node::error::NodeError;
use meridian_control_node::identity::{Identity, Revocations};
use meridian_control_node::reload::Reloader;
use meridian_control_node::sys;
use meridian_control_node::tokens::read_secret;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_wire::join::{MEMBERSHIP_WAIT, RenewalResponse, Replicas};
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// Pause between two requests for the replica list, which a replica holds until the list changes.
/// Well below the time after which a new replica votes on the health of edges.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(60);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_RESPONSE: usize = 1 << 20;

/// Consecutive failed polls before a warning: more than one round through all replicas.
const FAILURES_TO_WARN: usize = 20;

type Addresses = Vec<(NodeName, Address)>;
type BoxError = Box<dyn Error + Send + Sync>;

pub(crate) async fn run_front(
    reloader: Arc<Reloader<Front>>,
    stop: CancellationToken,
) -> Result<(), NodeError> {
    let config = reloader.running().identity;
    let bound = meridian_edge_front::bind(reloader.running()).await?.with_reloads(reloader);
    run_joined(config, bound.identity(), Some(bound.replicas()), bound.serve(stop)).await
}

/// Runs `node`. If it was created by `meridian join`, also renews its certificate and keeps
/// `replicas` and the revocations of `identity` up to date.
pub(super) async fn run_joined<T>(
    config: Option<IdentityConfig>,
    identity: Identity,
    replicas: Option<watch::Sender<Addresses>>,
    node: impl Future<Output = T>,
) -> T {
    let directory = config.and_then(|config| Some(NodeDirectory::new(config.own.parent()?)));
    let directory = directory.filter(|directory| directory.renewal_secret().exists());
    let Some((directory, replicas)) = directory.zip(replicas) else { return node.await };
    let configured = replicas.borrow().clone();
    match directory.read_replicas() {
        Ok(saved) if saved.is_empty() => {}
        Ok(saved) => drop(replicas.send_replace(saved.into_iter().collect())),
        Err(error) => {
            tracing::warn!(%error, "cannot read the saved replicas; using the configured ones")
        }
    }
    let revoked = directory.read_revocations().unwrap_or_else(|error| {
        tracing::error!(%error, "cannot read the removed nodes; accepting them until a replica answers");
        Revocations::new()
    });
    identity.set_revocations(revoked.clone());
    let follower = Follower {
        directory,
        identity,
        replicas,
        configured,
        revoked,
        version: String::new(),
        failures: 0,
        connection: None,
    };
    tokio::select! {
        outcome = node => outcome,
        never = follower.run() => match never {},
    }
}

struct Follower {
    directory: NodeDirectory,
    identity: Identity,
    replicas: watch::Sender<Addresses>,
    /// The replicas from the configuration file. Also tried, in case all saved replicas were
    /// replaced while the node was down.
    configured: Addresses,
    revoked: Revocations,
    /// The version of the last response; empty after a failure, so that the next one comes at once.
    version: String,
    /// Consecutive failed polls; selects the next replica.
    failures: usize,
    connection: Option<Connection>,
}

impl Follower {
    async fn run(mut self) -> ! {
        let mut next_renewal = sys::now();
        loop {
            if let Err(error) = self.update_replicas().await {
                self.failures = self.failures.wrapping_add(1);
                if self.failures == FAILURES_TO_WARN {
                    tracing::warn!(%error, "cannot get the list of replicas or renew the node certificate");
                }
            } else {
                self.failures = 0;
                if sys::now() >= next_renewal {
                    next_renewal = sys::now() + RENEWAL_INTERVAL;
                    if let Err(error) = self.renew_certificate().await {
                        tracing::error!(%error, "cannot renew the node certificate");
                    }
                }
            }
            sleep(sys::jittered(POLL_INTERVAL)).await;
        }
    }

    async fn update_replicas(&mut self) -> Result<(), BoxError> {
        let path = format!("/v1/replicas?wait={}", std::mem::take(&mut self.version));
        let Replicas { replicas, revoked, version } =
            self.call(Method::GET, &path, Bytes::new(), MEMBERSHIP_WAIT).await?;
        self.version = version;
        self.update_revocations(revoked).await?;
        let list: Addresses = replicas.clone().into_iter().collect();
        if list.is_empty() || *self.replicas.borrow() == list {
            return Ok(());
        }
        let names: Vec<&str> = replicas.keys().map(NodeName::as_str).collect();
        tracing::info!(replicas = names.join(","), "list of replicas changed");
        self.replicas.send_replace(list);
        let directory = self.directory.clone();
        if let Err(error) = sys::blocking(move || directory.save_replicas(&replicas)).await? {
            tracing::error!(%error, "cannot save the list of replicas");
        }
        Ok(())
    }

    /// Keeps the known revocations until their certificates expire: the response may come from a
    /// cluster that was restored from an older backup.
    async fn update_revocations(&mut self, mut revoked: Revocations) -> Result<(), BoxError> {
        let oldest = sys::wall().saturating_sub(CERTIFICATE_LIFETIME).as_secs();
        for (name, known) in self.revoked.iter().filter(|(_, until)| **until >= oldest) {
            let until = revoked.entry(name.clone()).or_default();
            *until = (*until).max(*known);
        }
        if revoked == self.revoked {
            return Ok(());
        }
        self.identity.set_revocations(revoked.clone());
        self.revoked.clone_from(&revoked);
        tracing::info!(nodes = revoked.len(), "list of removed nodes changed");
        let directory = self.directory.clone();
        if let Err(error) = sys::blocking(move || directory.save_revocations(&revoked)).await? {
            tracing::error!(%error, "cannot save the list of removed nodes");
        }
        Ok(())
    }

    async fn renew_certificate(&mut self) -> Result<(), BoxError> {
        if !self.directory.needs_renewal() {
            return Ok(());
        }
        let body = serde_json::to_vec(&self.directory.read_credentials()?)?;
        let RenewalResponse { certificate } =
            self.call(Method::POST, "/v1/renewals", body.into(), Duration::ZERO).await?;
        let file = self.directory.certificate();
        Ok(sys::blocking(move || write_text(&file, &certificate)).await??)
    }

    /// Calls a replica, reusing the connection while calls succeed. Sends no client certificate,
    /// because it may have expired. The replica may hold the request for `wait`.
    async fn call<T: DeserializeOwned>(
        &mut self,
        method: Method,
        path: &str,
        body: Bytes,
        wait: Duration,
    ) -> Result<T, BoxError> {
        let deadline = sys::now() + CALL_TIMEOUT;
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                // An operator writes the file if a restored cluster has a new address.
                let saved = self.directory.read_replicas().unwrap_or_default().into_iter();
                let mut all = [self.replicas.borrow().clone(), self.configured.clone()].concat();
                all.extend(saved);
                all.sort_by(|(_, a), (_, b)| a.as_str().cmp(b.as_str()));
                all.dedup_by(|(_, a), (_, b)| a == b);
                let (_, address) = all.get(self.failures % all.len().max(1)).ok_or("no replica")?;
                let trusted = ClusterCa::read(&self.directory.secret("ca.pem"))?;
                let name = NodeRole::Control.server_name();
                ApiClient::with_ca(address.as_str(), trusted, name).connect(deadline).await?
            }
        };
        let token = read_secret(&self.directory.secret("read-token"))?;
        let request = Request::builder().method(method).uri(path).bearer_auth(Some(&token));
        let response =
            connection.call(request.json_body(body)?, MAX_RESPONSE, deadline + wait).await?;
        if !response.status().is_success() {
            return Err(String::from_utf8_lossy(response.body()).into());
        }
        self.connection = Some(connection);
        Ok(serde_json::from_slice(response.body())?)
    }
}
