//! Migrates the JSON of sites that earlier releases stored.
//!
//! Up to 0.7.0, sites were stored and replicated with old names for some keys. That release also
//! reads the current names, so nothing writes the old ones.

use serde_json::{Map, Value};

use crate::site_rule::empty_lists::shorten_long_forms;

/// The renamed keys: the path of their table within a site, the old name and the current one. A
/// table comes before its own keys.
const RENAMED: [(&[&str], &str, &str); 15] = [
    (&[], "default_lifetime", "default_ttl"),
    (&[], "expose_surrogate_fields", "expose_surrogate_headers"),
    (&[], "failure_lifetime", "failure_ttl"),
    (&[], "stale_beside_s_maxage", "stale_with_s_maxage"),
    (&[], "stale_patience", "serve_stale_after"),
    (&["rule"], "browser_lifetime", "browser_ttl"),
    (&["rule"], "edge_lifetime", "ttl"),
    (&["rule"], "limits", "rate_limits"),
    (&["rule"], "passwords", "basic_auth"),
    (&["rule"], "security_fields", "security_headers"),
    (&["rule", "rate_limits"], "fields", "headers"),
    (&["upstream"], "deadline_field", "deadline_header"),
    (&["upstream"], "head_fields", "max_headers"),
    (&["upstream"], "head_size", "max_header_size"),
    (&["upstream"], "least_rate", "min_rate"),
];

/// Converts a `site` that any release has stored, or that one of its nodes shows, to the current
/// form. Not for a user's edit, in which an empty list must stay an error.
pub fn upgrade_site(mut site: Value) -> Value {
    rename_old_keys(&mut site);
    shorten_long_forms(&mut site);
    site
}

/// Gives the keys of `site` their current names. An old key whose current name is set too stays,
/// so that validation reports it.
pub fn rename_old_keys(site: &mut Value) {
    for (table, old, new) in RENAMED {
        rename_key(site, table, old, new);
    }
}

/// `site` with the old names, only for hashes that are stored and so must not change.
pub fn with_old_names(mut site: Value) -> Value {
    for (table, old, new) in RENAMED.into_iter().rev() {
        rename_key(&mut site, table, new, old);
    }
    site
}

/// The current name of a key that was called `name`.
pub(crate) fn find_new_name(name: &str) -> Option<&'static str> {
    RENAMED.into_iter().find(|(_, old, _)| *old == name).map(|(.., new)| new)
}

/// Like [`find_new_name`], for a key at the top of a site.
pub(crate) fn find_new_top_level_name(name: &str) -> Option<&'static str> {
    let row = RENAMED.into_iter().find(|(table, old, _)| table.is_empty() && *old == name);
    row.map(|(.., new)| new)
}

fn rename_key(value: &mut Value, table: &[&str], from: &str, to: &str) {
    match (value, table) {
        (Value::Array(elements), _) => {
            for element in elements {
                rename_key(element, table, from, to);
            }
        }
        (Value::Object(keys), []) => move_key(keys, from, to),
        (Value::Object(keys), [name, rest @ ..]) => {
            if let Some(inner) = keys.get_mut(*name) {
                rename_key(inner, rest, from, to);
            }
        }
        _ => {}
    }
}

fn move_key(keys: &mut Map<String, Value>, from: &str, to: &str) {
    // A stored site has `null` for keys that are not set.
    if keys.get(to).is_none_or(Value::is_null)
        && let Some(value) = keys.remove(from)
    {
        keys.insert(to.to_owned(), value);
    }
}
