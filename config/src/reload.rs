//! Determines which changes of a configuration a running node can apply.
//!
//! # Invariants
//! - Both configurations are compared completely: each changed key takes effect immediately, or is
//!   reported as needing a restart. None is silently ignored.
//! - The result is itself a configuration: the running one with all reloadable changes applied.

use serde_json::{Map, Value};

use crate::role::Role;

/// The reloadable keys of an edge, each including all keys below it. [`Role::restart_keys`] has
/// exceptions.
pub(crate) const EDGE: &[&str] = &[
    "access_log",
    "accept.body_size",
    "accept.header_timeout",
    "accept.idle_timeout",
    "accept.max_header_size",
    "accept.max_headers",
    "accept.max_ranges",
    "accept.max_requests",
    "accept.max_streams",
    "accept.min_rate",
    "accept.proxy_protocol",
    "accept.rate_grace",
    "accept.send_timeout",
    "accept.target_size",
    "accept.trace",
    "accept.trusted_proxies",
    "cache.capacity",
    "cache.finish_abandoned",
    "cache.max_body",
    "certificate",
    "control.token_file",
    "disk.capacity",
    "geoip",
    "include",
    "log",
    "origin",
    "peers",
    "seeding.pinned",
    "site",
    "token",
    "watch",
];

/// The reloadable keys of an origin.
pub(crate) const ORIGIN: &[&str] = &["content", "log", "rule", "token", "watch"];

/// The reloadable keys of a control replica.
pub(crate) const CONTROL: &[&str] = &["log", "prefix", "steering", "token", "watch"];

/// The reloadable keys of a front door.
pub(crate) const FRONT: &[&str] = &[
    "certificate",
    "default_from",
    "log",
    "prefix",
    "steering",
    "token",
    "token_file",
    "trust_from",
    "watch",
];

/// The difference between the running configuration and another one.
#[derive(Debug, Clone, PartialEq)]
pub struct Changes<C> {
    /// The configuration that can take effect now.
    pub effective: C,
    /// The changed keys that take effect.
    pub applied: Vec<String>,
    /// The keys that need a restart.
    pub restart: Vec<String>,
}

/// Compares the `running` configuration with the `new` one.
///
/// # Errors
/// If the result is not a valid configuration of this role.
pub fn diff_config<C: Role>(running: &C, new: C) -> Result<Changes<C>, serde_json::Error> {
    let before = serde_json::to_value(running)?;
    let after = serde_json::to_value(&new)?;
    let mut merge = Merger {
        reloadable: C::RELOADABLE,
        restart_only: running.restart_keys(),
        ..Merger::default()
    };
    let merged = merge.merge_key("", &before, &after);
    let Merger { applied, restart, .. } = merge;
    let effective = if restart.is_empty() { new } else { serde_json::from_value(merged)? };
    Ok(Changes { effective, applied, restart })
}

#[derive(Default)]
struct Merger {
    reloadable: &'static [&'static str],
    restart_only: Vec<String>,
    applied: Vec<String>,
    restart: Vec<String>,
}

impl Merger {
    /// Returns the value of `key` after the reload, and records each change as applied or as
    /// needing a restart.
    fn merge_key(&mut self, key: &str, before: &Value, after: &Value) -> Value {
        if before == after {
            return before.clone();
        }
        let can_reload = self.reloadable.iter().any(|reloadable| is_within(key, reloadable));
        if can_reload && !self.restart_only.iter().any(|restart_only| is_within(restart_only, key))
        {
            collect_changes(key, before, after, &mut self.applied);
            return after.clone();
        }
        if let (Value::Object(before), Value::Object(after)) = (before, after)
            && !self.restart_only.iter().any(|restart_only| restart_only == key)
        {
            let merged = union_keys(before, after).filter_map(|name| {
                let get = |table: &Map<String, Value>| table.get(name).cloned();
                let before = get(before);
                let after = get(after);
                let is_absent = before.is_none() || after.is_none();
                let before = before.unwrap_or_default();
                let after = after.unwrap_or_default();
                let value = self.merge_key(&join_key(key, name), &before, &after);
                (!is_absent || !value.is_null()).then(|| (name.clone(), value))
            });
            return Value::Object(merged.collect());
        }
        collect_changes(key, before, after, &mut self.restart);
        before.clone()
    }
}

/// Whether `key` is `table`, or a key below it.
fn is_within(key: &str, table: &str) -> bool {
    key.strip_prefix(table).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

fn join_key(key: &str, name: &str) -> String {
    if key.is_empty() { name.to_owned() } else { format!("{key}.{name}") }
}

/// The names in either table, each once.
fn union_keys<'t>(
    before: &'t Map<String, Value>,
    after: &'t Map<String, Value>,
) -> impl Iterator<Item = &'t String> {
    before.keys().chain(after.keys().filter(move |name| !before.contains_key(*name)))
}

