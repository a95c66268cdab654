//! Headers that the edge adds to or changes in a response to a client, on every response path.
//!
//! The static edits of a site or rule are borrowed from its configuration; [`AccessEffects`] holds
//! those that depend on the request.

use http::header::{HeaderMap, HeaderName, HeaderValue};
use meridian_edge_access::limit::in_flight::InFlightPermits;
use meridian_edge_http::http1::writer::write_header;

/// Placeholder for the cache status in the value of [`HeaderAction::SetTemplate`]. Hosts have no
/// braces, so clients cannot inject one.
pub const CACHE_STATUS_VAR: &str = "{$cache_status}";
pub const UPSTREAM_CACHE_STATUS_VAR: &str = "{$upstream_cache_status}";

/// The values of `CACHE_STATUS_VAR` and `UPSTREAM_CACHE_STATUS_VAR` for one request.
pub type CacheStatusValues = [&'static str; 2];

fn expand_template(value: &HeaderValue, [status, nginx_status]: CacheStatusValues) -> HeaderValue {
    let text = str::from_utf8(value.as_bytes()).ok().filter(|text| text.contains("{$"));
    let text = text.map(|text| {
        text.replace(CACHE_STATUS_VAR, status).replace(UPSTREAM_CACHE_STATUS_VAR, nginx_status)
    });
    text.and_then(|text| text.into_bytes().try_into().ok()).unwrap_or_else(|| value.clone())
}

/// An edit operation on one header.
#[derive(Debug, Clone)]
pub enum HeaderAction {
    /// Adds the header, unless the response already has it.
    SetIfAbsent(HeaderValue),
    /// Replaces all values of the header.
    Set(HeaderValue),
    /// Replaces all values, after expanding the cache status placeholders.
    SetTemplate(HeaderValue),
    /// Appends a value.
    Add(HeaderValue),
    /// Removes the header.
    Remove,
}

pub type HeaderEdit = (HeaderName, HeaderAction);

/// The effects of access control checks on the response to the client.
#[derive(Debug, Default)]
pub struct AccessEffects {
    changes: Vec<HeaderEdit>,
    /// Concurrency limit permits, which the request holds until its response is sent.
    permits: InFlightPermits,
}

impl AccessEffects {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty() && self.permits.is_empty()
    }

    /// Adds an edit. Later edits take precedence.
    pub fn push(&mut self, name: HeaderName, change: HeaderAction) {
        self.changes.push((name, change));
    }

    /// Appends the edits and permits of a later access control check.
    pub fn merge(&mut self, mut later: Self) {
        self.changes.append(&mut later.changes);
        self.permits.append(later.permits);
    }

    /// Holds `permits` for the request.
    pub fn hold_permits(&mut self, permits: InFlightPermits) {
        self.permits.append(permits);
    }

    /// Takes the permits, which must be held until the response is sent.
    pub fn take_permits(&mut self) -> InFlightPermits {
        std::mem::take(&mut self.permits)
    }
}

/// All header edits of one response, in order.
#[derive(Debug, Clone, Copy, Default)]
pub struct HeaderEdits<'a> {
    pub site: &'a [HeaderEdit],
    pub rule: &'a [HeaderEdit],
    pub request: &'a [HeaderEdit],
}

impl<'a> HeaderEdits<'a> {
    /// Adds the edits from access control checks.
    pub fn with_access_effects(self, effects: &'a AccessEffects) -> Self {
        Self { request: &effects.changes, ..self }
    }

    #[inline]
    fn iter(&self) -> impl Iterator<Item = &'a HeaderEdit> + use<'a> {
        self.site.iter().chain(self.rule).chain(self.request)
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.iter().next().is_none()
    }

    /// Whether an edit may replace or remove a header, so that the head has to be serialized for
    /// each client.
    pub fn may_overwrite(&self) -> bool {
        self.iter().any(|(_, change)| {
            matches!(
                change,
                HeaderAction::Set(_) | HeaderAction::SetTemplate(_) | HeaderAction::Remove
            )
        })
    }

