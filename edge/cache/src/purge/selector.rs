//! The resource of a stored response, and the selectors of purges.
//!
//! Both in this edge's own terms: sites by name, paths and queries normalised as in keys.
//! `meridian_edge_proxy::site::purger` converts selectors from the wire; [`crate::purge::epochs`]
//! matches them.

use std::borrow::Cow;

use meridian_edge_base::message::host::without_port;
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

/// The characters encoded in a folded path. Excludes those common in file names, so that most paths
/// need no allocation. Cache keys and purges on disk depend on both sets.
const PATH_ENCODE_SET: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~')
    .remove(b'/')
    .remove(b'+')
    .remove(b'@')
    .remove(b'(')
    .remove(b')')
    .remove(b',')
    .remove(b':')
    .remove(b'=');
const QUERY_ENCODE_SET: &AsciiSet = &CONTROLS.add(b'%');

/// Separates the targets of a resource. No target contains it.
pub const TARGET_SEPARATOR: char = ' ';

/// Selects the responses that a purge applies to, within this edge's sites.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Selector<'a> {
    /// Everything.
    All,
    /// One site.
    Site(&'a str),
    /// One URL of a site with all variants, or one path of all sites; see [`Resource::list_covering`].
    Url(Resource<'a>),
    /// Every path with this prefix, on one site or on all.
    Prefix {
        /// The site; `None` for all.
        site: Option<&'a str>,
        /// The path prefix, normalised as in cache keys.
        path: &'a str,
    },
    /// Every response with the tag.
    Tag(&'a str),
    /// Every response of one site with the tag.
    SiteTag {
        /// The name of the site.
        site: &'a str,
        tag: &'a str,
    },
    /// Every response of a group. A group belongs to one origin (RFC 9875 §2.1).
    Group(Group<'a>),
}

/// A group of responses of one origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Group<'a> {
    /// The name of the site.
    pub site: &'a str,
    /// The host, if the key has one.
    pub host: &'a str,
    /// The group name assigned by the origin.
    pub name: &'a str,
}

/// The identity of a stored response for purges: its site, host and target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Resource<'a> {
    /// The name of the site.
    pub site: &'a str,
    /// The host, if the cache key has one.
    pub host: &'a str,
    /// Normalised path and query. After a space: another target by which clients request it.
    pub target: &'a str,
}

impl<'a> Resource<'a> {
    /// One resource for each of its targets.
    pub fn split_targets(&self) -> impl Iterator<Item = Self> + use<'a> {
        let all = *self;
        self.target.split(TARGET_SEPARATOR).map(move |target| Self { target, ..all })
    }

    /// The `target` to match against purges: with the folded form of each target, where that differs.
    /// The literal form stays for invalidations, and for the journals of earlier releases.
    pub fn add_folded_targets(&self) -> Cow<'a, str> {
        let mut all = Cow::Borrowed(self.target);
        for folded in self.split_targets().filter_map(|url| fold_target(url.target)) {
            all.to_mut().push(TARGET_SEPARATOR);
            all.to_mut().push_str(&folded);
        }
        all
    }

    /// All URLs of `site` at the host `name`, with any port. No request has this target.
    pub fn for_host(site: &'a str, name: &'a str) -> Self {
        Self { site, host: name, target: "" }
    }

    /// `path` on any site, with any host and query. No site has this name.
    pub fn for_path(path: &'a str) -> Self {
        Self { site: "", host: "", target: path }
    }

    /// The URLs whose purges match this one: itself, without its port, without its host, its whole
    /// host, and its path on any site.
    pub(crate) fn list_covering(&self) -> impl Iterator<Item = Self> + use<'a> {
        let name = without_port(self.host);
        let any_port = name.filter(|name| *name != self.host).map(|host| Self { host, ..*self });
        let any_host = (!self.host.is_empty()).then_some(Self { host: "", ..*self });
        let whole_host = name.map(|name| Self::for_host(self.site, name));
        let any_site = Self::for_path(self.path());
        [Some(*self), any_port, any_host, whole_host, Some(any_site)].into_iter().flatten()
    }

    /// The path without the query.
    pub fn path(&self) -> &'a str {
        self.target.split('?').next().unwrap_or_default()
    }
}

/// One form for all encodings of a path or its beginning, such as `/a+b` and `/a%2Bb`.
pub fn fold_prefix(prefix: &str) -> Cow<'_, str> {
    reencode_text(prefix, PATH_ENCODE_SET)
}

/// One form for all encodings of a path and query, which most origins read alike. `None`: `target`
/// has that form.
pub fn fold_target(target: &str) -> Option<String> {
    let (path, query) = target.split_at(target.find('?').unwrap_or(target.len()));
    let folded_path = fold_prefix(path);
    let folded_query = reencode_text(query, QUERY_ENCODE_SET);
    if folded_path == path && folded_query == query {
        return None;
    }
    // Forms send a space as `+`.
    Some(format!("{folded_path}{}", folded_query.replace(' ', "+")))
}

fn reencode_text<'t>(text: &'t str, set: &'static AsciiSet) -> Cow<'t, str> {
    match Cow::from(percent_decode_str(text)) {
        Cow::Borrowed(plain) => percent_encode(plain, set).into(),
        Cow::Owned(decoded) => percent_encode(&decoded, set).to_string().into(),
    }
}

/// The effect of a purge on matching responses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum PurgeStrength {
    /// Matching responses are never used again.
    Hard,
    /// Matching responses become stale.
    Soft,
}

/// Which of the responses that match its selectors a purge applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PurgeReach {
    Every,
    /// Keeps those for which [`crate::purge::tags::is_immutable`] is true.
    ExceptImmutable,
}
