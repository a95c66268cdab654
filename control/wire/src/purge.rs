//! The purge API: requests, receipts, the history.

use std::borrow::Cow;
use std::fmt;

use meridian_config::units::{NodeName, SiteName};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{self, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use crate::cursor::Position;
use crate::selector::{KINDS, Selector, check_batch, read_selector};

/// The fields of a purge request.
const FIELDS: [&str; 9] =
    ["all", "host", "url", "prefix", "tag", "selectors", "soft", "except_immutable", "site"];

/// `POST /v1/purges`: one selector, `{"tag":"a"}`, or several, `{"selectors":[...]}`; and `soft`.
///
/// It serializes in the second form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PurgeSpec {
    /// The responses to purge; at least one selector.
    pub selectors: Vec<Selector>,
    /// Only marks the responses as stale, so that they are revalidated.
    pub soft: bool,
    /// Keeps the responses with `Cache-Control: immutable`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub except_immutable: bool,
    /// The name of the site that it is limited to. A client can set it only for tags.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
}

impl PurgeSpec {
    /// A purge that is not limited to one site.
    pub const fn new(selectors: Vec<Selector>, soft: bool) -> Self {
        Self { selectors, soft, except_immutable: false, site: None }
    }

    /// Checks the limits of a purge request.
    ///
    /// # Errors
    /// The rule that it breaks.
    pub fn check(&self) -> Result<(), String> {
        check_batch(&self.selectors)?;
        let is_narrow =
            |selector: &&Selector| matches!(selector, Selector::Url(_) | Selector::Tag(_));
        if self.except_immutable
            && let Some(narrow) = self.selectors.iter().find(is_narrow)
        {
            let kind = narrow.kind();
            return Err(format!(
                "only a purge by all, host or prefix can keep immutable responses, not one by {kind}"
            ));
        }
        let Some(site) = &self.site else { return Ok(()) };
        site.parse::<SiteName>()
            .map_err(|rule| format!("site is the name of a site, which {rule}"))?;
        match self.selectors.iter().find(|selector| !matches!(selector, Selector::Tag(_))) {
            Some(other) => Err(format!("site limits only tags, not {}", other.kind())),
            None => Ok(()),
        }
    }
}

impl<'de> Deserialize<'de> for PurgeSpec {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_map(PurgeVisitor)
    }
}

/// Describes both forms: with one selector, or with several.
impl JsonSchema for PurgeSpec {
    fn schema_name() -> Cow<'static, str> {
        "PurgeOrder".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let selectors = generator.subschema_for::<Vec<Selector>>();
        json_schema!({
            "description": "One selector, or several in `selectors`; and `soft`",
            "type": "object",
            "properties": {
                "all": {"const": true},
                "host": {"type": "string"},
                "url": {"type": "string"},
                "prefix": {"type": "string"},
                "tag": {"type": "string"},
                "selectors": selectors,
                "site": {"description": "Limits tags to the site with this name", "type": "string"},
                "soft": {"description": "Only mark the responses as stale", "type": "boolean"},
                "except_immutable": {
                    "description": "Keep the files with `Cache-Control: immutable`; only with `all`, `host` and `prefix`",
                    "type": "boolean",
                },
            },
            "additionalProperties": false,
        })
    }
}

struct PurgeVisitor;

impl<'de> Visitor<'de> for PurgeVisitor {
    type Value = PurgeSpec;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "an object with one of {}, or selectors", KINDS.join(", "))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<PurgeSpec, A::Error> {
        let mut purge = PurgeSpec::new(Vec::new(), false);
        let mut first: Option<String> = None;
        while let Some(name) = map.next_key::<String>()? {
            if name == "soft" {
                purge.soft = map.next_value()?;
                continue;
            } else if name == "except_immutable" {
                purge.except_immutable = map.next_value()?;
                continue;
            } else if name == "site" {
                purge.site = map.next_value()?;
                continue;
            }
            if let Some(first) = &first {
                let rule = format!("has {first} and {name}: several selectors go into selectors");
                return Err(de::Error::custom(rule));
            }
            if name == "selectors" {
                purge.selectors = map.next_value()?;
            } else {
                let selector = read_selector(&name, &mut map)?
                    .ok_or_else(|| de::Error::unknown_field(&name, &FIELDS))?;
                purge.selectors.push(selector);
            }
            first = Some(name);
        }
        purge.check().map_err(de::Error::custom)?;
        Ok(purge)
    }
}

/// The response to a purge request: 202, the purge is durable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PurgeReceipt {
    /// The id of the purge.
    pub id: String,
    /// Its position in the history.
    pub position: Position,
    /// An earlier request with this `Idempotency-Key` created the purge.
    pub replayed: bool,
    /// How many edges have applied it.
    pub edges: Delivery,
}

/// Which edges have applied a purge.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Delivery {
    /// Registered edges.
    pub total: usize,
    /// Those that have applied it.
    pub acked: usize,
    /// Edges that have not applied it.
    pub pending: Vec<NodeName>,
    /// Edges that have not applied it, but whose lease has ended: they no longer serve purged
    /// content.
    #[serde(default)]
    pub lapsed: Vec<NodeName>,
    /// More edges may be registered at replicas that this one cannot reach. Not checked with
    /// `ack=none`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub partial: bool,
}

