//! What a changed configuration changes in a running node.
//!
//! # Invariants
//! - Both configurations are compared as a whole: each changed key takes effect at once, or is reported as
//!   needing a restart. None is silently ignored.
//! - The result is itself a configuration: the running one with all changes of the first kind.

use serde_json::{Map, Value};

use crate::renamed::use_new_names;
use crate::role::Role;

/// The keys of an edge that a reload applies, each with all keys below it. [`Role::fixed`] has exceptions.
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
    "cache.max_parts",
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

/// Those of an origin.
pub(crate) const ORIGIN: &[&str] = &["content", "log", "rule", "token", "watch"];

/// Those of a control replica.
pub(crate) const CONTROL: &[&str] = &["log", "prefix", "steering", "token", "watch"];

/// Those of a front door.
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
    pub now: C,
    /// The changed keys that take effect.
    pub applied: Vec<String>,
    /// The keys that need a restart.
    pub restart: Vec<String>,
}

/// Compares the running configuration with the one that is `wanted`.
///
/// # Errors
/// If the result is no configuration of this role.
pub fn changes<C: Role>(running: &C, wanted: C) -> Result<Changes<C>, serde_json::Error> {
    let mut before = serde_json::to_value(running)?;
    let mut after = serde_json::to_value(&wanted)?;
    use_new_names(&mut before);
    use_new_names(&mut after);
    let mut merge = Merge { live: C::LIVE, fixed: running.fixed(), ..Merge::default() };
    let merged = merge.at("", &before, &after);
    let Merge { applied, restart, .. } = merge;
    let now = if restart.is_empty() { wanted } else { serde_json::from_value(merged)? };
    Ok(Changes { now, applied, restart })
}

#[derive(Default)]
struct Merge {
    live: &'static [&'static str],
    fixed: Vec<String>,
    applied: Vec<String>,
    restart: Vec<String>,
}

impl Merge {
    /// The value at `key` that applies from now on.
    fn at(&mut self, key: &str, before: &Value, after: &Value) -> Value {
        if before == after {
            return before.clone();
        }
        let is_live = self.live.iter().any(|live| is_within(key, live));
        if is_live && !self.fixed.iter().any(|fixed| is_within(fixed, key)) {
            differences(key, before, after, &mut self.applied);
            return after.clone();
        }
        if let (Value::Object(before), Value::Object(after)) = (before, after)
            && !self.fixed.iter().any(|fixed| fixed == key)
        {
            let merged = names(before, after).filter_map(|name| {
                let of = |table: &Map<String, Value>| table.get(name).cloned();
                let (before, after) = (of(before), of(after));
                let is_absent = before.is_none() || after.is_none();
                let (before, after) = (before.unwrap_or_default(), after.unwrap_or_default());
                let value = self.at(&below(key, name), &before, &after);
                (!is_absent || !value.is_null()).then(|| (name.clone(), value))
            });
            return Value::Object(merged.collect());
        }
        differences(key, before, after, &mut self.restart);
        before.clone()
    }
}

/// Whether a reload of the role `C` applies a change of the dotted `key`, unless [`Role::fixed`] names it.
pub fn is_reloadable<C: Role>(key: &str) -> bool {
    C::LIVE.iter().any(|live| is_within(key, live))
}

/// Whether `key` is `table`, or a key below it.
fn is_within(key: &str, table: &str) -> bool {
    key.strip_prefix(table).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

fn below(key: &str, name: &str) -> String {
    if key.is_empty() { name.to_owned() } else { format!("{key}.{name}") }
}

/// The names in either table, each once.
fn names<'t>(
    before: &'t Map<String, Value>,
    after: &'t Map<String, Value>,
) -> impl Iterator<Item = &'t String> {
    before.keys().chain(after.keys().filter(move |name| !before.contains_key(*name)))
}

/// Adds the innermost keys that differ to `found`. Tables in an array go by their names, as in `site.shop.hosts`.
fn differences(key: &str, before: &Value, after: &Value, found: &mut Vec<String>) {
    if before == after {
        return;
    }
    let tables = match (before, after) {
        (Value::Object(before), Value::Object(after)) => Some((before.clone(), after.clone())),
        (Value::Array(before), Value::Array(after)) => by_name(before).zip(by_name(after)),
        _ => None,
    };
    let Some((before, after)) = tables else { return found.push(key.to_owned()) };
    let already = found.len();
    for name in names(&before, &after) {
        let of = |table: &Map<String, Value>| table.get(name).cloned().unwrap_or_default();
        differences(&below(key, name), &of(&before), &of(&after), found);
    }
    if found.len() == already {
        found.push(key.to_owned()); // only the order has changed
    }
}

/// Tables by their names, if all have one of their own.
fn by_name(tables: &[Value]) -> Option<Map<String, Value>> {
    let named = |table: &Value| Some((table.get("name")?.as_str()?.to_owned(), table.clone()));
    let all: Map<String, Value> = tables.iter().map(named).collect::<Option<_>>()?;
    (all.len() == tables.len()).then_some(all)
}

#[cfg(test)]
mod tests {
    use super::changes;
    use crate::edge::Edge;

    const HEAD: &str =
        "name = 'e'\nregion = 'fra'\nlisten = '127.0.0.1:1'\nadmin = '127.0.0.1:2'\n";

    fn edge(more: &str) -> Edge {
        toml::from_str(&format!("{HEAD}{more}")).unwrap()
    }

    /// The names of what counts, and of what needs a restart.
    fn compared(before: &str, after: &str) -> (String, String) {
        let found = changes(&edge(before), edge(after)).unwrap();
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
        let found = changes(&before, wanted.clone()).unwrap();
        assert_eq!(found.now, edge("[cache]\ncapacity = '2GiB'\nmax_variants = 8"));
        let again = changes(&found.now, wanted).unwrap();
        assert_eq!((again.applied.len(), again.restart), (0, found.restart), "named until then");
    }
}
