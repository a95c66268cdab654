//! `client_certificates` of a site: mTLS for its clients.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::limits::path;
use crate::text::text_in;
use crate::violation::{KeyPath, Violation};

/// The same as for other PEM files.
const MAX_FILE: u64 = 1 << 20;

/// Client certificates (mTLS), like `ssl_verify_client on` in nginx: every request needs a valid
/// certificate from one of these CAs. Clients must connect to the `[tls]` listener of an edge, not
/// through a front door or a TLS proxy. Set exactly one of the keys.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub struct ClientCertificates {
    /// A PEM file with the certificates of the CAs. A site in the control plane needs `roots_pem`
    /// instead.
    /// Example: `"clients-ca.pem"`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub roots: Option<PathBuf>,
    /// The certificates of the CAs as PEM text.
    /// Example: `"-----BEGIN CERTIFICATE-----..."`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub roots_pem: Option<String>,
}

const ONE_KEY: &str = "needs exactly one of roots and roots_pem";

impl ClientCertificates {
    /// Replaces `roots`, which starts at `folder`, with its content in `roots_pem`. Blocks.
    ///
    /// # Errors
    /// If the file cannot be read, or has a private key; or if both keys are set.
    pub fn read_files(&mut self, folder: &Path) -> Result<(), String> {
        let Some(file) = self.roots.as_ref().map(|file| folder.join(file)) else { return Ok(()) };
        if self.roots_pem.is_some() {
            return Err(ONE_KEY.to_owned());
        }
        let text = text_in(&file, MAX_FILE).map_err(|error| error.to_string());
        let text = text.and_then(|text| check_pem(&text).map_err(str::to_owned).map(|()| text));
        let text = text.map_err(|why| format!("{}: {why}", file.display()))?;
        *self = Self { roots: None, roots_pem: Some(text) };
        Ok(())
    }

    /// `at` is the site.
    pub(super) fn check(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        let at = at.key("client_certificates");
        match (&self.roots, &self.roots_pem) {
            (Some(file), None) => path(&at.key("roots"), file, found),
            (None, Some(text)) => {
                found.extend(check_pem(text).err().map(|rule| at.key("roots_pem").lacks(rule)));
            }
            (Some(_), Some(_)) | (None, None) => found.push(at.lacks(ONE_KEY)),
        }
    }

    /// What applies in addition to a site in the control plane, which must not make edges read their files.
    pub(super) fn check_without_files(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        if let Some(file) = &self.roots {
            let rule = "is allowed only in a file: put the content of that file in roots_pem";
            found.push(at.key("client_certificates").key("roots").breaks(file, rule));
        }
    }
}

/// The edge parses the certificates. A key is refused because a site's text is stored and shown unencrypted.
fn check_pem(text: &str) -> Result<(), &'static str> {
    if text.contains("PRIVATE KEY-----") {
        Err("contains a private key: only the certificate of the CA is needed")
    } else if text.contains("CERTIFICATE-----") {
        Ok(())
    } else {
        Err("must contain a certificate in PEM format")
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::json;

    use super::ClientCertificates;
    use crate::edge::site_value::site_from_json;

    const PEM: &str = "-----BEGIN CERTIFICATE-----\nAA==\n-----END CERTIFICATE-----\n";

    #[test]
    fn replaces_the_path_with_the_text() {
        let folder = tempfile::tempdir().unwrap();
        let read = |roots_pem: Option<&str>| {
            let (roots, roots_pem) = (Some("ca.pem".into()), roots_pem.map(str::to_owned));
            let mut table = ClientCertificates { roots, roots_pem };
            table.read_files(folder.path()).map(|()| (table.roots, table.roots_pem))
        };
        assert!(read(None).unwrap_err().contains("ca.pem: "));
        fs::write(folder.path().join("ca.pem"), PEM).unwrap();
        assert_eq!(read(None), Ok((None, Some(PEM.to_owned()))));
        assert!(read(Some(PEM)).unwrap_err().contains("exactly one"));
    }

    #[test]
    fn the_control_plane_takes_only_certificates_as_text() {
        let rows = [
            (json!({"roots_pem": PEM}), ""),
            (json!({"roots": "ca.pem"}), "allowed only in a file"),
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
