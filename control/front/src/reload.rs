//! A front door whose configuration may change while it runs.

use std::sync::Arc;

use meridian_config::control::Front;
use meridian_config::tls::CertificateFiles;
use meridian_config::units::{Address, NodeName};
use meridian_control_node::reload::Reloads;
use meridian_control_node::tokens::Tokens;
use meridian_control_tls::client_tls::ClientTls;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::door::Door;
use crate::error::NodeError;
use crate::follow::read_token;
use crate::run::Bound;
use crate::steering::settings::SteeringSettings;

impl Bound {
    /// The replicas that this node follows. A new list takes effect at once.
    pub fn replicas(&self) -> watch::Sender<Vec<(NodeName, Address)>> {
        self.door.replicas.clone()
    }

    /// `reloads` changes the configuration from now on.
    #[must_use]
    pub fn reloaded_by(self, reloads: Arc<Reloads<Front>>) -> Self {
        let door = Arc::downgrade(&self.door);
        let certificates = Mutex::new(self.door.config.certificate.clone());
        reloads.taken_by(move |config| {
            let door = door.upgrade().ok_or("the front door has stopped")?;
            let mut certificates = certificates.lock();
            take(&door, config, &mut certificates).map_err(|error| error.to_string())
        });
        let _only_once = self.door.reloads.set(reloads);
        self
    }
}

/// `certificates` are those whose files are shown.
fn take(
    door: &Door,
    config: &Front,
    certificates: &mut Vec<CertificateFiles>,
) -> Result<(), NodeError> {
    let tokens = Tokens::read_distinct(&config.token)?;
    let read_token = read_token(config)?;
    let steering = SteeringSettings::of_front(config)?;
    if let Some((tls, _)) = door.tls.as_ref().filter(|_| *certificates != config.certificate) {
        tls.shown.show(ClientTls::open(&config.certificate)?);
        certificates.clone_from(&config.certificate);
    }
    door.tokens.replace(tokens);
    *door.read_token.lock() = read_token;
    door.steer_with(steering);
    Ok(())
}
