//! What a new first replica needs to take the place of a lost cluster, so that its nodes accept it.

use std::collections::BTreeMap;

use meridian_config::shared::Peers;
use meridian_control_tls::encryption::Keyring;
use meridian_control_wire::Registration;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The name that the ciphertext is bound to. No register can have it.
const NAME: &str = "the cluster in the backup";

/// The identity and the nodes of a cluster. It has no `Debug`, as it contains every secret.
#[derive(Serialize, Deserialize)]
pub struct ClusterState {
    /// The files in `secrets`, by name.
    pub secrets: BTreeMap<String, String>,
    /// The configuration file of the leader.
    pub control_file: String,
    /// Where edges and front doors look for replicas.
    pub replicas: Peers,
    /// The joined and the removed nodes by register key, encrypted with `secrets/join-key`.
    pub registers: BTreeMap<String, String>,
    /// The registered edges. Purges must wait for them, and front doors must keep using them, even
    /// before they have registered again.
    pub edges: Vec<Registration>,
}

impl ClusterState {
    pub(crate) fn encrypt(&self, keyring: &Keyring) -> Result<String, String> {
        keyring.encrypt(NAME, json!(self).to_string().as_bytes()).map_err(|error| error.to_string())
    }

    /// # Errors
    /// If `encrypted` is damaged, or was made with another key.
    pub fn decrypt(keyring: &Keyring, encrypted: &str) -> Result<Self, String> {
        let plaintext = keyring.decrypt(NAME, encrypted).map_err(|error| error.to_string())?;
        serde_json::from_slice(&plaintext)
            .map_err(|_may_quote_a_secret| format!("{NAME} is from a newer Meridian"))
    }
}
