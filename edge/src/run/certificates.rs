//! Where an edge gets ACME certificates: from the control plane, or from a task of its own process
//! (`[acme]`).

use std::collections::BTreeMap;
use std::sync::Weak;

use meridian_config::edge::acme::EdgeAcme;
use meridian_config::edge::{Edge as EdgeConfig, Site as SiteConfig};
use meridian_config::tls::CertificateSource;
use meridian_control_tls::error::EncryptionError;
use meridian_control_tls::shared_secrets::SharedSecrets;
use meridian_control_tls::site_tls::StandaloneEdge;
use meridian_edge_proxy::state::Edge;
use serde_json::Value;

/// Loads the secrets that the control plane sent before a restart. With `[acme]` they start empty:
/// the ACME task has the only copy on disk. Blocks.
pub(super) fn open_secrets(config: &EdgeConfig) -> Result<SharedSecrets, EncryptionError> {
    if let Some(control) = &config.control {
        return SharedSecrets::open(
            control.encryption_key_file.as_deref(),
            control.state.as_deref(),
        );
    }
    SharedSecrets::open(config.acme.as_ref().map(EdgeAcme::encryption_key_file).as_deref(), None)
}

/// The ACME task's reference to the edge. Weak, so that a write that hangs does not keep a stopped
/// edge alive.
pub(super) struct EdgeHandle(pub(super) Weak<Edge>);

impl StandaloneEdge for EdgeHandle {
    fn list_hosts(&self) -> Option<BTreeMap<String, Vec<String>>> {
        let sites = self.0.upgrade()?.sites.load_full();
        let acme_sites =
            sites.all().iter().filter(|site| site.config.certificate == CertificateSource::Acme);
        let hosts = |site: &SiteConfig| site.hosts.iter().map(ToString::to_string).collect();
        Some(acme_sites.map(|site| (site.name.clone(), hosts(&site.config))).collect())
    }

    fn replace_secrets(&self, encrypted: &BTreeMap<&str, &Value>) {
        let Some(edge) = self.0.upgrade() else { return };
        encrypted.iter().for_each(|(key, value)| edge.secrets.apply(key, Some(value)));
        edge.secrets.retain_keys(&encrypted.keys().map(|&key| key.to_owned()).collect());
        edge.install_certificates();
    }

    fn replace_problems(&self, code: &'static str, messages: BTreeMap<String, String>) {
        let Some(edge) = self.0.upgrade() else { return };
        let problems = &edge.counters.problems;
        problems.retain(code, |subject| messages.contains_key(subject));
        for (subject, message) in messages {
            problems.set(code, &subject, Some(message));
        }
    }
}
