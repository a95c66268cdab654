//! The checks that a node runs at startup beyond parsing its configuration: the files that it
//! refers to, and admin listeners that are exposed without a token. Nothing here writes a file or
//! opens a socket.

use std::fmt::Display;
use std::fs::File;
use std::net::SocketAddr;
use std::path::Path;

use meridian_config::control::consistency::Engine;
use meridian_config::control::etcd::CpEngine;
use meridian_config::control::steering::Steering;
use meridian_config::control::{Control, Front};
use meridian_config::edge::Edge;
use meridian_config::edge::access_log::Destination;
use meridian_config::identity::IdentityConfig;
use meridian_config::load::AnyRole;
use meridian_config::origin::Origin;
use meridian_config::shared::Token;
use meridian_config::shared::traces::Traces;
use meridian_config::violation::{KeyPath, Violation, Violations};
use meridian_control_node::identity::Identity;
use meridian_control_node::tokens::{Tokens, read_node_secrets, read_secret};
use meridian_control_steering::client_location::PrefixMap;
use meridian_control_tls::encryption::Keyring;
use meridian_control_tls::node_role::NodeRole;

use crate::commands::run::edge::check_sandbox;

/// Checks everything that the node with this configuration reads before it listens.
pub(super) fn check_start(file: &str, role: &AnyRole) -> Result<(), Violations> {
    let mut check = StartCheck { root: KeyPath::root(file), violations: Vec::new() };
    match role {
        AnyRole::Edge(edge) => check.check_edge(edge),
        AnyRole::Origin(origin) => check.check_origin(origin),
        AnyRole::Control(control) => check.check_control(control),
        AnyRole::Front(front) => check.check_front(front),
    }
    Violations::check_empty(check.violations)
}

struct StartCheck<'f> {
    root: KeyPath<'f>,
    violations: Vec<Violation>,
}

impl StartCheck<'_> {
    fn check_edge(&mut self, edge: &Edge) {
        let identity = self.read_identity(edge.identity.as_ref(), NodeRole::Edge);
        if let Some(Err(error)) =
            identity.map(|identity| meridian_edge::check_files(edge, &identity))
        {
            self.violations.push(self.root.error(error.to_string()));
        }
        if let Some(control) = &edge.control {
            self.read("control.token_file", Some(&control.token_file), read_secret);
            self.read(
                "control.encryption_key_file",
                control.encryption_key_file.as_ref(),
                Keyring::read,
            );
        }
        if let Some(acme) = &edge.acme {
            self.report("acme", meridian_control::EdgeAcmeClient::check_files(acme));
        }
        self.report("functions", check_sandbox(edge));
        let secret = edge.shield.as_ref().map(|shield| &shield.secret_file);
        self.read("shield.secret_file", secret, read_node_secrets);
        if let Some(Destination::File(file)) = edge.access_log.as_ref().map(|log| &log.to) {
            let dir = file.parent().filter(|dir| !dir.as_os_str().is_empty());
            self.read("access_log.to", dir, Path::metadata);
        }
        self.check_traces(&edge.telemetry);
    }

    fn check_origin(&mut self, origin: &Origin) {
        self.read_identity(origin.identity.as_ref(), NodeRole::Origin);
        self.report("token", Tokens::read(&origin.token));
        self.require_token("admin", origin.admin, &origin.token);
        self.read("content.folder", origin.content.folder.as_ref(), Path::read_dir);
        self.read("content.trace", origin.content.trace.as_ref(), |file| File::open(file));
        self.check_traces(&origin.telemetry);
    }

    fn check_control(&mut self, control: &Control) {
        self.read_identity(control.identity.as_ref(), NodeRole::Control);
        self.report("token", Tokens::read_distinct(&control.token));
        let has_peers = control.replicas.len() > 1 || control.consistency.uses(Engine::Ap);
        if (has_peers || control.join.is_some()) && control.cp.engine == CpEngine::Raft {
            self.read("raft.secret", control.raft.secret.as_ref(), read_secret);
        }
        let key = if control.encryption_key_file.is_some() {
            "encryption_key_file"
        } else {
            "acme.encryption_key_file"
        };
        self.read(key, control.encryption_key_file(), Keyring::read);
        let account = control.acme.as_ref().and_then(|acme| acme.external_account.as_ref());
        let file = account.map(|account| &account.hmac_key_file);
        self.read("acme.external_account.hmac_key_file", file, meridian_control::check_hmac_key);
        if let Err(error) = meridian_control::joins::check_files(control) {
            self.violations.push(self.root.error(error.to_string()));
        }
        self.check_steering(&control.steering);
        self.check_traces(&control.telemetry);
    }

    fn check_front(&mut self, front: &Front) {
        self.read_identity(front.identity.as_ref(), NodeRole::Front);
        self.report("token", Tokens::read_distinct(&front.token));
        self.read("secret_file", front.secret_file.as_ref(), read_node_secrets);
        self.check_steering(&front.steering);
        self.check_traces(&front.telemetry);
    }

    fn check_steering(&mut self, steering: &Steering) {
        if let Err(error) = PrefixMap::read(&[], steering) {
            self.violations.push(self.root.error(error.to_string()));
        }
    }

    fn check_traces(&mut self, traces: &Traces) {
        for file in traces.header_files.values() {
            self.read("telemetry.header_files", Some(file), |file| File::open(file));
        }
    }

    fn read_identity(
        &mut self,
        config: Option<&IdentityConfig>,
        role: NodeRole,
    ) -> Option<Identity> {
        self.report("identity", Identity::read(config, role))
    }

    fn require_token(&mut self, key: &str, address: SocketAddr, tokens: &[Token]) {
        if tokens.is_empty() && !address.ip().to_canonical().is_loopback() {
            let rule = "is not a loopback address, so the node needs a [[token]]";
            self.violations.push(self.root.key(key).invalid(&address, rule));
        }
    }

    /// Reads the file that the setting `key` names, if any, and records a failure as a violation.
    fn read<T, E: Display>(
        &mut self,
        key: &str,
        file: Option<impl AsRef<Path>>,
        read: impl Fn(&Path) -> Result<T, E>,
    ) {
        let Some(file) = file else { return };
        let file = file.as_ref();
        self.report(key, read(file).map_err(|error| format!("{}: {error}", file.display())));
    }

    fn report<T>(&mut self, key: &str, result: Result<T, impl Display>) -> Option<T> {
        let at = key.split('.').fold(self.root.clone(), |at, name| at.key(name));
        result.map_err(|error| self.violations.push(at.error(error.to_string()))).ok()
    }
}

#[cfg(test)]
mod tests {
    use meridian_config::load::parse_any;

    use super::check_start;

    #[test]
    fn reads_the_table_of_prefixes() {
        let dir = tempfile::tempdir().unwrap();
        let text = "name = 'c'\nregion = 'fra'\nlisten = '127.0.0.1:1'\ndata = 'd'\n\
                    steering.prefixes = 'p.csv'";
        let role = parse_any(text, &dir.path().join("control.toml")).unwrap();
        std::fs::write(dir.path().join("p.csv"), "192.0.2.0/24,mars\n").unwrap();
        let error = check_start("control.toml", &role).unwrap_err().to_string();
        assert!(error.contains("p.csv: line 1: \"mars\" is neither"), "{error}");
    }
}
