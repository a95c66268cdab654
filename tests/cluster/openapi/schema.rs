//! Validates JSON against an OpenAPI document, for the subset of JSON Schema that it uses.
//!
//! Stricter than JSON Schema: members that the schema does not name are errors, because they would
//! be missing or misnamed in the document.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

/// An OpenAPI document.
pub(crate) struct Document(pub(crate) Value);

impl Document {
    /// The schema of a successful answer to `method` on `path`; `None` if it is not JSON.
    pub(crate) fn answer(&self, method: &str, path: &str) -> Option<&Value> {
        let operation = self.0["paths"][path].get(method).unwrap_or_else(|| panic!("no {path}"));
        let responses = operation["responses"].as_object().unwrap();
        let success = responses.iter().find(|(status, _)| status.starts_with('2')).unwrap().1;
        success.pointer("/content/application~1json/schema")
    }

    /// The schema of an error.
    pub(crate) fn problem(&self) -> &Value {
        let content = &self.0["components"]["responses"]["Problem"]["content"];
        &content["application/problem+json"]["schema"]
    }

    /// How `value` violates `schema`.
    pub(crate) fn breaches(&self, schema: &Value, value: &Value) -> Vec<String> {
        let mut found = Vec::new();
        self.check(schema, value, "", &mut found);
        found
    }

    /// Checks a value at `at`, including unknown members.
    fn check(&self, schema: &Value, value: &Value, at: &str, found: &mut Vec<String>) {
        self.keywords(schema, value, at, found);
        let mut named = BTreeSet::new();
        let is_open = !self.members(schema, &mut named);
        for (name, _) in value.as_object().into_iter().flatten() {
            if !is_open && !named.contains(name.as_str()) {
                found.push(format!("{at}/{name} is not in the schema"));
            }
        }
    }

    /// Adds the members named by `schema`; `false` if it allows any.
    fn members<'d>(&'d self, schema: &'d Value, named: &mut BTreeSet<&'d str>) -> bool {
        let Some(schema) = schema.as_object() else { return false };
        let parts = ["allOf", "oneOf", "anyOf"].into_iter().filter_map(|one| schema.get(one));
        let parts: Vec<&Value> = parts.flat_map(|all| all.as_array().unwrap()).collect();
        let refers = schema.get("$ref").map(|name| self.resolve(name));
        let own = schema.get("properties").and_then(Value::as_object);
        named.extend(own.into_iter().flat_map(Map::keys).map(String::as_str));
        let is_closed =
            own.is_some() && !matches!(schema.get("additionalProperties"), Some(Value::Object(_)));
        let mut closed = is_closed;
        for part in parts.into_iter().chain(refers) {
            closed |= self.members(part, named);
        }
        closed
    }

    fn resolve(&self, name: &Value) -> &Value {
        let pointer = name.as_str().unwrap().strip_prefix('#').unwrap();
        self.0.pointer(pointer).unwrap_or_else(|| panic!("{name} leads nowhere"))
    }

    fn keywords(&self, schema: &Value, value: &Value, at: &str, found: &mut Vec<String>) {
        let Some(schema) = schema.as_object() else { return };
        for (keyword, rule) in schema {
            match keyword.as_str() {
                "$ref" => self.keywords(self.resolve(rule), value, at, found),
                "allOf" => {
                    rule.as_array()
                        .unwrap()
                        .iter()
                        .for_each(|one| self.keywords(one, value, at, found));
                }
                "oneOf" | "anyOf" => {
                    let fits = |one: &Value| {
                        let mut found = Vec::new();
                        self.keywords(one, value, at, &mut found);
                        found.is_empty()
                    };
                    if !rule.as_array().unwrap().iter().any(fits) {
                        found.push(format!("{at} is none of {keyword}"));
                    }
                }
                "properties" | "required" | "additionalProperties" => {
                    if let Some(members) = value.as_object() {
                        self.object(schema, keyword, members, at, found);
                    }
                }
                "items" | "prefixItems" => {
                    for (index, item) in value.as_array().into_iter().flatten().enumerate() {
                        let rule = if keyword == "items" { Some(rule) } else { rule.get(index) };
                        let at = format!("{at}/{index}");
                        rule.into_iter().for_each(|rule| self.check(rule, item, &at, found));
                    }
                }
                _ => found.extend(plain(keyword, rule, value).map(|why| format!("{at} {why}"))),
            }
        }
    }

    fn object(
        &self,
        schema: &Map<String, Value>,
        keyword: &str,
        members: &Map<String, Value>,
        at: &str,
        found: &mut Vec<String>,
    ) {
        let rule = &schema[keyword];
        match keyword {
            "required" => {
                let names = rule.as_array().unwrap().iter().map(|name| name.as_str().unwrap());
                let missing = names.filter(|name| !members.contains_key(*name));
                found.extend(missing.map(|name| format!("{at}/{name} is missing")));
            }
            "properties" => {
                for (name, member) in members {
                    if let Some(rule) = rule.get(name) {
                        self.check(rule, member, &format!("{at}/{name}"), found);
                    }
                }
            }
            _ => {
                let known = schema.get("properties");
                let others = members.iter().filter(|(name, _)| {
                    known.is_none_or(|known| known.get(name.as_str()).is_none())
                });
                for (name, member) in others {
                    self.check(rule, member, &format!("{at}/{name}"), found);
                }
            }
        }
    }
}

/// Checks a keyword that does not concern nested values.
fn plain(keyword: &str, rule: &Value, value: &Value) -> Option<String> {
    let holds = match keyword {
        "type" => match rule {
            Value::Array(kinds) => kinds.iter().any(|kind| is_of(value, kind)),
            kind => is_of(value, kind),
        },
        "const" => value == rule,
        "enum" => rule.as_array().unwrap().contains(value),
        "minimum" => value.as_f64().is_none_or(|value| value >= rule.as_f64().unwrap()),
        "maximum" => value.as_f64().is_none_or(|value| value <= rule.as_f64().unwrap()),
        "minItems" => value.as_array().is_none_or(|all| all.len() as u64 >= rule.as_u64().unwrap()),
        "maxItems" => value.as_array().is_none_or(|all| all.len() as u64 <= rule.as_u64().unwrap()),
        "uniqueItems" => value.as_array().is_none_or(|all| {
            all.iter()
                .enumerate()
                .all(|(index, item)| all.iter().take(index).all(|earlier| earlier != item))
        }),
        "minProperties" => {
            value.as_object().is_none_or(|all| all.len() as u64 >= rule.as_u64().unwrap())
        }
        "maxProperties" => {
            value.as_object().is_none_or(|all| all.len() as u64 <= rule.as_u64().unwrap())
        }
        "description" | "title" | "format" | "default" | "examples" => true,
        other => panic!("{other}: this keyword is not checked"),
    };
    (!holds).then(|| format!("breaks {keyword}: {rule}"))
}

fn is_of(value: &Value, kind: &Value) -> bool {
    match kind.as_str().unwrap() {
        "null" => value.is_null(),
        "boolean" => value.is_boolean(),
        "integer" => value.is_i64() || value.is_u64(),
        "number" => value.is_number(),
        "string" => value.is_string(),
        "array" => value.is_array(),
        "object" => value.is_object(),
        other => panic!("{other} is no type"),
    }
}
