//! `[identity]`: who a node is to the others, in all roles.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::limits::path;
use crate::role::resolve;
use crate::violation::{KeyPath, Violation};

/// mTLS between nodes. The node uses TLS with other nodes that have an identity, with certificates
/// from the cluster's own CA (`meridian identity`). Changed certificate files take effect without a
/// restart. Without this table, connections between nodes are cleartext.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub struct Identity {
    /// The path of the node's certificate and key, without the extensions `.pem` and `.key`. Only
    /// its owner may read the key, or also its group if root owns it. Files in `/run/secrets` may
    /// have any mode.
    /// Example: `"identity/node"`
    pub own: PathBuf,
    /// The certificate of the cluster's CA.
    /// Example: `"identity/ca.pem"`
    pub authority: PathBuf,
    /// Requires mTLS between nodes. Use it once every node has an identity.
    #[serde(default)]
    pub strict: bool,
}

impl Identity {
    /// The file of the certificate.
    pub fn certificate_file(&self) -> PathBuf {
        with_ending(&self.own, ".pem")
    }

    /// The file of the private key.
    pub fn key_file(&self) -> PathBuf {
        with_ending(&self.own, ".key")
    }

    pub(crate) fn check(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        for (key, file) in [("own", &self.own), ("authority", &self.authority)] {
            path(&at.key(key), file, found);
        }
        let ending = self.own.extension().filter(|ending| *ending == "pem" || *ending == "key");
        if ending.is_some() {
            let rule = "must not end in .pem or .key: both extensions are added";
            found.push(at.key("own").breaks(&self.own, rule));
        }
    }

    pub(crate) fn resolve(&mut self, folder: &Path) {
        resolve(&mut self.own, folder);
        resolve(&mut self.authority, folder);
    }
}

/// `path` with `ending` added, also if its name has a dot.
fn with_ending(path: &Path, ending: &str) -> PathBuf {
    let mut whole = OsString::from(path);
    whole.push(ending);
    whole.into()
}
