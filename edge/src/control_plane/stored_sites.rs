//! Persists the sites of the control plane, for a start while no replica is reachable.
//!
//! `sites.json` has the sites by name. A later format states its number under the key `version`;
//! the first one does not, because early edges would parse that key as a site. An edge with an
//! encryption key encrypts the secrets of sites here too.
//!
//! With many sites, changes are appended to `sites.log` until they outnumber the sites. Its first
//! line is the hash of the `sites.json` that it continues, so it is ignored once any release has
//! replaced that file. Each further line is one batch: sites by name, `null` for a removed one.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use meridian_config::atomic_file::{DEFAULT_MODE, sync_parent_dir, write_atomically};
use meridian_config::edge::Site;
use meridian_config::edge::site_json::{site_to_json, stored_site_from_json};
use meridian_control_tls::encrypted_sites::{decrypt_secrets, encrypt_secrets};
use meridian_control_tls::encryption::Keyring;
use serde_json::{Map, Value};
use tracing::warn;
use xxhash_rust::xxh3::xxh3_64;

pub(super) const SITES_FILE: &str = "sites.json";

const VERSION: u64 = 1;

/// Up to this many sites, each change replaces the file.
const FEW_SITES: usize = 100;

/// Writes `sites.json` and `sites.log`.
pub(super) struct StoredSites {
    pub(super) path: PathBuf,
    /// The hash of the `sites.json` that this process wrote, and the number of changes in
    /// `sites.log`. `None`: unknown, so the next change replaces the file.
    log: Option<(u64, usize)>,
}

impl StoredSites {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path, log: None }
    }

    /// Stores `sites`. `changed` names the only ones that differ from the last call, if known.
    pub(super) fn save(
        &mut self,
        sites: &BTreeMap<String, impl Borrow<Site>>,
        changed: Option<&[&str]>,
        keyring: Option<&Keyring>,
    ) -> io::Result<()> {
        // After an error the log may end in a partial line. `take` then leaves `self.log` at
        // `None`, which forces a rewrite.
        self.log = Some(match self.log.take().zip(changed) {
            Some(((hash, count), changed))
                if sites.len() > FEW_SITES && count + changed.len() <= sites.len() =>
            {
                let mut text = if count == 0 { format_header(hash) } else { Vec::new() };
                let changes =
                    changed.iter().map(|name| (*name, sites.get(*name).map(Borrow::borrow)));
                write_object(&mut text, changes, b"", keyring)?;
                append_log(&self.path, &text, count == 0)?;
                (hash, count + changed.len())
            }
            _ => (write_sites(&self.path, sites, keyring)?, 0),
        });
        Ok(())
    }
}

/// Why the file cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum StoredSitesError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the file is damaged: {0}")]
    Corrupt(#[from] serde_json::Error),
    #[error("a newer Meridian wrote them: the file has version {0}, this one reads {VERSION}")]
    NewerVersion(u64),
}

/// Reads the sites, without those that this edge cannot use.
pub(super) fn read_sites(
    path: &Path,
    keyring: Option<&Keyring>,
) -> Result<BTreeMap<String, Site>, StoredSitesError> {
    let text = fs::read(path)?;
    let mut values: Map<String, Value> = serde_json::from_slice(&text)?;
    if let Some(version) = values.get("version").and_then(Value::as_u64) {
        return Err(StoredSitesError::NewerVersion(version));
    }
    let log = match fs::read(log_path(path)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        log => log?,
    };
    let lines = log.strip_prefix(format_header(xxh3_64(&text)).as_slice()).unwrap_or_default();
    // A power failure may have cut the last line.
    let parse = |line: &[u8]| serde_json::from_slice::<Map<String, Value>>(line).ok();
    values.extend(lines.split(|byte| *byte == b'\n').map_while(parse).flatten());
    let mut sites = BTreeMap::new();
    for (name, value) in values.into_iter().filter(|(_, value)| !value.is_null()) {
        let value = match decrypt_secrets(keyring, &name, &value) {
            Ok(value) => value,
            Err(error) => {
                warn!(path = %path.display(), name, %error, "ignoring a stored site");
                continue;
            }
        };
        match stored_site_from_json(&name, &value) {
            Ok(site) => {
                sites.insert(name, site);
            }
            Err(violations) => {
                warn!(path = %path.display(), name, %violations, "ignoring a stored site")
            }
        }
    }
    Ok(sites)
}

/// Replaces the file and removes its log. Returns its hash.
pub(super) fn write_sites(
    path: &Path,
    sites: &BTreeMap<String, impl Borrow<Site>>,
    keyring: Option<&Keyring>,
) -> io::Result<u64> {
    let mut text = Vec::new();
    let all = sites.iter().map(|(name, site)| (name.as_str(), Some(site.borrow())));
    write_object(&mut text, all, b"\n", keyring)?;
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir)?;
    }
    write_atomically(path, &text, DEFAULT_MODE)?;
    // Remove the log only after the new file is durable, or a crash could bring back the old file
    // without its log.
    if log_path(path).try_exists()? {
        fs::remove_file(log_path(path))?;
    }
    Ok(xxh3_64(&text))
}

