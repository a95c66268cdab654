//! The resource of a stored response, and the selectors of purges.
//!
//! Both in this edge's own terms: sites by name, paths and queries normalised as in keys.
//! `meridian_edge_proxy::site::purger` converts selectors from the wire; [`crate::purge::epochs`]
//! matches them.

use meridian_edge_base::message::host::without_port;

/// Separates the targets of a resource. No target contains it.
pub const TARGET_SEPARATOR: char = ' ';

/// Selects the responses that a purge applies to, within this edge's sites.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Selector<'a> {
    /// Everything.
    All,
    /// One site.
    Site(&'a str),
    /// One URL of a site, with all variants; see [`Resource::list_covering`].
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

    /// All URLs of `site` at the host `name`, with any port. No request has this target.
    pub fn for_host(site: &'a str, name: &'a str) -> Self {
        Self { site, host: name, target: "" }
    }

    /// The URLs whose purges match this one: itself, without its port, without its host, and its
    /// whole host.
    pub(crate) fn list_covering(&self) -> impl Iterator<Item = Self> + use<'a> {
        let name = without_port(self.host);
        let any_port = name.filter(|name| *name != self.host).map(|host| Self { host, ..*self });
        let any_host = (!self.host.is_empty()).then_some(Self { host: "", ..*self });
        let whole_host = name.map(|name| Self::for_host(self.site, name));
        [Some(*self), any_port, any_host, whole_host].into_iter().flatten()
    }

    /// The path without the query.
    pub fn path(&self) -> &'a str {
        self.target.split('?').next().unwrap_or_default()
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
