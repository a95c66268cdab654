//! The sites of the control plane on disk, for a start while no replica answers.
//!
//! `sites.json` has the sites by name. A later format states its number as `version`, which is no
//! site; the first one has none, because the first edges would take it for a site. An edge with a seal file seals the
//! secrets of sites here, too.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use meridian_config::edge::Site;
use meridian_config::edge::site_value::stored_site_from_json;
use meridian_control_tls::seal::Seals;
use meridian_control_tls::sealed_sites::{conceal, opened};
use serde_json::{Map, Value};
use tracing::warn;

/// Name of the file.
pub(super) const FILE: &str = "sites.json";

const VERSION: u64 = 1;

/// Why the file cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unreadable {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the file is damaged: {0}")]
    Damaged(#[from] serde_json::Error),
    #[error("a newer Meridian wrote them: the file has version {0}, this one reads {VERSION}")]
    Newer(u64),
}

/// Reads the sites, without those that this edge cannot use.
pub(super) fn read(
    path: &Path,
    seals: Option<&Seals>,
) -> Result<BTreeMap<String, Site>, Unreadable> {
    let values: Map<String, Value> = serde_json::from_slice(&fs::read(path)?)?;
    if let Some(version) = values.get("version").and_then(Value::as_u64) {
        return Err(Unreadable::Newer(version));
    }
    let mut sites = BTreeMap::new();
    for (name, value) in values {
        let value = match opened(seals, &name, &value) {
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

/// Writes a temporary file first, so that a power failure never leaves a partial file.
pub(super) fn write(
    path: &Path,
    sites: &BTreeMap<String, Site>,
    seals: Option<&Seals>,
) -> io::Result<()> {
    let mut values = Map::new();
    for (name, site) in sites {
        let mut value = serde_json::to_value(site)?;
        if let Some(seals) = seals {
            conceal(seals, name, &mut value);
        }
        values.insert(name.clone(), value);
    }
    if let Some(folder) = path.parent() {
        fs::create_dir_all(folder)?;
    }
    let draft = path.with_extension("new");
    let mut file = File::create(&draft)?;
    file.write_all(&serde_json::to_vec_pretty(&values)?)?;
    file.sync_all()?;
    fs::rename(draft, path)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fs;

    use meridian_config::edge::Site;
    use serde_json::{Value, json};

    use super::{read, write};

    #[test]
    fn reads_all_sites_that_this_version_knows() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("sites.json");
        let site = |name: &str| -> Site {
            toml::from_str(&format!("name = {name:?}\nhosts = [\"h\"]\norigins = [\"o\"]")).unwrap()
        };
        let sites = ["a", "b", "version"].map(|name| (name.to_owned(), site(name)));
        let sites = BTreeMap::from(sites);
        write(&file, &sites, None).unwrap();
        assert_eq!(read(&file, None).unwrap(), sites);

        let mut stored: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
        stored["a"]["profile"] = json!("of a later version");
        fs::write(&file, stored.to_string()).unwrap();
        assert_eq!(Vec::from_iter(read(&file, None).unwrap().into_keys()), ["b", "version"]);

        stored["version"] = json!(2);
        fs::write(&file, stored.to_string()).unwrap();
        let error = read(&file, None).unwrap_err().to_string();
        assert!(error.contains("newer Meridian wrote them: the file has version 2"), "{error}");
    }
}
