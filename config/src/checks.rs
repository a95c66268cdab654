//! Common checks: ranges, listeners, names and tokens.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::SocketAddr;

use serde::Serialize;

use crate::network::{Network, ProxyProtocol};
use crate::shared::{Peers, Scope, Token};
use crate::units::{HumanDuration, NodeName};
use crate::violation::{KeyPath, Violation};

/// Checks that `value` is between `min` and `max`, inclusive.
pub(crate) fn check_range<T: PartialOrd + Display + Serialize>(
    at: &KeyPath<'_>,
    value: T,
    min: T,
    max: T,
    errors: &mut Vec<Violation>,
) {
    // NaN compares with nothing.
    if value.partial_cmp(&min).is_none_or(Ordering::is_lt) {
        errors.push(at.invalid(&value, format!("must be at least {min}")));
    } else if value > max {
        errors.push(at.invalid(&value, format!("must be at most {max}")));
    }
}

/// The min timeout: scheduling delays on a busy machine would exceed a shorter one.
pub(crate) const MIN_TIMEOUT: HumanDuration = HumanDuration::millis(10);

/// Checks that `value` is between [`MIN_TIMEOUT`] and `max`.
pub(crate) fn check_timeout(
    at: &KeyPath<'_>,
    value: HumanDuration,
    max: HumanDuration,
    errors: &mut Vec<Violation>,
) {
    check_range(at, value, MIN_TIMEOUT, max, errors);
}

/// Checks that the two listeners of a node have different ports.
pub(crate) fn check_admin_port(
    at: &KeyPath<'_>,
    listen: SocketAddr,
    admin: SocketAddr,
    errors: &mut Vec<Violation>,
) {
    check_listener(at, "admin", admin, "listen", listen, errors);
}

/// Checks that the listeners `key` and `other`, both in the table at `at`, do not share a port.
pub(crate) fn check_listener(
    at: &KeyPath<'_>,
    key: &str,
    address: SocketAddr,
    other: &str,
    used: SocketAddr,
    errors: &mut Vec<Violation>,
) {
    check_port_conflict(&at.key(key), address, &at.key(other), used, errors);
}

/// Checks that the listeners at `key` and `other`, in any tables, do not share a port.
pub(crate) fn check_port_conflict(
    key: &KeyPath<'_>,
    address: SocketAddr,
    other: &KeyPath<'_>,
    used: SocketAddr,
    errors: &mut Vec<Violation>,
) {
    let same_ip =
        address.ip() == used.ip() || address.ip().is_unspecified() || used.ip().is_unspecified();
    // Port 0 selects a free port, so it never conflicts.
    if same_ip && address.port() == used.port() && used.port() != 0 {
        let rule = format!("must not be the port of {} = \"{used}\"", other.name());
        errors.push(key.invalid(&address, rule).with(other));
    }
}

/// Checks that a listener that accepts changes is on loopback or requires a token.
pub(crate) fn check_listener_auth(
    at: &KeyPath<'_>,
    listener: &str,
    address: SocketAddr,
    tokens: &[Token],
    errors: &mut Vec<Violation>,
) {
    if !address.ip().to_canonical().is_loopback() && tokens.is_empty() {
        let rule = "must be a loopback address unless a [[token]] is configured";
        errors.push(at.key(listener).invalid(&address, rule).with(&at.key("token")));
    }
}

/// Checks that a required PROXY protocol header comes with trusted proxies.
pub(crate) fn check_proxy_protocol(
    at: &KeyPath<'_>,
    mode: ProxyProtocol,
    trusted: &[Network],
    errors: &mut Vec<Violation>,
) {
    if mode == ProxyProtocol::Required && trusted.is_empty() {
        let rule = "needs the addresses of the load balancers in trusted_proxies";
        errors.push(at.key("proxy_protocol").invalid(&mode, rule).with(&at.key("trusted_proxies")));
    }
}

/// Checks that some token can read if `require_read_token` is set.
pub(crate) fn check_read_token(
    at: &KeyPath<'_>,
    is_required: bool,
    tokens: &[Token],
    errors: &mut Vec<Violation>,
) {
    if is_required && !tokens.iter().any(|token| Scope::Read.is_granted_by(&token.scopes)) {
        let rule = "needs a [[token]] with the scope \"read\"";
        errors.push(at.key("require_read_token").invalid(&true, rule).with(&at.key("token")));
    }
}

/// The prefix of the message from [`check_unique`].
pub(crate) const DUPLICATES: &str = "duplicates the entry";

