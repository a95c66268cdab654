//! `--settings`: keys that replace those of a node's own file at each start. In a container, the
//! address and the options come from outside, and change while the directory stays.

use std::path::{Path, PathBuf};

use meridian_config::control::consistency::Consistency;
use meridian_config::file::read_text;
use meridian_control::joins::directory::write_text;
use meridian_support::error::CommandError;
use toml::{Table, Value};

/// The keys that the cluster has assigned.
const ASSIGNED_KEYS: [&str; 2] = ["name", "region"];

/// The keys of `config` with those of `settings`.
///
/// # Errors
/// If `settings` changes what the cluster has decided.
pub(crate) fn read_merged(config: &Path, settings: &Path) -> Result<Table, CommandError> {
    let mut merged = read_table(config)?;
    let changes = read_table(settings)?;
    for key in ASSIGNED_KEYS {
        if let (Some(assigned), Some(wanted)) = (merged.get(key), changes.get(key))
            && assigned != wanted
        {
            return Err(CommandError::Usage(format!(
                "{}: {key} is {wanted}, but this node has joined with {assigned}",
                settings.display()
            )));
        }
    }
    if changes.contains_key("access_log") {
        merged.remove("access_log"); // its rotation is valid only for a file
    }
    let agreed = read_consistency(&merged);
    merge_tables(&mut merged, changes);
    if let (Some(agreed), Some(wanted)) = (agreed, read_consistency(&merged))
        && agreed != wanted
    {
        return Err(CommandError::Usage(format!(
            "{}: consistency is {wanted}, but this cluster was created with {agreed}. To change it, \
             restore a backup with these settings",
            settings.display()
        )));
    }
    Ok(merged)
}

/// `None` if it is invalid, which the node reports.
fn read_consistency(config: &Table) -> Option<Consistency> {
    let Some(table) = config.get("consistency") else { return Some(Consistency::default()) };
    table.clone().try_into().ok()
}

/// Writes `config` with `settings` merged into it, and returns the new file. That is in the same
/// directory, so relative paths still work.
pub(super) fn write_merged(config: &Path, settings: &Path) -> Result<PathBuf, CommandError> {
    let merged = read_merged(config, settings)?;
    // Variables are expanded already, and the node would do that again.
    let text = merged.to_string().replace("${", "$${");
    let text = format!("# Each start overwrites this file: see --settings.\n{text}");
    let file = config.with_extension("merged.toml");
    // An ordinary restart must also work with a full disk.
    if std::fs::read_to_string(&file).ok().as_ref() != Some(&text) {
        write_text(&file, &text).map_err(|error| CommandError::Failed(error.to_string()))?;
    }
    Ok(file)
}

pub(super) fn read_table(file: &Path) -> Result<Table, CommandError> {
    // Only the message, since the whole error quotes the line, which may have a secret.
    read_text(file)?.parse().map_err(|error: toml::de::Error| {
        CommandError::Usage(format!("{} is not valid TOML: {}", file.display(), error.message()))
    })
}

/// Lists of tables, such as `[[token]]`, are extended. Other values are replaced.
fn merge_tables(base: &mut Table, changes: Table) {
    for (key, change) in changes {
        match (base.get_mut(&key), change) {
            (Some(Value::Table(base)), Value::Table(changes)) => merge_tables(base, changes),
            (Some(Value::Array(base)), Value::Array(more)) if base.iter().any(Value::is_table) => {
                base.extend(more);
            }
            (_, change) => drop(base.insert(key, change)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn merge(settings: &str) -> Result<Table, CommandError> {
        let dir = tempfile::tempdir().unwrap();
        let config = dir.path().join("edge.toml");
        let file = dir.path().join("settings.toml");
        let own = "region = 'fra'\nlist = [1]\ndisk = {a = 1, b = 1}\ntoken = [{name = 'a'}]\n\
                   access_log.a = 1";
        fs::write(&config, own).unwrap();
        fs::write(&file, settings).unwrap();
        read_table(&write_merged(&config, &file)?)
    }

    #[test]
    fn replaces_values_and_extends_tables() {
        let settings = "region = 'fra'\nlist = [2]\ndisk.b = ${UNSET_IN_TESTS:-2}\n\
                        token = [{name = '$${b}'}]\naccess_log.b = 2";
        let want = "region = 'fra'\nlist = [2]\ndisk = {a = 1, b = 2}\n\
                    token = [{name = 'a'}, {name = '${b}'}]\naccess_log.b = 2";
        assert_eq!(merge(settings).unwrap(), want.parse().unwrap());
    }

    #[test]
    fn refuses_another_region_than_that_of_the_invitation() {
        let error = merge("region = 'iad'").unwrap_err().to_string();
        assert!(error.contains("iad") && error.contains("fra"), "{error}");
    }
}
