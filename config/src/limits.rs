//! Common checks: ranges, listeners, names and tokens.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::SocketAddr;

use serde::Serialize;

use crate::network::{Network, ProxyProtocol};
use crate::shared::{Peers, Scope, Token};
use crate::units::{HumanDuration, NodeName};
use crate::violation::{KeyPath, Violation};

/// Checks that `value` is between `min` and `max`, inclusive.
pub(crate) fn within<T: PartialOrd + Display + Serialize>(
    at: &KeyPath<'_>,
    value: T,
    min: T,
    max: T,
    found: &mut Vec<Violation>,
) {
    if value < min {
        found.push(at.breaks(&value, format!("must be at least {min}")));
    } else if value > max {
        found.push(at.breaks(&value, format!("must be at most {max}")));
    }
}

/// The shortest time limit: below it, scheduling on a busy machine would exceed it.
pub(crate) const MIN_TIMEOUT: HumanDuration = HumanDuration::millis(10);

/// Checks that `value` is between [`MIN_TIMEOUT`] and `max`.
pub(crate) fn time_limit(
    at: &KeyPath<'_>,
    value: HumanDuration,
    max: HumanDuration,
    found: &mut Vec<Violation>,
) {
    within(at, value, MIN_TIMEOUT, max, found);
}

/// Checks that the two listeners of a node have different ports.
pub(crate) fn listeners_differ(
    at: &KeyPath<'_>,
    listen: SocketAddr,
    admin: SocketAddr,
    found: &mut Vec<Violation>,
) {
    listener_apart(at, "admin", admin, "listen", listen, found);
}

/// Two listeners of one process cannot share a port: that of `key` and the `other` one.
pub(crate) fn listener_apart(
    at: &KeyPath<'_>,
    key: &str,
    address: SocketAddr,
    other: &str,
    taken: SocketAddr,
    found: &mut Vec<Violation>,
) {
    apart(&at.key(key), address, &at.key(other), taken, found);
}

/// The same for the listener at `key` in any table, and that at `other`.
pub(crate) fn apart(
    key: &KeyPath<'_>,
    address: SocketAddr,
    other: &KeyPath<'_>,
    taken: SocketAddr,
    found: &mut Vec<Violation>,
) {
    let same_ip =
        address.ip() == taken.ip() || address.ip().is_unspecified() || taken.ip().is_unspecified();
    if same_ip && address.port() == taken.port() && taken.port() != 0 {
        let rule = format!("must not be the port of {} = \"{taken}\"", other.name());
        found.push(key.breaks(&address, rule).with(other));
    }
}

/// Checks that a listener for changes is on loopback or has tokens.
pub(crate) fn guarded(
    at: &KeyPath<'_>,
    listener: &str,
    address: SocketAddr,
    tokens: &[Token],
    found: &mut Vec<Violation>,
) {
    if !address.ip().to_canonical().is_loopback() && tokens.is_empty() {
        let rule = "must be a loopback address unless a [[token]] is configured";
        found.push(at.key(listener).breaks(&address, rule).with(&at.key("token")));
    }
}

/// Checks `proxy_protocol` in the table at `at`.
pub(crate) fn proxy_protocol(
    at: &KeyPath<'_>,
    mode: ProxyProtocol,
    trusted: &[Network],
    found: &mut Vec<Violation>,
) {
    if mode == ProxyProtocol::Required && trusted.is_empty() {
        let rule = "needs the addresses of the load balancers in trusted_proxies";
        found.push(at.key("proxy_protocol").breaks(&mode, rule).with(&at.key("trusted_proxies")));
    }
}

/// Checks that some token can read if `require_read_token` is set.
pub(crate) fn read_token(
    at: &KeyPath<'_>,
    is_required: bool,
    tokens: &[Token],
    found: &mut Vec<Violation>,
) {
    if is_required && !tokens.iter().any(|token| token.scopes.contains(&Scope::Read)) {
        let rule = "needs a [[token]] with the scope \"read\"";
        found.push(at.key("require_read_token").breaks(&true, rule).with(&at.key("token")));
    }
}

/// How the rule of [`unique`] begins.
pub(crate) const DUPLICATES: &str = "duplicates the entry";

