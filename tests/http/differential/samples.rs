//! Reads `samples.toml`.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde::Deserialize;
use serde_json::Value;

pub(super) static SAMPLES: LazyLock<Samples> =
    LazyLock::new(|| toml::from_str(include_str!("samples.toml")).unwrap());

#[derive(Deserialize)]
pub(super) struct Samples {
    pub(super) base: Value,
    pub(super) conditions: Vec<Value>,
    pub(super) classes: BTreeMap<Class, Vec<Value>>,
    pub(super) exempt: BTreeMap<String, String>,
}

/// What a change of a key means for cached responses. It is not taken from the edge's own
/// classification, which it checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Class {
    /// They may have other content.
    Content,
    /// They may be for other clients.
    Audience,
    /// They may be from another origin, or have missed the purge of a host.
    Members,
    /// They keep their TTL and headers.
    Retained,
    /// Like `Retained`, and the subject of property B.
    ClientHeaders,
    /// They stay valid, and the change applies to the next request.
    None,
}

impl Samples {
    pub(super) fn list_all(&self) -> Vec<&Value> {
        self.classes.values().flatten().collect()
    }
}
