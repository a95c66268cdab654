//! Generates `reference/api.md` from the OpenAPI documents.

use serde_json::Value;

use crate::commands::manual::generated::markdown::{format_names, format_sentence, format_table};

const INTRODUCTION: &str = "\
# API reference

This page is generated from the OpenAPI documents that `meridian api control`, `meridian api edge` and
`meridian api console` print. Running nodes serve them at `GET /v1/openapi.json`.

- [Control plane API](#control-plane-api)
- [Edge admin API](#edge-admin-api)
- [Console API](#console-api)

## Schemas

Request and response bodies are named by their schema, such as `Problem`. The document of each API describes
their fields under `components.schemas`. To print one: `meridian api control | jq .components.schemas.Problem`.

## Authorization

Send credentials as `Authorization: Bearer SECRET`. Each endpoint names the kind that it requires.
[Security](../project/security.md) explains when reads need a token too.

";

pub(super) fn generate_page() -> String {
    let documents = [
        ("Control plane API", meridian_control::openapi()),
        ("Edge admin API", meridian_edge::openapi()),
        ("Console API", meridian_console::openapi()),
    ];
    let components = &documents[0].1["components"];
    let schemes = list_entries(&components["securitySchemes"]);
    let schemes: Vec<_> = schemes.map(|(name, one)| [format!("`{name}`"), describe(one)]).collect();
    let mut text = format!("{INTRODUCTION}{}", format_table(["Kind", "Secret"], &schemes));
    let errors = format_body(&components["responses"]["Problem"]);
    text += &format!("## Error responses\n\nEvery endpoint reports errors as {errors}.\n\n");
    for (title, document) in &documents {
        text += &format!("## {title}\n\n");
        for (path, operations) in list_entries(&document["paths"]) {
            for (method, operation) in list_entries(operations) {
                text += &format!("### `{} {path}`\n\n", method.to_uppercase());
                text += &describe_operation(operation);
            }
        }
    }
    text
}

fn describe_operation(operation: &Value) -> String {
    let mut text = format!("{}\n\n", format_sentence(operation["summary"].as_str().unwrap()));
    let security = list_items(&operation["security"]).flat_map(list_entries);
    let security = security.map(|(kind, scopes)| {
        let scopes = format_names(list_items(scopes).filter_map(Value::as_str));
        let link = if scopes.is_empty() { "" } else { " with scope " };
        format!("`{kind}`{link}{scopes}")
    });
    let security = security.collect::<Vec<_>>().join(" or ");
    if !security.is_empty() {
        text += &format!("- Authorization: {security}\n");
    }
    for parameter in list_items(&operation["parameters"]) {
        let place = match parameter["in"].as_str().unwrap() {
            "header" => "Header",
            "path" => "Path parameter",
            _ => "Query parameter",
        };
        let name = parameter["name"].as_str().unwrap();
        let required = if parameter["required"] == true { " (required)" } else { "" };
        let line = format!("- {place} `{name}`{required}: {}", describe(parameter));
        text += &format!("{}\n", line.trim_end_matches([':', ' ']));
    }
    if let Some(body) = operation.get("requestBody") {
        text += &format!("- Request body: {}\n", format_body(body));
    }
    for (status, response) in list_entries(&operation["responses"]) {
        if status != "default" {
            text += &format!("- Response {status}: {}\n", format_body(response));
        }
    }
    text + "\n"
}

fn format_body(body: &Value) -> String {
    let forms = list_entries(&body["content"]).map(|(media_type, content)| {
        let schema = format_type(&content["schema"]);
        match media_type.as_str() {
            "application/json" => schema,
            _ if media_type.ends_with("+json") => format!("`{media_type}` with a {schema}"),
            _ => format!("`{media_type}`"),
        }
    });
    let forms = forms.collect::<Vec<_>>().join(" or ");
    if forms.is_empty() { "no body".to_owned() } else { forms }
}

/// The type of a body. A schema is only named, because `meridian api` prints its fields.
fn format_type(schema: &Value) -> String {
    if let Some(reference) = schema["$ref"].as_str() {
        return format!("`{}`", reference.rsplit('/').next().unwrap());
    }
    let kinds = list_items(&schema["type"]).chain([&schema["type"]]).filter_map(Value::as_str);
    let kinds = kinds.map(|kind| match kind {
        "array" => format!("array of {}", format_type(&schema["items"])),
        _ => kind.to_owned(),
    });
    let variants = list_items(&schema["oneOf"]).chain(list_items(&schema["anyOf"]));
    let choices: Vec<String> = kinds.chain(variants.map(format_type)).collect();
    if choices.is_empty() { "any JSON value".to_owned() } else { choices.join(" or ") }
}

fn describe(item: &Value) -> String {
    format_sentence(item["description"].as_str().unwrap_or_default())
}

fn list_items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn list_entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}
