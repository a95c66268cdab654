//! Looks up keys in the configuration reference, which has a `##` heading for each kind of file and a
//! `###` heading for each key or table.

use serde::Serialize;

use crate::commands::start::manual::page::{Page, strip_comments};

/// The topic of the configuration reference.
pub(super) const REFERENCE: &str = "reference/configuration";

/// A configuration key or table.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Key {
    /// Its full path, such as `site.rule.ttl`.
    pub(super) key: &'static str,
    /// The kinds of files in which it has this description.
    pub(super) files: Vec<&'static str>,
    pub(super) old_names: Vec<String>,
    /// For a table, the keys directly in it.
    pub(super) children: Vec<&'static str>,
    pub(super) markdown: String,
}

impl Key {
    pub(super) fn last_part(&self) -> &'static str {
        self.key.rsplit('.').next().unwrap_or_default()
    }

    fn list_names(&self) -> impl Iterator<Item = &str> {
        self.old_names.iter().map(String::as_str).chain([self.key])
    }
}

pub(super) fn parse_keys(reference: &Page) -> Vec<Key> {
    let mut keys: Vec<Key> = Vec::new();
    let mut file = "";
    for section in reference.split_sections() {
        if section.level == 2 {
            file = section.heading;
        }
        let name = section.heading.strip_prefix('`').and_then(|name| name.strip_suffix('`'));
        let Some(name) = name.filter(|_| section.level == 3) else { continue };
        let markdown = strip_comments(section.body).trim().to_owned();
        let old = markdown.lines().filter_map(|line| line.split_once("Old name: "));
        let old = old.filter_map(|(_, rest)| rest.split('`').nth(1));
        let mut old_names: Vec<String> = old.map(str::to_owned).collect();
        if let Some((table, last)) = name.rsplit_once('.')
            && let Some(parent) =
                keys.iter_mut().rfind(|key| key.key == table && key.files == [file])
        {
            parent.children.push(name);
            // The keys of a renamed table are found under any mix of old and new names.
            let own = old_names.iter().filter_map(|old| old.rsplit('.').next());
            let parts: Vec<String> = own.chain([last]).map(str::to_owned).collect();
            for table in parent.list_names() {
                old_names.extend(parts.iter().map(|part| format!("{table}.{part}")));
            }
            old_names.retain(|old| old != name);
            old_names.sort();
            old_names.dedup();
        }
        keys.push(Key { key: name, files: vec![file], old_names, children: Vec::new(), markdown });
    }
    keys
}

/// The keys with this full name or, if there are none, those whose path ends with it.
pub(super) fn find_keys(keys: &[Key], query: &str) -> Vec<Key> {
    let name = remove_brackets(query);
    let suffix = format!(".{name}");
    let select = |is_match: &dyn Fn(&str) -> bool| -> Vec<&Key> {
        keys.iter().filter(|key| key.list_names().any(is_match)).collect()
    };
    let mut matches = select(&|candidate| candidate == name);
    if matches.is_empty() {
        matches = select(&|candidate| candidate.ends_with(&suffix));
    }
    let mut merged: Vec<Key> = Vec::new();
    for key in matches {
        let is_same = |other: &&mut Key| {
            other.key == key.key && other.markdown == key.markdown && other.children == key.children
        };
        match merged.iter_mut().find(is_same) {
            Some(same) => same.files.extend(&key.files),
            None => merged.push(key.clone()),
        }
    }
    merged
}

/// Removes brackets and indexes, so that keys can be given as files and error messages spell them:
/// `[[site.rule]]`, `site[0].rule[2].ttl`.
fn remove_brackets(query: &str) -> String {
    let parts = query.trim_start_matches('[').split('.');
    let names = parts.map(|part| part.split(['[', ']']).next().unwrap_or_default());
    names.collect::<Vec<_>>().join(".")
}