    /// Whether the edits can simply be appended to an already serialized head. `has`: whether that
    /// head has a given header.
    pub fn is_append_only(&self, has: impl Fn(&HeaderName) -> bool) -> bool {
        let overwrites = |change: &HeaderAction| {
            matches!(
                change,
                HeaderAction::Set(_) | HeaderAction::SetTemplate(_) | HeaderAction::Remove
            )
        };
        !self.iter().any(|(name, change)| overwrites(change) && has(name))
    }

    /// Appends the edits to a serialized head.
    pub fn write(
        &self,
        out: &mut Vec<u8>,
        status: impl Fn() -> CacheStatusValues,
        has: impl Fn(&HeaderName) -> bool,
    ) {
        for (name, change) in self.iter() {
            match change {
                HeaderAction::Remove => {}
                HeaderAction::SetIfAbsent(_) if has(name) => {}
                HeaderAction::SetTemplate(value) => {
                    write_header(out, name, &expand_template(value, status()))
                }
                HeaderAction::SetIfAbsent(value)
                | HeaderAction::Set(value)
                | HeaderAction::Add(value) => {
                    write_header(out, name, value);
                }
            }
        }
    }

    /// Copies the edits, for a response that has not arrived yet.
    pub fn to_vec(self) -> Vec<HeaderEdit> {
        self.iter().cloned().collect()
    }
}

/// Applies the edits to `headers`. `has`: whether a header is in the already serialized part of the
/// head.
pub fn apply_edits(
    changes: Vec<HeaderEdit>,
    mut headers: HeaderMap,
    status: CacheStatusValues,
    has: impl Fn(&HeaderName) -> bool,
) -> HeaderMap {
    for (name, change) in changes {
        match change {
            HeaderAction::SetIfAbsent(_) if has(&name) => {}
            HeaderAction::SetIfAbsent(value) => drop(headers.entry(name).or_insert(value)),
            HeaderAction::Set(value) => drop(headers.insert(name, value)),
            HeaderAction::SetTemplate(value) => {
                drop(headers.insert(name, expand_template(&value, status)))
            }
            HeaderAction::Add(value) => drop(headers.append(name, value)),
            HeaderAction::Remove => drop(headers.remove(name)),
        }
    }
    headers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_ways_to_write_agree() {
        let value = HeaderValue::from_static;
        let name = HeaderName::from_static;
        let mut extra = AccessEffects::default();
        extra.push(name("x-offered"), HeaderAction::SetIfAbsent(value("new")));
        extra.push(name("x-kept"), HeaderAction::SetIfAbsent(value("new")));
        extra.push(name("x-added"), HeaderAction::Add(value("new")));
        extra.push(name("x-set"), HeaderAction::Set(value("new")));
        extra.push(name("x-cache"), HeaderAction::SetTemplate(value(CACHE_STATUS_VAR)));
        extra.push(name("x-gone"), HeaderAction::Remove);
        let of_site = [(name("x-site"), HeaderAction::SetIfAbsent(value("new")))];
        let all =
            HeaderEdits { site: &of_site, ..HeaderEdits::default() }.with_access_effects(&extra);
        let said = [("x-kept", "old"), ("x-added", "old")];
        let before: HeaderMap =
            said.map(|(one, text)| (name(one), value(text))).into_iter().collect();
        let has = |name: &HeaderName| before.contains_key(name);
        assert!(all.is_append_only(has) && all.may_overwrite());
        let mut written = Vec::new();
        before.iter().for_each(|(name, value)| write_header(&mut written, name, value));
        all.write(&mut written, || ["hit", "HIT"], has);
        let fields = apply_edits(all.to_vec(), before.clone(), ["hit", "HIT"], |_| false);
        let mut lines = Vec::new();
        fields.iter().for_each(|(name, value)| write_header(&mut lines, name, value));
        let sorted = |text: Vec<u8>| {
            let text = String::from_utf8(text).unwrap();
            let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
            lines.sort();
            lines
        };
        assert_eq!(sorted(written), sorted(lines));
        assert!(!all.is_append_only(|name| name == "x-set"), "the old line would stay");
        assert!(!all.is_append_only(|name| name == "x-gone"));
    }
}
