//! `client_certificates` of a site: mTLS for its clients.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::checks::check_path;
use crate::violation::{KeyPath, Violation};

/// Client certificates (mTLS), like `ssl_verify_client on` in nginx: every request needs a valid
/// certificate from one of these CAs. Clients must connect to the `[tls]` listener of an edge, not
/// through a front door or a TLS proxy. Set exactly one of the keys.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub struct ClientCertificates {
    /// A PEM file with the certificates of the CAs. It is read together with the site.
    /// Example: `"clients-ca.pem"`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub roots: Option<PathBuf>,
    /// The certificates of the CAs as PEM text.
    /// Example: `"-----BEGIN CERTIFICATE-----..."`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub roots_pem: Option<String>,
}

const NEEDS_ONE_KEY: &str = "needs exactly one of roots and roots_pem";

impl ClientCertificates {
    /// Reads the file `roots` into `roots_pem`, and clears `roots`.
    pub(super) fn read_roots(
        &mut self,
        read: fn(&Path) -> Result<String, String>,
    ) -> Result<(), String> {
        let (Some(file), None) = (&self.roots, &self.roots_pem) else { return Ok(()) };
        let text = read(file)?;
        check_pem(&text).map_err(|reason| format!("{} {reason}", file.display()))?;
        *self = Self { roots: None, roots_pem: Some(text) };
        Ok(())
    }

    /// `at` is the key path of the site.
    pub(super) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let at = at.key("client_certificates");
        match (&self.roots, &self.roots_pem) {
            (Some(file), None) => check_path(&at.key("roots"), file, errors),
            (None, Some(text)) => {
                errors.extend(check_pem(text).err().map(|rule| at.key("roots_pem").error(rule)));
            }
            (Some(_), Some(_)) | (None, None) => errors.push(at.error(NEEDS_ONE_KEY)),
        }
    }
}

/// A site's CA certificates are stored and shown unencrypted.
pub(super) fn reject_private_key(text: &str) -> Result<(), &'static str> {
    if text.contains("PRIVATE KEY-----") {
        return Err("contains a private key: only the certificate of the CA is needed");
    }
    Ok(())
}

/// Only a rough check: the edge parses the certificates.
fn check_pem(text: &str) -> Result<(), &'static str> {
    reject_private_key(text)?;
    if text.contains("CERTIFICATE-----") {
        Ok(())
    } else {
        Err("must contain a certificate in PEM format")
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::json;

    use crate::edge::site_json::site_from_json;
    use crate::load::load_site;

    const PEM: &str = "-----BEGIN CERTIFICATE-----\nAA==\n-----END CERTIFICATE-----\n";

    #[test]
    fn replaces_the_path_with_the_text() {
        let folder = tempfile::tempdir().unwrap();
        let read = |more: &str| {
            let path = folder.path().join("site.toml");
            let text =
                format!("origin = 'http://o'\n[client_certificates]\nroots = 'ca.pem'\n{more}");
            fs::write(&path, text).unwrap();
            let site = load_site(&path).map_err(|found| found.to_string())?;
            Ok::<_, String>(
                site.site.client_certificates.map(|table| (table.roots, table.roots_pem)),
            )
        };
        assert!(read("").unwrap_err().contains("ca.pem: "));
        fs::write(folder.path().join("ca.pem"), PEM).unwrap();
        assert_eq!(read(""), Ok(Some((None, Some(PEM.to_owned())))));
        assert!(read("roots_pem = 'a'").unwrap_err().contains("exactly one"));
    }

    #[test]
    fn the_roots_of_an_upstream_may_not_hold_a_private_key() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("site.toml");
        let text =
            "origin = 'o'\n[[upstream]]\nname = 'o'\nurl = 'https://a'\ntls.roots = 'ca.pem'";
        fs::write(&path, text).unwrap();
        fs::write(folder.path().join("ca.pem"), format!("{PEM}-----BEGIN PRIVATE KEY-----"))
            .unwrap();
        let error = load_site(&path).err().unwrap().to_string();
        assert!(error.contains("contains a private key"), "{error}");
    }

    #[test]
    fn the_control_plane_takes_only_certificates_as_text() {
        let rows = [
            (json!({"roots_pem": PEM}), ""),
            (json!({"roots": "ca.pem"}), "which edges do not have"),
            (json!({}), "exactly one of"),
            (json!({"roots_pem": "ca.pem"}), "must contain a certificate"),
            (json!({"roots_pem": format!("{PEM}-----BEGIN PRIVATE KEY-----")}), "a private key"),
        ];
        for (table, want) in rows {
            let site = json!({"hosts": ["a"], "origins": ["o"], "client_certificates": table});
            let found = site_from_json("s", &site).err().map(|found| found.to_string());
            let found = found.unwrap_or_default();
            assert!(found.contains(want) && found.is_empty() == want.is_empty(), "{found}");
        }
    }
}