/// Writes a JSON object with `separator` before each site, one site at a time to save memory.
fn write_object<'s>(
    out: &mut Vec<u8>,
    sites: impl Iterator<Item = (&'s str, Option<&'s Site>)>,
    separator: &[u8],
    keyring: Option<&Keyring>,
) -> io::Result<()> {
    out.push(b'{');
    for (index, (name, site)) in sites.enumerate() {
        let mut value = site.map_or(Ok(Value::Null), site_to_json)?;
        if let Value::Object(keys) = &mut value {
            keys.retain(|_, key| !key.is_null());
            if let Some(keyring) = keyring {
                encrypt_secrets(keyring, name, &mut value);
            }
        }
        out.extend((index > 0).then_some(b','));
        out.extend_from_slice(separator);
        serde_json::to_writer(&mut *out, name)?;
        out.push(b':');
        serde_json::to_writer(&mut *out, &value)?;
    }
    out.extend_from_slice(b"}\n");
    Ok(())
}

fn log_path(path: &Path) -> PathBuf {
    path.with_extension("log")
}

fn format_header(hash: u64) -> Vec<u8> {
    format!("{hash:016x}\n").into_bytes()
}

fn append_log(path: &Path, text: &[u8], is_new: bool) -> io::Result<()> {
    let mut file = OpenOptions::new().append(true).create_new(is_new).open(log_path(path))?;
    file.write_all(text)?;
    file.sync_data()?;
    if is_new { sync_parent_dir(path) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fs;

    use meridian_config::edge::Site;
    use serde_json::{Value, json};

    use super::{FEW_SITES, StoredSites, log_path, read_sites, write_sites};

    #[test]
    fn reads_all_sites_that_this_version_knows() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("sites.json");
        let site = |name: &str| -> Site {
            toml::from_str(&format!("name = {name:?}\nhosts = [\"h\"]\norigins = [\"o\"]")).unwrap()
        };
        let sites = ["a", "b", "version"].map(|name| (name.to_owned(), site(name)));
        let sites = BTreeMap::from(sites);
        write_sites(&file, &sites, None).unwrap();
        assert_eq!(read_sites(&file, None).unwrap(), sites);

        let mut stored: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
        stored["a"]["profile"] = json!("of a later version");
        fs::write(&file, stored.to_string()).unwrap();
        assert_eq!(Vec::from_iter(read_sites(&file, None).unwrap().into_keys()), ["b", "version"]);

        stored["version"] = json!(2);
        fs::write(&file, stored.to_string()).unwrap();
        let error = read_sites(&file, None).unwrap_err().to_string();
        assert!(error.contains("newer Meridian wrote them: the file has version 2"), "{error}");
    }

    #[test]
    fn appends_changes_once_there_are_many_sites() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("sites.json");
        let site = |name: &str, host: &str| -> (String, Site) {
            let text = format!("name = {name:?}\nhosts = [{host:?}]\norigins = ['o']");
            (name.to_owned(), toml::from_str(&text).unwrap())
        };
        let mut sites: BTreeMap<String, Site> =
            (0..=FEW_SITES + 1).map(|n| site(&format!("s{n}"), "old")).collect();
        let mut stored = StoredSites::new(file.clone());
        stored.save(&sites, Some(&["s0"]), None).unwrap();
        let first = fs::read(&file).unwrap();
        sites.remove("s1");
        sites.extend([site("s2", "new")]);
        stored.save(&sites, Some(&["s1", "s2"]), None).unwrap();
        let before_last = sites.clone();
        sites.extend([site("s3", "new"), site("s4", "new")]);
        stored.save(&sites, Some(&["s3", "s4"]), None).unwrap();
        assert_eq!(fs::read(&file).unwrap(), first);
        assert_eq!(read_sites(&file, None).unwrap(), sites);

        let log = fs::read(log_path(&file)).unwrap();
        fs::write(log_path(&file), &log[..log.len() - 5]).unwrap();
        assert_eq!(
            read_sites(&file, None).unwrap(),
            before_last,
            "a batch counts whole or not at all"
        );

        let all: Vec<&str> = sites.keys().map(String::as_str).collect();
        stored.save(&sites, Some(&all), None).unwrap();
        assert!(!log_path(&file).exists(), "the log stays shorter than the file");

        // The file was replaced, but its log is left.
        fs::write(log_path(&file), log).unwrap();
        fs::write(&file, "{}").unwrap();
        assert_eq!(read_sites(&file, None).unwrap(), BTreeMap::new());
    }
}
