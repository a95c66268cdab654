//! Certificates from files that are looked at again and again, so that a renewed one needs no restart.
//!
//! # Invariants
//! - New files count when both are complete, belong together and are valid now. Until then the old
//!   certificate stays.
//! - The same problem is reported once.

use std::path::PathBuf;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};

use crate::certificate::{Certificate, read, read_secret};
use crate::error::TlsError;

/// All pairs of files of a node.
#[derive(Debug)]
pub struct Files(Vec<Pair>);

/// A chain and its key.
#[derive(Debug)]
struct Pair {
    chain: PathBuf,
    key: PathBuf,
    /// What clients get.
    shown: Certificate,
    /// The content that it was made from.
    content: Vec<u8>,
    /// The problem that was reported last.
    reported: Option<String>,
}

/// What has changed since the last look.
#[derive(Debug)]
pub enum News {
    /// A renewed certificate replaces the old one.
    Renewed(Certificate),
    /// The old certificate stays, since there is this problem.
    Stays(TlsError),
}

impl Files {
    /// Reads pairs of chain and key. Certificates that have expired count: clients may still accept them.
    ///
    /// # Errors
    /// The first thing that is wrong with a file.
    pub fn open(pairs: impl IntoIterator<Item = (PathBuf, PathBuf)>) -> Result<Self, TlsError> {
        let pairs = pairs.into_iter().map(|(chain, key)| {
            let (pem, secret) = (read(&chain)?, read_secret(&key)?);
            let shown = Certificate::from_read(&chain, &pem, &key, &secret)?;
            Ok(Pair { chain, key, shown, content: content(&pem, &secret), reported: None })
        });
        pairs.collect::<Result<_, TlsError>>().map(Self)
    }

    /// The certificates that count now.
    pub fn certificates(&self) -> impl Iterator<Item = Certificate> {
        self.0.iter().map(|pair| pair.shown.clone())
    }

    /// The chains whose files could not be used at the last look, with the reasons.
    pub fn list_errors(&self) -> Vec<(PathBuf, String)> {
        self.0
            .iter()
            .filter_map(|pair| Some((pair.chain.clone(), pair.reported.clone()?)))
            .collect()
    }

    /// Looks at all files again. Returns what has changed, with the file of the chain.
    pub fn look(&mut self, now: Duration) -> Vec<(PathBuf, News)> {
        let news = self.0.iter_mut().filter_map(|pair| Some((pair.chain.clone(), pair.look(now)?)));
        news.collect()
    }
}

impl Pair {
    fn look(&mut self, now: Duration) -> Option<News> {
        let problem = match self.renewed(now) {
            Ok(renewed) => {
                self.reported = None;
                return renewed.map(News::Renewed);
            }
            Err(problem) => problem,
        };
        let said = problem.to_string();
        let is_new = self.reported.as_ref() != Some(&said);
        self.reported = Some(said);
        is_new.then_some(News::Stays(problem))
    }

    /// The certificate in the files, if it is another one and usable.
    fn renewed(&mut self, now: Duration) -> Result<Option<Certificate>, TlsError> {
        let (pem, secret) = (read(&self.chain)?, read_secret(&self.key)?);
        let content = content(&pem, &secret);
        let blame = |source| TlsError::File { path: self.chain.clone(), source: Box::new(source) };
        if content == self.content {
            return self.shown.valid_at(now).map_err(blame).map(|()| None);
        }
        let renewed = Certificate::from_read(&self.chain, &pem, &self.key, &secret)?;
        renewed.valid_at(now).map_err(blame)?;
        (self.shown, self.content) = (renewed.clone(), content);
        Ok(Some(renewed))
    }
}

/// Tells whether any of these files has changed, without keeping their content in memory.
///
/// # Errors
/// If one cannot be read.
pub fn fingerprint(files: &[PathBuf]) -> Result<Vec<u8>, TlsError> {
    let digests = files.iter().map(|file| Ok(digest(&SHA256, &read(file)?)));
    let digests: Vec<_> = digests.collect::<Result<_, TlsError>>()?;
    Ok(digests.iter().flat_map(AsRef::as_ref).copied().collect())
}

/// Tells contents apart, without keeping a key in memory once more.
fn content(chain: &[u8], key: &[u8]) -> Vec<u8> {
    [digest(&SHA256, chain).as_ref(), digest(&SHA256, key).as_ref()].concat()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;

    use super::*;
    use crate::authority::{Authority, Identity, Scope};

    const NOW: Duration = Duration::from_secs(1_800_000_000);
    const DAY: Duration = Duration::from_secs(86_400);

    fn identity(days: u32) -> Identity {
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
        assert!(Files::open(pair()).unwrap_err().to_string().contains("a.pem"));
        let old = identity(1);
        save(&chain, &old.chain);
        save(&key, &old.key);
        let mut files = Files::open(pair()).unwrap();
        assert!(files.look(NOW).is_empty());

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
            let told: Vec<_> = files.look(NOW).into_iter().map(|(_, news)| news).collect();
            match &told[..] {
                [News::Stays(problem)] if problem.to_string().contains(want) => {
                    before = problem.to_string();
                }
                [] if before.contains(want) => {}
                other => panic!("{want}: {other:?}"),
            }
            assert!(files.look(NOW).is_empty(), "{want}");
            assert_eq!(files.certificates().next().unwrap().expires, NOW + DAY);
        }
        save(&chain, &new.chain);
        save(&key, &new.key);
        assert!(matches!(&files.look(NOW)[..], [(_, News::Renewed(_))]));
        assert_eq!(files.certificates().next().unwrap().expires, NOW + DAY * 90);
    }

    #[test]
    fn expired_certificates_are_not_taken_over_and_told_once() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("both.pem");
        let both = |identity: &Identity| format!("{}{}", identity.chain, identity.key);
        save(&file, &both(&identity(2)));
        let mut files = Files::open([(file.clone(), file.clone())]).unwrap();
        save(&file, &both(&identity(1)));
        let told = |files: &mut Files, now| match files.look(now).pop() {
            Some((_, News::Stays(problem))) => problem.to_string(),
            other => format!("{other:?}"),
        };
        assert!(told(&mut files, NOW + DAY).contains("both.pem: the certificate expired on"));
        assert_eq!(told(&mut files, NOW + DAY), "None");
        assert_eq!(files.certificates().next().unwrap().expires, NOW + DAY * 2);
    }
}
