//! Where a site may be changed, and what a change does to the cache of an edge.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::purge::PurgeSpec;
use crate::selector::Selector;

/// The cached responses that a change of a site purges.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct DroppedPaths {
    /// The name of the site.
    pub site: String,
    /// The path prefixes; `/` is the whole site.
    pub prefixes: Vec<String>,
    /// The keys that cause it, such as `query` or `rule.api.origin`.
    pub keys: Vec<String>,
}

/// The response to `POST /v1/sites/{name}/preview`, whose body is the JSON that `site put` stores.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SitePreview {
    /// The keys that would change.
    pub changed: Vec<String>,
    /// What the edge would purge. Null: nothing.
    pub dropped: Option<DroppedPaths>,
}

/// Before a site's name, the register that `site put --home` writes. It has the name of the site's
/// file, or `false` once the site has moved from there to the control plane.
pub const HOME_PREFIX: &str = "site_home/";

/// Why the site `name`, which lives in `place`, cannot be changed in the control plane.
pub fn format_refusal(name: &str, place: &str) -> String {
    format!(
        "site {name} is defined in {place}, or move the site to the control plane with \
         `meridian site move {name}`"
    )
}

/// `GET /v1/sites/{name}/file`: a site as the configuration files of an edge define it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SiteInFile {
    /// The edge's main file, which may include the one with the site. Null: it has only options.
    pub path: Option<String>,
    /// Whether it is the edge's `control.initial_site`.
    pub is_initial: bool,
    /// The site, with secrets as the control plane stores them.
    pub value: Value,
}

impl SiteInFile {
    /// Why the site `name` cannot be changed in the control plane, which does not have it yet.
    /// `file_of_up` is the site file from which `meridian up` writes the file of `edge`.
    pub fn find_refusal(&self, name: &str, edge: &str, file_of_up: Option<&str>) -> Option<String> {
        if self.is_initial {
            return None;
        }
        let place = match (file_of_up, &self.path) {
            (Some(file), _) => format!("{file}: edit that file"),
            (None, Some(path)) => {
                format!("the edges' files ({path} at {edge}): edit and reload them")
            }
            (None, None) => format!("the options of {edge}: change them"),
        };
        Some(format_refusal(name, &place))
    }
}

/// `POST /v1/loss-checks`: a step that may purge whole sites.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct LossQuery {
    /// Limits the step to the site with this name.
    pub site: Option<String>,
    /// Limits the step to the sites of these hosts, unless it is empty.
    pub hosts: Vec<String>,
    /// The step purges these sites. Otherwise it stores `value` for them.
    pub purge: bool,
    /// The JSON that `site put` stores. Null removes the site from the control plane.
    pub value: Option<Value>,
}

impl LossQuery {
    /// For storing `value` as the site `name`, or removing it. With `purge`, a purge follows.
    pub fn for_change(name: &str, value: Option<&Value>, purge: bool) -> Self {
        Self { site: Some(name.to_owned()), hosts: Vec::new(), purge, value: value.cloned() }
    }

    /// `None` if no selector of `spec` covers a whole site.
    pub fn for_purge(spec: &PurgeSpec) -> Option<Self> {
        let mut query = Self { site: spec.site.clone(), purge: true, ..Self::default() };
        for selector in &spec.selectors {
            let host = match selector {
                Selector::All => None,
                Selector::Host(host) => Some(host),
                Selector::Prefix { host, path } if path == "/" => host.as_ref(),
                _ => continue,
            };
            let Some(host) = host else { return Some(Self { hosts: Vec::new(), ..query }) };
            query.hosts.push(host.clone());
        }
        (!query.hosts.is_empty()).then_some(query)
    }
}

/// The response to a [`LossQuery`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LossVerdict {
    /// Which site the step would purge while its origins are down, as a sentence. Null: none.
    pub loss: Option<String>,
}