/// Checks that `names` of the array at `at` are unique; `key` is the name's key in an element.
pub(crate) fn check_unique<'n>(
    at: &KeyPath<'_>,
    key: Option<&str>,
    names: impl IntoIterator<Item = &'n str>,
    errors: &mut Vec<Violation>,
) {
    let path_at = |index: usize| match key {
        Some(key) => at.index(index).key(key),
        None => at.index(index),
    };
    let mut first: BTreeMap<&str, usize> = BTreeMap::new();
    for (index, name) in names.into_iter().enumerate() {
        if let Some(earlier) = first.get(name) {
            let rule = format!("{DUPLICATES} at index {earlier}");
            errors.push(path_at(index).invalid(&name, rule).with(&path_at(*earlier)));
        } else {
            first.insert(name, index);
        }
    }
}

/// Checks that `name`, at `at`, has an address in `[peers]`.
pub(crate) fn check_peer(
    root: &KeyPath<'_>,
    at: &KeyPath<'_>,
    name: &NodeName,
    peers: &Peers,
    errors: &mut Vec<Violation>,
) {
    if !peers.contains_key(name) {
        let rule = format!("has no address in [peers]: add {name} = \"host:port\" there");
        errors.push(at.invalid(name, rule).with(&root.key("peers")));
    }
}

/// Checks a list of replicas: not empty, unique, each with an address.
pub(crate) fn check_replicas(
    root: &KeyPath<'_>,
    at: &KeyPath<'_>,
    replicas: &[NodeName],
    peers: &Peers,
    errors: &mut Vec<Violation>,
) {
    if replicas.is_empty() {
        errors.push(at.invalid(&replicas, "must name at least one control replica"));
    }
    check_unique(at, None, replicas.iter().map(NodeName::as_str), errors);
    for (index, name) in replicas.iter().enumerate() {
        check_peer(root, &at.index(index), name, peers, errors);
    }
}

/// Checks `[[token]]`: unique names that fit into a log line, with at least one scope.
pub(crate) fn check_tokens(root: &KeyPath<'_>, tokens: &[Token], errors: &mut Vec<Violation>) {
    let at = root.key("token");
    check_unique(&at, Some("name"), tokens.iter().map(|token| token.name.as_str()), errors);
    for (index, token) in tokens.iter().enumerate() {
        let at = at.index(index);
        let visible = token.name.bytes().all(|byte| byte.is_ascii_graphic());
        if !visible || !(1..=63).contains(&token.name.len()) {
            let rule = "must be 1-63 visible ASCII characters, without spaces";
            errors.push(at.key("name").invalid(&token.name, rule));
        }
        if token.scopes.is_empty() {
            errors.push(at.key("scopes").invalid(&token.scopes, "must have at least one scope"));
        }
        check_path(&at.key("file"), &token.file, errors);
        let Some(sites) = &token.sites else { continue };
        if sites.is_empty() {
            errors.push(at.key("sites").invalid(sites, "must name at least one site"));
        } else if token.scopes.iter().any(|scope| !matches!(scope, Scope::Purge | Scope::Config)) {
            let rule = "can limit only the scopes \"purge\" and \"config\"";
            errors.push(at.key("sites").invalid(sites, rule).with(&at.key("scopes")));
        }
    }
}

/// Rejects tokens with `sites`, for roles that have no per-site operations.
pub(crate) fn reject_site_tokens(
    root: &KeyPath<'_>,
    tokens: &[Token],
    errors: &mut Vec<Violation>,
) {
    for (index, token) in tokens.iter().enumerate() {
        if let Some(sites) = &token.sites {
            let rule = "works only at control replicas and edges: remove this token here";
            errors.push(root.key("token").index(index).key("sites").invalid(sites, rule));
        }
    }
}

/// Checks that a path is not empty and has no NUL.
pub(crate) fn check_path(at: &KeyPath<'_>, path: &std::path::Path, errors: &mut Vec<Violation>) {
    let bytes = path.as_os_str().as_encoded_bytes();
    if bytes.is_empty() || bytes.contains(&0) {
        errors.push(at.invalid(&path, "must be a non-empty path without NUL characters"));
    } else if path.to_string_lossy().contains("-----BEGIN ") {
        // Otherwise the error about the missing file would quote a private key.
        errors.push(at.error("must be the path of a PEM file, not its content"));
    }
}

/// Whether `text` is an HTTP token, such as a header name or a method.
pub(crate) fn is_token(text: &str) -> bool {
    let is_tchar = |b: u8| b.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&b);
    !text.is_empty() && text.len() <= 255 && text.bytes().all(is_tchar)
}

/// Whether `text` is a valid, non-empty header value.
pub(crate) fn is_header_value(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b == b'\t' || (b' '..=b'~').contains(&b))
}