/// Checks that `names` of the array at `at` are unique; `key` is the name's key in an element.
pub(crate) fn unique<'n>(
    at: &KeyPath<'_>,
    key: Option<&str>,
    names: impl IntoIterator<Item = &'n str>,
    found: &mut Vec<Violation>,
) {
    let place = |index: usize| match key {
        Some(key) => at.index(index).key(key),
        None => at.index(index),
    };
    let mut first: BTreeMap<&str, usize> = BTreeMap::new();
    for (index, name) in names.into_iter().enumerate() {
        if let Some(earlier) = first.get(name) {
            let rule = format!("{DUPLICATES} at index {earlier}");
            found.push(place(index).breaks(&name, rule).with(&place(*earlier)));
        } else {
            first.insert(name, index);
        }
    }
}

/// Checks that `name`, at `at`, has an address in `[peers]`.
pub(crate) fn reachable(
    root: &KeyPath<'_>,
    at: &KeyPath<'_>,
    name: &NodeName,
    peers: &Peers,
    found: &mut Vec<Violation>,
) {
    if !peers.contains_key(name) {
        let rule = format!("has no address in [peers]: add {name} = \"host:port\" there");
        found.push(at.breaks(name, rule).with(&root.key("peers")));
    }
}

/// Checks a list of replicas: not empty, unique, each with an address.
pub(crate) fn replicas(
    root: &KeyPath<'_>,
    at: &KeyPath<'_>,
    replicas: &[NodeName],
    peers: &Peers,
    found: &mut Vec<Violation>,
) {
    if replicas.is_empty() {
        found.push(at.breaks(&replicas, "must name at least one control replica"));
    }
    unique(at, None, replicas.iter().map(NodeName::as_str), found);
    for (index, name) in replicas.iter().enumerate() {
        reachable(root, &at.index(index), name, peers, found);
    }
}

/// Checks `[[token]]`: unique names that fit into a log line, with at least one scope.
pub(crate) fn tokens(root: &KeyPath<'_>, tokens: &[Token], found: &mut Vec<Violation>) {
    let at = root.key("token");
    unique(&at, Some("name"), tokens.iter().map(|token| token.name.as_str()), found);
    for (index, token) in tokens.iter().enumerate() {
        let at = at.index(index);
        let visible = token.name.bytes().all(|byte| byte.is_ascii_graphic());
        if !visible || !(1..=63).contains(&token.name.len()) {
            let rule = "must be 1-63 visible ASCII characters, without spaces";
            found.push(at.key("name").breaks(&token.name, rule));
        }
        if token.scopes.is_empty() {
            found.push(at.key("scopes").breaks(&token.scopes, "must have at least one scope"));
        }
        path(&at.key("file"), &token.file, found);
        let Some(sites) = &token.sites else { continue };
        if sites.is_empty() {
            found.push(at.key("sites").breaks(sites, "must name at least one site"));
        } else if token.scopes.iter().any(|scope| !matches!(scope, Scope::Purge | Scope::Config)) {
            let rule = "can limit only the scopes \"purge\" and \"config\"";
            found.push(at.key("sites").breaks(sites, rule).with(&at.key("scopes")));
        }
    }
}

/// Checks `[[token]]` of a role that has no operation for a single site.
pub(crate) fn refuse_site_tokens(root: &KeyPath<'_>, tokens: &[Token], found: &mut Vec<Violation>) {
    for (index, token) in tokens.iter().enumerate() {
        if let Some(sites) = &token.sites {
            let rule = "works only at control replicas and edges: remove this token here";
            found.push(root.key("token").index(index).key("sites").breaks(sites, rule));
        }
    }
}

/// Checks that a path is not empty and has no NUL.
pub(crate) fn path(at: &KeyPath<'_>, path: &std::path::Path, found: &mut Vec<Violation>) {
    let bytes = path.as_os_str().as_encoded_bytes();
    if bytes.is_empty() || bytes.contains(&0) {
        found.push(at.breaks(&path, "must be a non-empty path without NUL characters"));
    }
}

/// Whether it is a name such as those of fields and methods.
pub(crate) fn is_token(text: &str) -> bool {
    let is_tchar = |b: u8| b.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&b);
    !text.is_empty() && text.len() <= 255 && text.bytes().all(is_tchar)
}

/// Whether it is the value of a field.
pub(crate) fn is_value(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b == b'\t' || (b' '..=b'~').contains(&b))
}
