//! The files of `--origin-settings` and `--control-settings`.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use meridian_config::control::Control;
use meridian_config::edge::Edge;
use meridian_config::load::parse;
use meridian_config::role::Role;
use meridian_config::text::read_text_file;
use meridian_config::violation::{Violation, Violations, describe_toml_error};
use meridian_support::error::CommandError;
use toml::{Table, Value};

use crate::error::UpError;

/// Size limit of a settings file.
const MAX_SIZE: u64 = 1 << 20;

/// The tables of a control replica that a file may change.
const CONTROL_TABLES: [&str; 7] = ["raft", "ap", "health", "journal", "stream", "seeds", "limits"];

/// Keys in these tables that `up` needs to connect and stop the replicas.
const RESERVED_KEYS: [(&str, &str); 4] =
    [("raft", "secret"), ("raft", "listen"), ("raft", "peers"), ("limits", "drain_timeout")];

/// A valid edge configuration except for the origin.
const ANY_EDGE: &str = r#"
name = "any-1"
region = "any"
listen = "127.0.0.1:1"
admin = "127.0.0.1:2"
peers = { origin-1 = "127.0.0.1:3" }
site = [{ name = "default", default = true, origins = ["origin-1"] }]
"#;

/// Overrides for the configuration of every control replica.
#[derive(Debug, Clone)]
pub(crate) struct ControlSettings {
    file: PathBuf,
    tables: Table,
}

impl ControlSettings {
    /// Reads `file`, and rejects keys that `up` sets itself.
    pub(super) fn read(file: &Path) -> Result<Self, UpError> {
        let tables = read_table(file)?;
        if let Some(key) = tables.keys().find(|key| !CONTROL_TABLES.contains(&key.as_str())) {
            let allowed = CONTROL_TABLES.join(", ");
            let rule = format!("{key} cannot be set here; the allowed tables are {allowed}");
            return Err(reject_file(file, rule));
        }
        for (table, key) in RESERVED_KEYS {
            if tables.get(table).is_some_and(|keys| keys.get(key).is_some()) {
                let rule = format!("{table}.{key} cannot be set here: `meridian up` sets it");
                return Err(reject_file(file, rule));
            }
        }
        Ok(Self { file: file.to_owned(), tables })
    }

    /// Merges the settings over `config`. Values are checked only now, because their limits depend
    /// on keys that `up` derives from other options.
    pub(crate) fn apply_to(&self, config: &Control) -> Result<Control, UpError> {
        let mut merged = Table::try_from(config).map_err(|error| reject_file(&self.file, error))?;
        merge_tables(&mut merged, &self.tables);
        parse_merged(&merged, &self.file)
            .map_err(|violations| reject_violations(&self.file, violations, UpError::Configuration))
    }
}

/// Reads the origin settings in `file`, and checks them as a part of an edge's configuration. `up`
/// itself sets the name and the address.
pub(super) fn read_origin_settings(file: &Path) -> Result<Table, CommandError> {
    let mut table = read_table(file)?;
    if let Some(key) = ["name", "authority", "s3"].iter().find(|key| table.contains_key(**key)) {
        return Err(reject_file(file, format!("{key} cannot be set here")).into());
    }
    table.insert("name".to_owned(), "origin-1".into());
    let mut edge: Table = toml::from_str(ANY_EDGE).map_err(|error| reject_file(file, error))?;
    edge.insert("origin".to_owned(), vec![table.clone()].into());
    let edge: Edge = parse_merged(&edge, file)
        .map_err(|violations| reject_violations(file, violations, CommandError::from))?;
    // Makes the paths absolute: they are relative to this file, not to the nodes' configuration
    // files.
    if let Some(mut tls) = edge.origin.into_iter().find_map(|origin| origin.tls) {
        tls.resolve(&std::env::current_dir().map_err(|error| reject_file(file, error))?);
        let tls = Value::try_from(&tls).map_err(|error| reject_file(file, error))?;
        table.insert("tls".to_owned(), tls);
    }
    Ok(table)
}

fn read_table(file: &Path) -> Result<Table, UpError> {
    let text = read_text_file(file, MAX_SIZE).map_err(|error| reject_file(file, error))?;
    toml::from_str(&text).map_err(|error| reject_file(file, describe_toml_error(&text, &error)))
}

fn merge_tables(base: &mut Table, overrides: &Table) {
    for (key, value) in overrides {
        if let (Some(Value::Table(base)), Value::Table(overrides)) = (base.get_mut(key), value) {
            merge_tables(base, overrides);
        } else {
            base.insert(key.clone(), value.clone());
        }
    }
}

/// Parses a configuration that contains the settings from `file`.
fn parse_merged<R: Role>(config: &Table, file: &Path) -> Result<R, Vec<Violation>> {
    // Line numbers would refer to the merged configuration, not to the file.
    let remove_line = |mut violation: Violation| {
        violation.line = None;
        violation
    };
    parse(&config.to_string(), file)
        .map_err(|violations| violations.into_iter().map(remove_line).collect())
}

fn reject_violations<E: From<UpError>>(
    file: &Path,
    violations: Vec<Violation>,
    wrap: impl FnOnce(Violations) -> E,
) -> E {
    Violations::check_empty(violations)
        .map_or_else(wrap, |()| reject_file(file, "cannot be read").into())
}

fn reject_file(file: &Path, rule: impl Display) -> UpError {
    UpError::Option(format!("{}: {rule}", file.display()))
}
