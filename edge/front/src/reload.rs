//! Applies configuration changes to a running front door.

use std::sync::Arc;

use meridian_config::control::Front;
use meridian_config::tls::CertificateFiles;
use meridian_config::units::{Address, NodeName};
use meridian_control_node::error::NodeError;
use meridian_control_node::identity::Identity;
use meridian_control_node::reload::Reloader;
use meridian_control_node::tokens::Tokens;
use meridian_control_steering::settings::SteeringSettings;
use meridian_control_tls::client_tls::ClientTls;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::poller::read_token;
use crate::run::BoundFront;
use crate::state::{FrontState, read_secret};

impl BoundFront {
    /// The replicas that this node polls. A new list takes effect immediately.
    pub fn replicas(&self) -> watch::Sender<Vec<(NodeName, Address)>> {
        self.front.replicas.clone()
    }

    /// Its certificate, and the nodes that it rejects.
    pub fn identity(&self) -> Identity {
        self.front.identity.clone()
    }

    /// Makes `reloads` apply configuration changes to this front door.
    #[must_use]
    pub fn with_reloads(self, reloads: Arc<Reloader<Front>>) -> Self {
        let front = Arc::downgrade(&self.front);
        let certificates = Mutex::new(self.front.config.certificate.clone());
        reloads.set_handler(move |config| {
            let front = front.upgrade().ok_or("the front door has stopped")?;
            let mut certificates = certificates.lock();
            apply_config(&front, config, &mut certificates).map_err(|error| error.to_string())
        });
        let _only_once = self.front.reloads.set(reloads);
        self
    }
}

/// Applies the reloadable settings of `config`. `certificates` lists the certificate files that are
/// currently in use.
fn apply_config(
    front: &FrontState,
    config: &Front,
    certificates: &mut Vec<CertificateFiles>,
) -> Result<(), NodeError> {
    // Read everything before applying anything, so that an error changes nothing.
    let tokens = Tokens::read_distinct(&config.token)?;
    let read_token = read_token(config)?;
    let secret = read_secret(config)?;
    let steering = SteeringSettings::for_front(config)?;
    if let Some((tls, _)) = front.tls.as_ref().filter(|_| *certificates != config.certificate) {
        tls.certs.replace_files(ClientTls::load_files(&config.certificate)?);
        certificates.clone_from(&config.certificate);
    }
    front.tokens.replace(tokens);
    *front.read_token.lock() = read_token;
    front.secret.store(secret);
    front.set_steering(steering);
    Ok(())
}