impl Delivery {
    /// Whether there are edges, and none of them still serves the purged content.
    pub fn is_effective(&self) -> bool {
        self.total > 0 && self.pending.is_empty() && !self.partial
    }
}

/// `GET /v1/purges/{id}`: one purge, and its state at each edge.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PurgeView {
    /// The purge.
    #[serde(flatten)]
    pub purge: PurgeEntry,
    /// How many edges have applied it.
    pub edges: Delivery,
    /// Each registered edge.
    pub delivery: Vec<EdgeDelivery>,
    /// Edges whose registration was refused in the last seconds, by the names that they claim. They get no purges.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refused: Vec<NodeName>,
}

/// One purge at one edge.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EdgeDelivery {
    /// The edge.
    pub edge: NodeName,
    /// Whether it has applied it.
    pub state: DeliveryState,
    /// From acceptance to the edge's acknowledgement, if this replica saw both.
    pub latency_ms: Option<f64>,
}

/// Whether an edge has applied a purge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DeliveryState {
    /// Applied.
    Acked,
    /// Not applied, although the edge sends heartbeats.
    Pending,
    /// Not applied, and the edge sends no heartbeats.
    Unreachable,
    /// Not applied, but the lease of the edge has ended.
    Lapsed,
}

/// The selectors of a purge as JSON, for a log.
pub fn format_selectors(selectors: &[Selector]) -> String {
    serde_json::to_string(selectors).unwrap_or_default()
}

/// One purge of the history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PurgeEntry {
    /// The id of the purge.
    pub id: String,
    /// Its position in the history.
    pub position: Position,
    /// What it removed.
    pub selectors: Vec<Selector>,
    /// Whether it only marked responses as stale.
    pub soft: bool,
    /// Whether it kept immutable responses.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub except_immutable: bool,
    /// The name of the site that it is limited to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    /// When it was accepted: RFC 3339, UTC. For display.
    pub at: String,
    /// Name of the token.
    pub by: String,
}

/// `GET /v1/purges`: a page of the history. With `after=POSITION` the oldest first; with `before=POSITION` or
/// `most=N` the newest first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PurgeHistory {
    /// At most 1,000 of them.
    pub purges: Vec<ListedPurge>,
    /// Start of the next page; `null` on the last page.
    pub next: Option<Position>,
}

/// A purge in a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ListedPurge {
    /// The purge.
    #[serde(flatten)]
    pub purge: PurgeEntry,
    /// How many edges have applied it; only in lists that begin with the newest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub edges: Option<DeliveryCount>,
}

/// How many edges have applied a purge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeliveryCount {
    /// Registered edges.
    pub total: usize,
    /// Those that have applied it.
    pub acked: usize,
}

#[cfg(test)]
mod tests {
    use super::PurgeSpec;

    #[test]
    fn accepts_one_selector_or_a_list() {
        let rows = [
            (r#"{"tag":"a"}"#, r#"{"selectors":[{"tag":"a"}],"soft":false}"#),
            (
                r#"{"all":true,"except_immutable":true}"#,
                r#"{"selectors":[{"all":true}],"soft":false,"except_immutable":true}"#,
            ),
            (r#"{"soft":true,"all":true}"#, r#"{"selectors":[{"all":true}],"soft":true}"#),
            (
                r#"{"selectors":[{"url":"/a"},{"tag":"b"}]}"#,
                r#"{"selectors":[{"url":"/a"},{"tag":"b"}],"soft":false}"#,
            ),
        ];
        for (text, want) in rows {
            let order: PurgeSpec = serde_json::from_str(text).unwrap();
            assert_eq!(serde_json::to_string(&order).unwrap(), want);
            assert_eq!(serde_json::from_str::<PurgeSpec>(want).unwrap(), order);
        }
    }

    #[test]
    fn explains_invalid_purges() {
        let many = format!(r#"{{"selectors":[{}]}}"#, vec![r#"{"tag":"a"}"#; 1_001].join(","));
        let rows = [
            ("{}", "a selector is required"),
            (r#"{"soft":true}"#, "a selector is required"),
            (r#"{"selectors":[]}"#, "a selector is required"),
            (r#"{"tag":"a","sfot":true}"#, "has tag and sfot"),
            (r#"{"sfot":true,"tag":"a"}"#, "unknown field `sfot`"),
            (r#"{"tag":"a","selectors":[]}"#, "has tag and selectors"),
            (r#"{"tag":"a","soft":1}"#, "expected a boolean"),
            (r#"{"selectors":[{"tag":"a","soft":true}]}"#, "unknown field `soft`"),
            (r#"{"url":"/a","except_immutable":true}"#, "not one by url"),
            (&many, "at most 1000"),
            ("7", "an object with one of"),
        ];
        for (text, want) in rows {
            let error = serde_json::from_str::<PurgeSpec>(text).unwrap_err().to_string();
            assert!(error.contains(want), "{text}: {error}");
        }
    }
}
