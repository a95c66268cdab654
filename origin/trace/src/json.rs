//! Logs with a JSON object on each line: nginx with a `log_format` of that kind, Caddy, Traefik,
//! Cloudflare's Logpush, Fastly.

use serde_json::{Map, Value};

use crate::fields::{Column, ColumnNames, Field, Fields, log_column, trace_column};
use crate::log_entry::ParsedLine;

/// Max nesting depth. Deeper objects are ignored.
const MAX_DEPTH: usize = 3;

/// Removes what another program has put before an object, as syslog, Compose and kubectl do.
pub(crate) fn strip_prefix(line: &str) -> &str {
    // After a quote or a tab, an object is a value in another format.
    let rest = line.find(['{', '"', '\t']).and_then(|start| line.get(start..));
    rest.filter(|rest| rest.starts_with('{')).unwrap_or(line).trim()
}

/// Parses a line. Also accepts an array with one object per line.
pub(crate) fn parse_line(line: &str, names: &mut ColumnNames) -> ParsedLine {
    let line =
        strip_prefix(line).trim_start_matches(['[', ',']).trim_end_matches([',', ']']).trim();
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
    // With `debug`, Caddy's handlers log each request again, as does its error log. Its admin
    // API is no part of the site.
    let logger = object.get("logger").and_then(Value::as_str).unwrap_or_default();
    if logger.starts_with("http.") && !logger.contains("access") || logger == "admin.api" {
        return ParsedLine::NoPath;
    }
    let mut fields = Fields::default();
    if object.contains_key("key") {
        collect_fields(&object, trace_column, 0, names, &mut fields);
        return fields.parse_trace_row();
    }
    collect_fields(&object, log_column, 0, names, &mut fields);
    fields.parse_log_entry()
}

/// Adds the values of `object` and of nested objects: Caddy has the path in `request`.
fn collect_fields<'a>(
    object: &'a Map<String, Value>,
    lookup: fn(&str) -> Option<Column>,
    depth: usize,
    names: &mut ColumnNames,
    fields: &mut Fields<'a>,
) {
    for (name, value) in object {
        if let Value::Object(inner) = value
            && depth < MAX_DEPTH
        {
            if name.to_ascii_lowercase().contains("headers") {
                collect_headers(inner, names, fields);
            } else {
                collect_fields(inner, lookup, depth + 1, names, fields);
            }
            continue;
        }
        let Some(column) = names.record(name, lookup(name)) else { continue };
        match value {
            Value::String(text) => fields.add(column, text),
            Value::Number(number) => fields.add(column, number.to_string()),
            Value::Bool(flag) if column.0 == Field::IsEdge => fields.add(column, flag.to_string()),
            Value::Object(_) | Value::Array(_) | Value::Bool(_) | Value::Null => {}
        }
    }
}

/// Adds the host and the range. Other headers may have the name of any field.
fn collect_headers<'a>(
    headers: &'a Map<String, Value>,
    names: &mut ColumnNames,
    fields: &mut Fields<'a>,
) {
    for (name, value) in headers {
        if !["host", "range", "content-range"].iter().any(|used| name.eq_ignore_ascii_case(used)) {
            names.record("other headers", None);
        } else if let Some(text) = value.get(0).unwrap_or(value).as_str()
            && let Some(column) = names.record(name, log_column(name))
        {
            fields.add(column, text);
        }
    }
}
