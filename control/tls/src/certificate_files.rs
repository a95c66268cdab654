//! Certificate files that are checked periodically, so that a renewal needs no restart.
//!
//! # Invariants
//! - New files take effect when both are complete, match each other and are valid now. Until then
//!   the old certificate stays in use.
//! - The same error is reported once.

use std::path::PathBuf;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};

use crate::certificate::{Certificate, read_file, read_secret};
use crate::error::TlsError;

/// All certificate and key files of a node.
#[derive(Debug)]
pub struct WatchedCertificates(Vec<FilePair>);

/// A chain and its key.
#[derive(Debug)]
struct FilePair {
    chain: PathBuf,
    key: PathBuf,
    /// The certificate in use.
    current: Certificate,
    /// A digest of the files that it was loaded from.
    content_hash: Vec<u8>,
    /// The problem that was reported last.
    last_error: Option<String>,
}

/// The result of reloading one pair of certificate and key files.
#[derive(Debug)]
pub enum ReloadResult {
    /// A renewed certificate replaces the old one.
    Renewed(Certificate),
    /// The old certificate stays in use because of this error.
    Failed(TlsError),
}

impl WatchedCertificates {
    /// Loads pairs of chain and key. Expired certificates are allowed: clients may still accept
    /// them.
    ///
    /// # Errors
    /// The first error in any file.
    pub fn open(pairs: impl IntoIterator<Item = (PathBuf, PathBuf)>) -> Result<Self, TlsError> {
        let pairs = pairs.into_iter().map(|(chain, key)| {
            let pem = read_file(&chain)?;
            let secret = read_secret(&key)?;
            let current = Certificate::from_file_contents(&chain, &pem, &key, &secret)?;
            Ok(FilePair {
                chain,
                key,
                current,
                content_hash: digest_contents(&pem, &secret),
                last_error: None,
            })
        });
        pairs.collect::<Result<_, TlsError>>().map(Self)
    }

    /// The certificates in use.
    pub fn certificates(&self) -> impl Iterator<Item = Certificate> {
        self.0.iter().map(|pair| pair.current.clone())
    }

    /// The chains whose files could not be used at the last check, with the reasons.
    pub fn list_errors(&self) -> Vec<(PathBuf, String)> {
        self.0
            .iter()
            .filter_map(|pair| Some((pair.chain.clone(), pair.last_error.clone()?)))
            .collect()
    }

    /// Checks all files again. Returns the changes, each with the path of its chain.
    pub fn reload(&mut self, now: Duration) -> Vec<(PathBuf, ReloadResult)> {
        let changes =
            self.0.iter_mut().filter_map(|pair| Some((pair.chain.clone(), pair.reload(now)?)));
        changes.collect()
    }
}

impl FilePair {
    fn reload(&mut self, now: Duration) -> Option<ReloadResult> {
        let problem = match self.read_renewed(now) {
            Ok(renewed) => {
                self.last_error = None;
                return renewed.map(ReloadResult::Renewed);
            }
            Err(problem) => problem,
        };
        let message = problem.to_string();
        let is_new = self.last_error.as_ref() != Some(&message);
        self.last_error = Some(message);
        is_new.then_some(ReloadResult::Failed(problem))
    }

    /// The certificate in the files, if it has changed and is usable.
    fn read_renewed(&mut self, now: Duration) -> Result<Option<Certificate>, TlsError> {
        let pem = read_file(&self.chain)?;
        let secret = read_secret(&self.key)?;
        let content_hash = digest_contents(&pem, &secret);
        let file_error =
            |source| TlsError::File { path: self.chain.clone(), source: Box::new(source) };
        if content_hash == self.content_hash {
            return self.current.check_validity(now).map_err(file_error).map(|()| None);
        }
        let renewed = Certificate::from_file_contents(&self.chain, &pem, &self.key, &secret)?;
        renewed.check_validity(now).map_err(file_error)?;
        (self.current, self.content_hash) = (renewed.clone(), content_hash);
        Ok(Some(renewed))
    }
}

