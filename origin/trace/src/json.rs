//! Logs with a JSON object on each line: nginx with a `log_format` of that kind, Caddy, Traefik,
//! Cloudflare's Logpush.

use serde_json::{Map, Value};

use crate::fields::{Column, Fields, log_column, trace_column};
use crate::log_entry::ParsedLine;

/// Max nesting depth. Deeper objects are ignored.
const MAX_DEPTH: usize = 3;

/// Parses a line. Also accepts an array with one object per line.
pub(crate) fn parse_line(line: &str) -> ParsedLine {
    let line = line.trim().trim_start_matches(['[', ',']).trim_end_matches([',', ']']).trim();
    if line.is_empty() {
        return ParsedLine::Empty;
    }
    // Without `escape=json`, nginx writes \x22 for a quote.
    let parsed = serde_json::from_str(line).or_else(|error| {
        serde_json::from_str(&line.replace("\\x", "\\u00")).map_err(|_again| error)
    });
    let object: Map<String, Value> = match parsed {
        Ok(object) => object,
        Err(error) => {
            let rule = "each line must be one JSON object, as `jq -c .` writes it (for an array: \
                        `jq -c '.[]'`)";
            return ParsedLine::Invalid(format!("{rule}: {error}"));
        }
    };
    let mut fields = Fields::default();
    if object.contains_key("key") {
        collect_fields(&object, trace_column, 0, &mut fields);
        return fields.parse_trace_row();
    }
    collect_fields(&object, log_column, 0, &mut fields);
    fields.parse_log_entry()
}

/// Adds the values of `object` and of nested objects: Caddy has the path in `request`.
fn collect_fields<'a>(
    object: &'a Map<String, Value>,
    lookup: fn(&str) -> Option<Column>,
    depth: usize,
    fields: &mut Fields<'a>,
) {
    for (name, value) in object {
        match value {
            Value::Object(inner) if depth < MAX_DEPTH && !name.contains("headers") => {
                collect_fields(inner, lookup, depth + 1, fields);
            }
            Value::String(text) => {
                if let Some(name) = lookup(name) {
                    fields.add(name, text);
                }
            }
            Value::Number(number) => {
                if let Some(name) = lookup(name) {
                    fields.add(name, number.to_string());
                }
            }
            Value::Object(_) | Value::Array(_) | Value::Bool(_) | Value::Null => {}
        }
    }
}
