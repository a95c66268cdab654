//! Client headers that are not part of the effective request.
//!
//! The effective request is what the origin gets of a client's request. The cache key, `Vary` and the decision to
//! cache must all see that one request, or a response is cached for a request that did not produce it.

use std::borrow::Cow;

use http::Extensions;
use http::header::{self, Entry, HeaderMap, HeaderName, HeaderValue};
use meridian_edge_semantics::claims::is_forwarding_header;

use crate::message::unkeyed_input::is_underscore_alias;

/// The client's values of headers that rules remove or replace. Rate limits are still keyed by
/// them, and shields need them to match the same rules. An entry without a value marks a header
/// whose value was set by a rule.
#[derive(Debug, Clone, Default)]
pub struct WithheldHeaders(Vec<(HeaderName, Option<HeaderValue>)>);

impl WithheldHeaders {
    /// Moves the header `name` from `headers` into this list, unless the edge itself acts on it.
    pub fn withhold(&mut self, headers: &mut HeaderMap, name: &HeaderName) {
        if headers.contains_key(name)
            && !is_for_edge(name)
            && let Ok(Entry::Occupied(entry)) = headers.try_entry(name)
        {
            let is_replaced = self.is_replaced(name);
            let (name, values) = entry.remove_entry_mult();
            if !is_replaced {
                self.0.extend(values.map(|value| (name.clone(), Some(value))));
            }
        }
    }

    /// Like [`Self::withhold`], and puts `value` in its place.
    pub fn replace(
        &mut self,
        headers: &mut HeaderMap,
        name: &HeaderName,
        value: Option<HeaderValue>,
    ) {
        self.withhold(headers, name);
        if let Some(value) = value.filter(|_| !is_for_edge(name))
            && headers.try_insert(name, value).is_ok()
        {
            self.0.push((name.clone(), None));
        }
    }

    /// Whether the effective request has a rule's value for this header.
    pub fn is_replaced(&self, name: &HeaderName) -> bool {
        self.0.iter().any(|(other, value)| other == name && value.is_none())
    }

    /// Withholds the headers that differ from `name` only by underscores, which some origins would
    /// read as `name`.
    pub fn withhold_aliases(&mut self, headers: &mut HeaderMap, name: &HeaderName) {
        let aliases =
            headers.keys().filter(|alias| is_underscore_alias(alias.as_str(), name.as_str()));
        for alias in aliases.cloned().collect::<Vec<_>>() {
            self.withhold(headers, &alias);
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (&HeaderName, &HeaderValue)> {
        self.0.iter().filter_map(|(name, value)| Some((name, value.as_ref()?)))
    }

    /// The headers as they were before the rules.
    pub fn restore<'h>(&self, effective: &'h HeaderMap) -> Cow<'h, HeaderMap> {
        let mut headers = Cow::Borrowed(effective);
        for (name, _) in self.0.iter().filter(|(_, value)| value.is_none()) {
            headers.to_mut().remove(name);
        }
        for (name, value) in self.iter() {
            headers.to_mut().append(name, value.clone());
        }
        headers
    }

    /// Stores the withheld headers in the extensions of a request that may go upstream.
    pub fn attach(self, extensions: &mut Extensions) {
        if !self.0.is_empty() {
            extensions.insert(self);
        }
    }

    pub fn from_extensions(extensions: &Extensions) -> Self {
        extensions.get().cloned().unwrap_or_default()
    }
}

/// Removes the end-to-end headers that `Connection` names (RFC 9110 §7.6.1), except those for which
/// `keep` returns true. No origin gets them, so neither rules nor the cache key may see them.
pub fn remove_connection_options(headers: &mut HeaderMap, keep: impl Fn(&HeaderName) -> bool) {
    let lines = headers.get_all(header::CONNECTION).iter();
    let options = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    let names = options.filter_map(|option| str::from_utf8(option.trim_ascii()).ok());
    let names =
        names.filter(|name| headers.contains_key(*name)).filter_map(|name| name.parse().ok());
    let names: Vec<HeaderName> = names.filter(|name| !is_for_edge(name) && !keep(name)).collect();
    for name in names {
        headers.remove(name);
    }
}

/// Whether a header describes the connection or the client, or instructs the cache. The edge reads these until it
/// writes the upstream request.
fn is_for_edge(name: &HeaderName) -> bool {
    matches!(
        *name,
        header::VIA
            | header::CACHE_CONTROL
            | header::CONNECTION
            | header::CONTENT_LENGTH
            | header::EXPECT
            | header::FORWARDED
            | header::HOST
            | header::PRAGMA
            | header::TE
            | header::TRANSFER_ENCODING
            | header::UPGRADE
    ) || is_forwarding_header(name.as_str())
}
