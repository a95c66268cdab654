//! A site as a list of samples, and its configuration.

use std::fmt;

use meridian_config::edge::site_json::site_from_json;
use serde_json::{Value, json};

use crate::differential::samples::SAMPLES;

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Site {
    pub(super) name: String,
    /// Samples with their conditions. They apply to the base in this order.
    pub(super) parts: Vec<Value>,
}

impl Site {
    pub(super) fn new(number: usize, is_default: bool) -> Self {
        let parts = Vec::from_iter(is_default.then(|| json!({ "default": true })));
        Self { name: format!("s{number}"), parts }
    }

    pub(super) fn with_part(&self, part: Value) -> Self {
        let mut site = self.clone();
        site.parts.push(part);
        site
    }

    /// The last value that a part has for this JSON pointer.
    pub(super) fn find(&self, pointer: &str) -> Option<&Value> {
        self.parts.iter().rev().find_map(|part| part.pointer(pointer))
    }

    pub(super) fn to_json(&self) -> Value {
        let mut site = SAMPLES.base.clone();
        let mut rules = Vec::new();
        for (index, part) in self.parts.iter().enumerate() {
            merge(&mut site, part);
            let keys = site.as_object_mut().unwrap();
            keys.remove("changes");
            if let Some(mut rule) = keys.remove("rule") {
                // Unnamed rules get other labels in cache keys.
                if self.name.ends_with(['0', '3', '6']) {
                    rule["name"] = json!(format!("part-{index}"));
                }
                rules.push(rule);
            }
            if keys.contains_key("origin") {
                keys.remove("origins");
            }
        }
        site["rule"] = Value::Array(rules);
        let upstream = site["upstream"].take();
        let used = format!("{}{}", site["origins"], site["backup_origins"]);
        let names = ["main", "mirror"].into_iter().filter(|name| used.contains(name));
        site["upstream"] = Value::from_iter(names.map(|name| {
            let mut upstream = upstream.clone();
            upstream["name"] = json!(name);
            upstream
        }));
        serde_json::from_str(&site.to_string().replace("SITE", &self.name)).unwrap()
    }

    pub(super) fn check(&self) -> Result<(), String> {
        site_from_json(&self.name, &self.to_json()).map(drop).map_err(|errors| errors.to_string())
    }

    /// `host`, or the site's first host if a request for `host` would not reach it.
    pub(super) fn select_host(&self, host: &str) -> String {
        let has_one_host = self.find("/hosts").is_some_and(|hosts| hosts.get(1).is_none());
        let is_lost = host.starts_with("www.") && has_one_host;
        if is_lost { format!("{}.test", self.name) } else { host.to_owned() }
    }
}

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.parts.iter().try_for_each(|part| write!(f, "{part} "))
    }
}

fn merge(target: &mut Value, part: &Value) {
    match part.as_object().filter(|_| target.is_object()) {
        Some(keys) => keys.iter().for_each(|(key, value)| merge(&mut target[key], value)),
        None => *target = part.clone(),
    }
}

/// Gives the rule or the function of `sample` a condition as `key`, unless it has its own.
pub(super) fn add_condition(sample: &Value, key: &str, condition: &Value) -> Value {
    let mut part = sample.clone();
    for name in ["rule", "function"] {
        if let Some(table) = part.get_mut(name).filter(|table| table.get("when").is_none()) {
            table[key] = condition.clone();
        }
    }
    part
}
