//! Writes the JSON Schemas for editors, in draft 7, which all TOML editors support.

use serde_json::{Value, json};

use crate::generated::keys::{File, Key, Kind, Range, parse_value};
use crate::generated::reference::list_choices;

pub(super) fn write_schema(file: &File) -> String {
    write_document(&file.root, file.title, describe_table(&file.root))
}

/// For a site in a file of its own, which takes its name from the register.
pub(super) fn write_site_schema(site: &Key) -> String {
    let mut schema = describe_table(site);
    schema["required"].as_array_mut().unwrap().retain(|name| name != "name");
    write_document(site, "Site", schema)
}

fn write_document(root: &Key, title: &str, mut schema: Value) -> String {
    schema["$schema"] = json!("http://json-schema.org/draft-07/schema#");
    schema["$comment"] = json!("Generated from the doc comments in config/src.");
    schema["title"] = json!(format!("Meridian {}", title.to_lowercase()));
    schema["description"] = json!(root.doc.paragraphs.join("\n\n"));
    schema.sort_all_objects();
    format!("{schema:#}\n")
}

fn describe_table(table: &Key) -> Value {
    let mut schema = json!({"type": "object", "additionalProperties": false});
    for key in table.keys() {
        schema["properties"][&key.name] = describe_key(key);
        if key.is_required {
            push_value(&mut schema["required"], json!(key.name));
        }
    }
    schema
}

fn push_value(array: &mut Value, element: Value) {
    match array {
        Value::Array(elements) => elements.push(element),
        _ => *array = json!([element]),
    }
}

fn describe_key(key: &Key) -> Value {
    let mut schema = describe_kind(key, &key.kind);
    let mut text = key.doc.paragraphs.clone();
    text.extend(list_choices(key));
    text.extend(key.doc.range.iter().map(|range| format!("Range: {range}.")));
    text.extend(key.doc.default.iter().map(|default| format!("Default: {default}.")));
    schema["description"] = json!(text.join("\n\n"));
    if let Some(default) = key.default.as_ref().filter(|_| key.table().is_none()) {
        schema["default"] = default.clone();
    }
    for (profile, value) in key.list_stated_defaults() {
        match profile {
            Some(profile) => schema["x-profile-defaults"][profile] = parse_value(value),
            None => schema["default"] = parse_value(value),
        }
    }
    if let Some(example) = &key.doc.example {
        schema["examples"] = json!([parse_value(example)]);
    }
    schema
}

fn describe_kind(key: &Key, kind: &Kind) -> Value {
    match kind {
        Kind::Table(_) => describe_table(key),
        Kind::List(element) => {
            json!({"type": "array", "items": describe_kind(key, element)})
        }
        Kind::Map(element) => {
            json!({"type": "object", "additionalProperties": describe_kind(key, element)})
        }
        Kind::Choice(choices) => {
            let names: Vec<_> = choices.iter().map(|choice| &choice.name).collect();
            json!({"type": "string", "enum": names})
        }
        Kind::Scalar(scalar) => match scalar.json_type {
            "array" => {
                json!({"type": "array", "items": {"type": "number"}, "minItems": 2, "maxItems": 2})
            }
            "object" => {
                json!({"type": ["boolean", "object"], "additionalProperties": {"type": "string"}})
            }
            "integer" | "number" => describe_number(scalar.json_type, key.range()),
            name => json!({"type": name}),
        },
    }
}

fn describe_number(json_type: &str, range: Option<&str>) -> Value {
    let mut schema = match range.map(Range::parse) {
        Some(Range::Between(min, max)) => {
            json!({"minimum": parse_value(min), "maximum": parse_value(max)})
        }
        Some(Range::AtMost(max)) => json!({"maximum": parse_value(max)}),
        Some(Range::Above(min, max)) => {
            json!({"exclusiveMinimum": parse_value(min), "maximum": parse_value(max)})
        }
        Some(Range::OneOf(values)) => {
            json!({"enum": values.into_iter().map(parse_value).collect::<Vec<_>>()})
        }
        None => json!({}),
    };
    schema["type"] = json!(json_type);
    schema
}