/// Adds the innermost keys that differ to `changed`. Tables in an array are identified by name, as
/// in `site.shop.hosts`.
fn collect_changes(key: &str, before: &Value, after: &Value, changed: &mut Vec<String>) {
    if before == after {
        return;
    }
    let tables = match (before, after) {
        (Value::Object(before), Value::Object(after)) => Some((before.clone(), after.clone())),
        (Value::Array(before), Value::Array(after)) => {
            index_by_name(before).zip(index_by_name(after))
        }
        _ => None,
    };
    let Some((before, after)) = tables else { return changed.push(key.to_owned()) };
    let initial_len = changed.len();
    for name in union_keys(&before, &after) {
        let get = |table: &Map<String, Value>| table.get(name).cloned().unwrap_or_default();
        collect_changes(&join_key(key, name), &get(&before), &get(&after), changed);
    }
    if changed.len() == initial_len {
        changed.push(key.to_owned()); // only the order has changed
    }
}

/// Indexes tables by name, if every table has a unique name.
fn index_by_name(tables: &[Value]) -> Option<Map<String, Value>> {
    let to_entry = |table: &Value| Some((table.get("name")?.as_str()?.to_owned(), table.clone()));
    let all: Map<String, Value> = tables.iter().map(to_entry).collect::<Option<_>>()?;
    (all.len() == tables.len()).then_some(all)
}

#[cfg(test)]
mod tests {
    use super::diff_config;
    use crate::edge::Edge;

    const HEAD: &str =
        "name = 'e'\nregion = 'fra'\nlisten = '127.0.0.1:1'\nadmin = '127.0.0.1:2'\n";

    fn edge(more: &str) -> Edge {
        toml::from_str(&format!("{HEAD}{more}")).unwrap()
    }

    /// The names of what counts, and of what needs a restart.
    fn compared(before: &str, after: &str) -> (String, String) {
        let found = diff_config(&edge(before), edge(after)).unwrap();
        (found.applied.join(" "), found.restart.join(" "))
    }

    #[test]
    fn names_the_innermost_keys() {
        let peers = "[peers]\no = 'o:1'\nc = 'c:1'\n";
        let follow = "[control]\nreplicas = ['c']\ntoken_file = 't'\n";
        let site = |name: &str, more: &str| {
            format!("[[site]]\nname = '{name}'\nhosts = ['{name}']\norigins = ['o']\n{more}\n")
        };
        let rule = |name: &str, does: &str| format!("[[site.rule]]\nname = '{name}'\n{does}\n");
        let (a, b) = (site("a", ""), site("b", ""));
        let (x, y) = (rule("x", "bypass = true"), rule("y", "bypass = true"));
        let rows = [
            (String::new(), String::new(), "", ""),
            (a.clone(), format!("{a}{b}"), "site.b", ""),
            (format!("{a}{b}"), b.clone(), "site.a", ""),
            (format!("{a}{b}"), format!("{b}{a}"), "site", ""),
            (a.clone(), site("a", "stale_max = '1d'"), "site.a.stale_max", ""),
            (format!("{a}{x}{y}"), format!("{a}{y}{x}"), "site.a.rule", ""),
            (
                format!("{a}{x}"),
                format!("{a}{}", rule("x", "ttl = '1m'")),
                "site.a.rule.x.bypass site.a.rule.x.ttl",
                "",
            ),
            (
                "[cache]\ncapacity = '1GiB'".into(),
                "[cache]\nmax_variants = 7".into(),
                "cache.capacity",
                "cache.max_variants",
            ),
            (String::new(), "[disk]\nfolder = 'd'".into(), "", "disk"),
            (
                "[shield]\nsecret_file = 's'\nannounce = true".into(),
                "[shield]\nsecret_file = 's'\nregion_cache = true\npeer_url = 'http://e:1'".into(),
                "",
                "shield.announce shield.peer_url shield.region_cache",
            ),
            (
                format!("{peers}{follow}"),
                format!("[peers]\no = 'o:2'\nc = 'c:2'\n{follow}"),
                "peers.o",
                "peers.c",
            ),
            (peers.into(), "[peers]\no = 'o:2'\nc = 'c:2'\n".into(), "peers.c peers.o", ""),
        ];
        for (before, after, applied, restart) in rows {
            let want = (applied.to_owned(), restart.to_owned());
            assert_eq!(compared(&before, &after), want, "{before} -> {after}");
        }
    }

    #[test]
    fn what_needs_a_restart_stays_as_it_was() {
        let before = edge("[cache]\ncapacity = '1GiB'\nmax_variants = 8");
        let wanted = edge("city = 'F'\n[cache]\ncapacity = '2GiB'\nmax_variants = 9");
        let found = diff_config(&before, wanted.clone()).unwrap();
        assert_eq!(found.effective, edge("[cache]\ncapacity = '2GiB'\nmax_variants = 8"));
        let again = diff_config(&found.effective, wanted).unwrap();
        assert_eq!((again.applied.len(), again.restart), (0, found.restart), "named until then");
    }
}
