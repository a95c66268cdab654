//! Looks up keys in the configuration reference, which has a `##` heading for each kind of file and a
//! `###` heading for each key or table. A table that repeats an earlier one ends with "Same keys as"
//! instead of listing its keys.

use serde::Serialize;

use crate::commands::manual::page::{Page, strip_comments};

/// The topic of the configuration reference.
pub(super) const REFERENCE: &str = "reference/configuration";

/// A configuration key or table.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Key {
    /// Its full path, such as `site.rule.ttl`.
    pub(super) key: String,
    /// The kinds of files in which it has this description.
    pub(super) files: Vec<&'static str>,
    /// For a table, the keys directly in it.
    pub(super) children: Vec<String>,
    pub(super) markdown: String,
}

impl Key {
    pub(super) fn last_part(&self) -> &str {
        self.key.rsplit('.').next().unwrap_or_default()
    }
}

/// The text of the reference for one key.
struct Entry {
    file: &'static str,
    name: String,
    markdown: String,
}

pub(super) fn parse_keys(reference: &Page) -> Vec<Key> {
    let mut keys: Vec<Key> = Vec::new();
    for Entry { file, name, markdown } in read_entries(reference) {
        if let Some((table, _)) = name.rsplit_once('.')
            && let Some(parent) =
                keys.iter_mut().rfind(|key| key.key == table && key.files == [file])
        {
            parent.children.push(name.clone());
        }
        keys.push(Key { key: name, files: vec![file], children: Vec::new(), markdown });
    }
    keys
}

fn read_entries(reference: &Page) -> Vec<Entry> {
    let mut entries = Vec::new();
    let mut file = "";
    for section in reference.split_sections() {
        if section.level == 2 {
            file = section.heading;
        }
        let name = section.heading.strip_prefix('`').and_then(|name| name.strip_suffix('`'));
        let (3, Some(name)) = (section.level, name) else { continue };
        let body = strip_comments(section.body);
        let (markdown, same_as) = body.split_once("\nSame keys as ").unwrap_or((&body, ""));
        let entry = Entry { file, name: name.to_owned(), markdown: markdown.trim().to_owned() };
        let copies = copy_entries(&entries, same_as, &entry);
        entries.push(entry);
        entries.extend(copies);
    }
    entries
}

/// The entries that `table` repeats. The code spans in `same_as` name the original table, and then
/// those of its keys that `table` lacks.
fn copy_entries(earlier: &[Entry], same_as: &str, table: &Entry) -> Vec<Entry> {
    let names: Vec<&str> = same_as.split('`').skip(1).step_by(2).collect();
    let Some((original, missing)) = names.split_first() else { return Vec::new() };
    let from = format!("{original}.");
    let to = format!("{}.", table.name);
    let mut copies = Vec::new();
    for entry in earlier {
        let Some(path) = entry.name.strip_prefix(&from) else { continue };
        if missing.contains(&path.split('.').next().unwrap_or(path)) {
            continue;
        }
        let markdown = entry.markdown.clone();
        copies.push(Entry { file: table.file, name: format!("{to}{path}"), markdown });
    }
    copies
}

/// The keys with this full name or, if there are none, those whose path ends with it.
pub(super) fn find_keys(keys: &[Key], query: &str) -> Vec<Key> {
    let name = remove_brackets(query);
    let suffix = format!(".{name}");
    let select = |is_match: &dyn Fn(&str) -> bool| -> Vec<&Key> {
        keys.iter().filter(|key| is_match(&key.key)).collect()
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