/// A digest that shows whether any of these files has changed, without keeping their content in
/// memory.
///
/// # Errors
/// If one cannot be read.
pub fn fingerprint(files: &[PathBuf]) -> Result<Vec<u8>, TlsError> {
    let digests = files.iter().map(|file| Ok(digest(&SHA256, &read_file(file)?)));
    let digests: Vec<_> = digests.collect::<Result<_, TlsError>>()?;
    Ok(digests.iter().flat_map(AsRef::as_ref).copied().collect())
}

/// Detects changed content without keeping a second copy of the key in memory.
fn digest_contents(chain: &[u8], key: &[u8]) -> Vec<u8> {
    [digest(&SHA256, chain).as_ref(), digest(&SHA256, key).as_ref()].concat()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;

    use super::*;
    use crate::authority::{Authority, IssuedCertificate, Scope};

    const NOW: Duration = Duration::from_secs(1_800_000_000);
    const DAY: Duration = Duration::from_hours(24);

    fn identity(days: u32) -> IssuedCertificate {
        let authority = Authority::new("test", Scope::Everything, NOW).unwrap();
        authority.issue(&["a.example"], DAY * days, NOW).unwrap()
    }

    fn save(path: &Path, text: &str) {
        fs::write(path, text).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
    }

    #[test]
    fn takes_over_what_is_complete_and_valid() {
        let dir = tempfile::tempdir().unwrap();
        let (chain, key) = (dir.path().join("a.pem"), dir.path().join("a.key"));
        let pair = || [(chain.clone(), key.clone())];
        assert!(WatchedCertificates::open(pair()).unwrap_err().to_string().contains("a.pem"));
        let old = identity(1);
        save(&chain, &old.chain);
        save(&key, &old.key);
        let mut files = WatchedCertificates::open(pair()).unwrap();
        assert!(files.reload(NOW).is_empty());

        // In the order in which programs write them; each problem is told once.
        let new = identity(90);
        let steps: [(&dyn Fn(), &str); 6] = [
            (&|| save(&chain, &new.chain), "a.key: the private key belongs to another"),
            (&|| save(&key, &new.key[..100]), "a.key: "),
            (&|| fs::remove_file(&key).unwrap(), "cannot read"),
            (&|| save(&key, &old.key), "a.key: the private key belongs to another"),
            (&|| save(&chain, &identity(0).chain), "a.key: the private key belongs to another"),
            (&|| fs::write(&chain, "").unwrap(), "a.pem: no certificate"),
        ];
        let mut before = String::new();
        for (step, want) in steps {
            step();
            let told: Vec<_> = files.reload(NOW).into_iter().map(|(_, news)| news).collect();
            match &told[..] {
                [ReloadResult::Failed(problem)] if problem.to_string().contains(want) => {
                    before = problem.to_string();
                }
                [] if before.contains(want) => {}
                other => panic!("{want}: {other:?}"),
            }
            assert!(files.reload(NOW).is_empty(), "{want}");
            assert_eq!(files.certificates().next().unwrap().expires, NOW + DAY);
        }
        save(&chain, &new.chain);
        save(&key, &new.key);
        assert!(matches!(&files.reload(NOW)[..], [(_, ReloadResult::Renewed(_))]));
        assert_eq!(files.certificates().next().unwrap().expires, NOW + DAY * 90);
    }

    #[test]
    fn expired_certificates_are_not_taken_over_and_told_once() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("both.pem");
        let both = |identity: &IssuedCertificate| format!("{}{}", identity.chain, identity.key);
        save(&file, &both(&identity(2)));
        let mut files = WatchedCertificates::open([(file.clone(), file.clone())]).unwrap();
        save(&file, &both(&identity(1)));
        let told = |files: &mut WatchedCertificates, now| match files.reload(now).pop() {
            Some((_, ReloadResult::Failed(problem))) => problem.to_string(),
            other => format!("{other:?}"),
        };
        assert!(told(&mut files, NOW + DAY).contains("both.pem: the certificate expired on"));
        assert_eq!(told(&mut files, NOW + DAY), "None");
        assert_eq!(files.certificates().next().unwrap().expires, NOW + DAY * 2);
    }
}
