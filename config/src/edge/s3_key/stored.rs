//! Migrates the bucket keys of stored sites, which may be JSON, a table, or the variables of any
//! store in a `.env`, INI, YAML or shell file.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::edge::s3_key::{S3Key, format_variables, is_comment, unquote};
use crate::rows::{normalize_name, parse_table};
use crate::site_secrets::replace_secrets;
use crate::text::{list_lines, trim_blank};

/// How the name of each part ends, without case and punctuation. The first match applies.
const NAME_ENDINGS: [(&str, &str); 3] = [
    ("token", "sessiontoken securitytoken"),
    ("secret", "secretaccesskey accesskeysecret secretkey keysecret applicationkey secret"),
    ("id", "accesskeyid applicationkeyid accesskey accessid keyid key"),
];
/// The rest of a name is empty or has one of these words: a `.env` file also has the keys of other
/// services.
const STORE_WORDS: &str = "aws s3 r2 b2 gcs minio garage spaces wasabi tigris storage bucket";

/// The parts of keys by their name, for each store and section: a profile, JSON object or row.
#[derive(Default)]
struct Keys(BTreeMap<(String, usize), BTreeMap<&'static str, String>>);

/// Rewrites the bucket keys of a decrypted `site` that are in a former format.
pub fn migrate_bucket_keys(site: &mut Value) {
    let Ok(()) = replace_secrets(site, &mut |place, text| {
        let is_key = matches!(place, "s3.key" | "upstream.s3.key");
        let is_former = is_key && text.parse::<S3Key>().is_err();
        Ok::<_, !>(is_former.then(|| migrate_key(text)).flatten())
    });
}

/// `None` unless `text` names exactly one key. As for the tools of AWS, their variables come first.
fn migrate_key(text: &str) -> Option<String> {
    let mut keys = Keys::default();
    if let Ok(document) = serde_json::from_str(trim_blank(text)) {
        keys.add_json(&document, &mut 0);
    } else {
        keys.add_lines(text);
        keys.add_table(text);
    }
    keys.0.retain(|_, parts| parts.contains_key("id") && parts.contains_key("secret"));
    if keys.0.len() > 1 {
        keys.0.retain(|(store, _), _| store == "aws");
    }
    let (_, parts) = keys.0.pop_first().filter(|_| keys.0.is_empty())?;
    let token = parts.get("token").map_or("", String::as_str);
    let key: S3Key =
        format_variables(parts.get("id")?, parts.get("secret")?, token).parse().ok()?;
    Some(key.to_text().to_string())
}

impl Keys {
    fn add(&mut self, section: usize, name: &str, value: &str) {
        let name = normalize_name(name);
        let found = NAME_ENDINGS.iter().find_map(|(part, endings)| {
            Some((*part, endings.split(' ').find_map(|ending| name.strip_suffix(ending))?))
        });
        let Some((part, store)) = found.filter(|_| !value.is_empty()) else { return };
        if store.is_empty() || STORE_WORDS.split(' ').any(|word| store.contains(word)) {
            self.0.entry((store.to_owned(), section)).or_default().insert(part, value.to_owned());
        }
    }

    fn add_json(&mut self, value: &Value, objects: &mut usize) {
        *objects += 1;
        let section = *objects;
        for (name, field) in value.as_object().into_iter().flatten() {
            self.add(section, name, trim_blank(field.as_str().unwrap_or_default()));
            self.add_json(field, objects);
        }
        value.as_array().into_iter().flatten().for_each(|element| self.add_json(element, objects));
    }

    fn add_lines(&mut self, text: &str) {
        let mut section = 0;
        for (_, line) in list_lines(text).filter(|(_, line)| !is_comment(line)) {
            section += usize::from(line.starts_with('['));
            let line = ["export ", "set ", "$env:", "- "].iter().fold(line, |line, prefix| {
                let split = line.split_at_checked(prefix.len());
                let split = split.filter(|(start, _)| start.eq_ignore_ascii_case(prefix));
                split.map_or(line, |(_, rest)| unquote(rest.trim_start()))
            });
            let Some((name, rest)) = line.split_once(['=', ':']) else { continue };
            let word =
                rest.split_whitespace().next().filter(|word| *word != "#").unwrap_or_default();
            let bare = word.trim_end_matches([',', ';']);
            self.add(section, name, if unquote(bare) == bare { word } else { unquote(bare) });
        }
    }

    /// Any row may be the heading of the one below it.
    fn add_table(&mut self, text: &str) {
        let rows: Vec<_> = parse_table(text).map_while(Result::ok).collect();
        for (heading, row) in rows.iter().zip(rows.iter().skip(1)) {
            for (name, value) in heading.cells.iter().zip(&row.cells) {
                if heading.width() > 1 && !name.contains(['=', ':']) {
                    self.add(row.line, name, value);
                }
            }
        }
    }
}
