//! `/v1/config`, `/v1/config/{key}` and `/v1/conflicts`: registers and conflicting values.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::cursor::Position;
use crate::selector::Selector;

/// `PUT /v1/config/{key}` and `POST /v1/conflicts/{key}/resolve`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewValue {
    /// Any JSON value, including `null`.
    #[serde(deserialize_with = "Value::deserialize")]
    pub value: Value,
}

/// `GET /v1/config`: configuration values (registers) in the order of their keys.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Registers {
    /// One page of them.
    pub registers: Vec<Register>,
    /// With `only=keys`, in place of the registers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<Vec<RegisterKey>>,
    /// The key after which the next page starts; `null` on the last page.
    pub next: Option<String>,
}

/// A register without its value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RegisterKey {
    /// The key of the register.
    pub key: String,
    /// Its position in the history.
    pub position: Position,
}

impl Register {
    /// The register without its value.
    pub fn key(&self) -> RegisterKey {
        let (key, position) = match self {
            Self::Single(SingleValue { key, position, .. }) => (key, position),
            Self::Conflict(SiblingValues { key, position, .. }) => (key, position),
        };
        RegisterKey { key: key.clone(), position: position.clone() }
    }
}

/// `GET /v1/config/{key}`: one value, or several conflicting ones.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum Register {
    /// It has one value.
    Single(SingleValue),
    /// Replicas that were separated accepted several values.
    Conflict(SiblingValues),
}

/// A register with one value.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SingleValue {
    /// The key of the register.
    pub key: String,
    /// Its value.
    #[serde(deserialize_with = "Value::deserialize")]
    pub value: Value,
    /// Its position in the history.
    pub position: Position,
}

/// A register with conflicting values.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SiblingValues {
    /// The key of the register.
    pub key: String,
    /// All of its values.
    pub siblings: Vec<Sibling>,
    /// The value that edges use until the conflict is resolved; absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effective: Option<Value>,
    /// Its position in the history.
    pub position: Position,
}

/// One of several values.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Sibling {
    /// Absent if the register was removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<Value>,
    /// Whether the register was removed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
    /// Name of the token.
    pub by: String,
    /// When: RFC 3339, UTC. For display.
    pub at: String,
    /// The replica that accepted it.
    pub replica: String,
}

/// `GET /v1/conflicts`: concurrent changes that a user has to resolve.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Conflicts {
    /// All of them.
    pub conflicts: Vec<Conflict>,
}

/// One conflict.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Conflict {
    /// A register with several values.
    Siblings {
        /// The register.
        #[serde(flatten)]
        register: SiblingValues,
        /// The `If-Match` that replaces all values.
        etag: String,
    },
    /// One `Idempotency-Key` was used for two requests at separated replicas, and both were
    /// executed.
    IdempotencyMismatch {
        /// Part of the key's hash.
        key: String,
        /// The purges.
        purges: Vec<RepeatedPurge>,
        /// When it was noticed: RFC 3339, UTC. For display.
        at: String,
    },
}

/// A purge whose `Idempotency-Key` was also used for another one. If the history no longer has the
/// purge, only `id` is set.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct RepeatedPurge {
    /// Name of the token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// The id of the purge.
    pub id: String,
    /// What it removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selectors: Option<Vec<Selector>>,
    /// Whether it only marked responses as stale.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub soft: Option<bool>,
    /// Whether it kept immutable responses.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub except_immutable: bool,
}

#[cfg(test)]
mod tests {
    use super::{Conflicts, NewValue, Register};

    #[test]
    fn values_may_be_null_but_not_absent() {
        assert!(serde_json::from_str::<NewValue>(r#"{"value":null}"#).is_ok());
        assert!(serde_json::from_str::<NewValue>("{}").is_err());
        assert!(serde_json::from_str::<NewValue>(r#"{"value":1,"vlaue":2}"#).is_err());
    }

    #[test]
    fn registers_have_one_value_or_siblings() {
        let sibling = r#"{"value":1,"by":"ci","at":"T","replica":"control-1"}"#;
        let removed = r#"{"removed":true,"by":"ci","at":"T","replica":"control-2"}"#;
        let rows = [
            (r#"{"key":"a","value":null,"position":"01"}"#.to_owned(), true),
            (format!(r#"{{"key":"a","siblings":[{sibling},{removed}],"position":"01"}}"#), false),
        ];
        for (text, is_single) in rows {
            let register: Register = serde_json::from_str(&text).unwrap();
            assert_eq!(matches!(register, Register::Single(_)), is_single, "{text}");
            assert_eq!(serde_json::to_string(&register).unwrap(), text);
        }
    }

    #[test]
    fn conflicts_have_a_fixed_format() {
        let text = concat!(
            r#"{"conflicts":[{"kind":"siblings","key":"a","siblings":[],"position":"01","etag":"x"},"#,
            r#"{"kind":"idempotency_mismatch","key":"00ff","purges":[{"by":"ci","id":"p","#,
            r#""selectors":[{"all":true}],"soft":false},{"id":"q"}],"at":"T"}]}"#,
        );
        let conflicts: Conflicts = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&conflicts).unwrap(), text);
    }
}
