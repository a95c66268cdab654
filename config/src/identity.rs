//! `[identity]`: the certificate with which a node of any role authenticates to other nodes.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::checks::check_path;
use crate::role::resolve;
use crate::violation::{KeyPath, Violation};

/// mTLS between nodes. The node uses TLS with other nodes that have an identity, with certificates
/// from the cluster's own CA (`meridian identity`). Changed certificate files take effect without a
/// restart. Without this table, connections between nodes are cleartext.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub struct IdentityConfig {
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

impl IdentityConfig {
    /// The file of the certificate.
    pub fn certificate_file(&self) -> PathBuf {
        append_extension(&self.own, ".pem")
    }

    /// The file of the private key.
    pub fn key_file(&self) -> PathBuf {
        append_extension(&self.own, ".key")
    }

    pub(crate) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        for (key, file) in [("own", &self.own), ("authority", &self.authority)] {
            check_path(&at.key(key), file, errors);
        }
        let extension =
            self.own.extension().filter(|extension| *extension == "pem" || *extension == "key");
        if extension.is_some() {
            let rule = "must not end in .pem or .key: both extensions are added";
            errors.push(at.key("own").invalid(&self.own, rule));
        }
    }

    pub(crate) fn resolve(&mut self, dir: &Path) {
        resolve(&mut self.own, dir);
        resolve(&mut self.authority, dir);
    }
}

/// Appends `extension` to `path`, even if its file name already has a dot.
fn append_extension(path: &Path, extension: &str) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(extension);
    name.into()
}
