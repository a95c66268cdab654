//! The comments of a site file, by the key that they belong to.
//!
//! A stored site has no comments. They are stored separately and without the values, so they still
//! apply after a command has changed the site.

use std::collections::BTreeMap;
use std::ops::Range;

use meridian_config::stored_site::with_old_names;
use meridian_report::sites::secrets::{compute_id, remove_secrets};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// Max size of a `CommentHistory` in bytes, beyond which the oldest versions are dropped.
const MAX_ARCHIVE_SIZE: usize = 32 << 10;
const MAX_VERSIONS: usize = 20;

/// The arrays of tables, whose entries are identified by name.
pub(super) const SECTIONS: [&str; 2] = ["upstream", "rule"];

/// The comments of one key or array element, each without its `#`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Comments {
    /// The comment lines above the key. For the root: the comments at the end of the file.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) above: Vec<String>,
    /// The trailing comment on the key's line.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) after: Option<String>,
    /// The comments of nested entries, by key, name or index.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) inner: BTreeMap<String, Comments>,
}

/// The comments of the last versions of a site, so that a rollback or a failed rollout restores them.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CommentHistory {
    /// The newest first, each with a hash of its settings.
    versions: Vec<(String, Comments)>,
}

fn hash_settings(site: &Value) -> String {
    compute_id(with_old_names(remove_secrets(site.clone())).to_string())
}

impl CommentHistory {
    /// The comments saved with `site`, or else the newest.
    pub(super) fn find_comments(&self, site: &Value) -> Comments {
        let hash = hash_settings(site);
        let found =
            self.versions.iter().find(|(saved, _)| *saved == hash).or(self.versions.first());
        found.map(|(_, comments)| comments.clone()).unwrap_or_default()
    }

    pub(super) fn add_version(&mut self, site: &Value, comments: Comments) {
        let hash = hash_settings(site);
        self.versions.retain(|(saved, _)| *saved != hash);
        self.versions.insert(0, (hash, comments));
        self.versions.truncate(MAX_VERSIONS);
        while self.versions.len() > 1 && json!(self).to_string().len() > MAX_ARCHIVE_SIZE {
            self.versions.pop();
        }
    }
}

/// The default name of the unnamed rule at `index`.
pub(super) fn generate_name(index: usize) -> String {
    format!("rule-{}", index + 1)
}

impl Comments {
    pub(super) fn parse(text: &str) -> Self {
        let mut positions = Positions::default();
        let mut root = Self::default();
        let mut start = 0;
        positions.add_table(DeTable::parse_recoverable(text).0.get_ref(), &[]);
        for line in text.split_inclusive('\n') {
            let mut hashes = line.match_indices('#').map(|(index, _)| index);
            if let Some(index) = hashes.find(|index| !positions.is_quoted(start + index)) {
                let (code, comment) = line.split_at(index);
                let comment = comment.get(1..).unwrap_or_default().trim_end().to_owned();
                let paths = &positions.paths;
                let is_alone = code.trim().is_empty();
                let next = paths
                    .range(start..)
                    .next()
                    .filter(|(offset, _)| is_alone || **offset < start + index);
                let owner = next.or_else(|| paths.range(..start).next_back().filter(|_| !is_alone));
                let path = owner.into_iter().flat_map(|(_, path)| path);
                let node =
                    path.fold(&mut root, |node, step| node.inner.entry(step.clone()).or_default());
                node.above.extend(if is_alone {
                    Some(comment)
                } else {
                    node.after.replace(comment)
                });
            }
            start += line.len();
        }
        root
    }

    /// All comments, at any depth.
    pub(super) fn list_all(&self) -> Vec<&String> {
        let inner = self.inner.values().flat_map(Self::list_all);
        self.above.iter().chain(&self.after).chain(inner).collect()
    }
}

/// The keys and values of a TOML text, by their start offset.
#[derive(Default)]
struct Positions {
    paths: BTreeMap<usize, Vec<String>>,
    /// The end offsets of keys and scalar values, within which `#` does not start a comment.
    ends: BTreeMap<usize, usize>,
}

impl Positions {
    fn is_quoted(&self, offset: usize) -> bool {
        self.ends.range(..=offset).next_back().is_some_and(|(_, end)| offset < *end)
    }

    fn add_table(&mut self, table: &DeTable<'_>, parent: &[String]) {
        for (key, value) in table {
            let Range { start, end } = key.span();
            self.ends.insert(start, end);
            self.add_value(value, start, [parent, &[key.get_ref().to_string()]].concat());
        }
    }

    fn add_value(&mut self, value: &Spanned<DeValue<'_>>, start: usize, path: Vec<String>) {
        let is_section = matches!(&*path, [key] if SECTIONS.contains(&key.as_str()));
        match value.get_ref() {
            DeValue::Table(table) => self.add_table(table, &path),
            DeValue::Array(elements) => {
                for (index, element) in elements.iter().enumerate() {
                    let name =
                        element.get_ref().get("name").and_then(|name| name.get_ref().as_str());
                    let name = name.map_or_else(|| generate_name(index), str::to_owned);
                    let step = if is_section { name } else { index.to_string() };
                    self.add_value(element, element.span().start, [&*path, &[step]].concat());
                }
            }
            _ => self.ends.extend([(value.span().start, value.span().end)]),
        }
        if !is_section {
            self.paths.insert(start, path);
        }
    }
}
