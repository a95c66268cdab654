//! Generates `reference/api.md` from the OpenAPI documents.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::commands::manual::generated::markdown::{
    escape_text, format_names, format_sentence, format_table,
};
use crate::commands::manual::page::make_anchor;

const INTRODUCTION: &str = "\
# API reference

This page is generated from the OpenAPI documents that `meridian api control`, `meridian api edge` and
`meridian api console` print. Running nodes serve them at `GET /v1/openapi.json`.

- [Control plane API](#control-plane-api)
- [Edge admin API](#edge-admin-api)
- [Console API](#console-api)
- [Schemas](#schemas) of request and response bodies

## Authorization

Send credentials as `Authorization: Bearer SECRET`. Each endpoint names the kind that it requires.
[Security](../project/security.md) explains when reads need a token too.

";

/// The text of each schema, by its heading.
type Schemas = BTreeMap<String, String>;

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
    let mut schemas = Schemas::new();
    let problem = &components["responses"]["Problem"];
    let errors = Api { headings: BTreeMap::new() }.format_body(problem);
    text += &format!("## Error responses\n\nEvery endpoint reports errors as {errors}.\n\n");
    for (title, document) in &documents {
        let api = Api::add_schemas(title, document, &mut schemas);
        text += &format!("## {title}\n\n");
        for (path, operations) in list_entries(&document["paths"]) {
            for (method, operation) in list_entries(operations) {
                text += &format!("### `{} {path}`\n\n", method.to_uppercase());
                text += &api.describe_operation(operation);
            }
        }
    }
    text += "## Schemas\n\n";
    text.extend(schemas.iter().map(|(heading, body)| format!("### {heading}\n\n{body}")));
    text
}

/// One OpenAPI document.
struct Api {
    /// The headings of its schemas whose name another document uses for a different schema.
    headings: BTreeMap<String, String>,
}

impl Api {
    /// Adds the schemas of a document, except those that an earlier one has too.
    fn add_schemas(title: &str, document: &Value, schemas: &mut Schemas) -> Self {
        let mut api = Self { headings: BTreeMap::new() };
        let own = || list_entries(&document["components"]["schemas"]);
        // A schema that refers to a renamed one differs too, so repeat until nothing changes.
        while let Some((name, _)) = own().find(|(name, schema)| {
            !api.headings.contains_key(*name)
                && schemas.get(*name).is_some_and(|known| *known != api.describe_schema(schema))
        }) {
            api.headings.insert(name.clone(), format!("{name} ({title})"));
        }
        for (name, schema) in own() {
            let heading = api.headings.get(name).unwrap_or(name);
            schemas.insert(heading.clone(), api.describe_schema(schema));
        }
        api
    }

    fn describe_operation(&self, operation: &Value) -> String {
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
            text += &format!("- Request body: {}\n", self.format_body(body));
        }
        for (status, response) in list_entries(&operation["responses"]) {
            if status != "default" {
                text += &format!("- Response {status}: {}\n", self.format_body(response));
            }
        }
        text + "\n"
    }

    fn format_body(&self, body: &Value) -> String {
        let forms = list_entries(&body["content"]).map(|(media_type, content)| {
            let schema = self.format_type(&content["schema"]);
            match media_type.as_str() {
                "application/json" => schema,
                _ if media_type.ends_with("+json") => format!("`{media_type}` with a {schema}"),
                _ => format!("`{media_type}`"),
            }
        });
        let forms = forms.collect::<Vec<_>>().join(" or ");
        if forms.is_empty() { "no body".to_owned() } else { forms }
    }

    fn describe_schema(&self, schema: &Value) -> String {
        let mut text = format!("{}\n\n", describe(schema)).trim_start().to_owned();
        text += &self.list_fields(schema);
        let variants: Vec<&Value> = list_variants(schema).collect();
        if variants.is_empty() && schema.get("properties").is_none() {
            text += &format!("Type: {}.\n\n", self.format_type(schema));
        } else if variants.iter().all(|variant| variant.get("properties").is_none()) {
            let rows = variants.iter().map(|one| [self.format_type(one), describe(one)]);
            text += &format_table(["Value", "Description"], &rows.collect::<Vec<_>>());
        } else {
            for (index, variant) in variants.iter().enumerate() {
                text += &format!("Variant {}: {}", index + 1, self.describe_variant(variant));
            }
        }
        text
    }

    fn describe_variant(&self, variant: &Value) -> String {
        let line = format!("{}. {}", self.format_type(variant), describe(variant));
        format!("{}\n\n{}", line.trim_end(), self.list_fields(variant))
    }

    fn list_fields(&self, schema: &Value) -> String {
        let rows = list_entries(&schema["properties"]).map(|(name, field)| {
            let is_required = list_items(&schema["required"]).any(|one| one == name.as_str());
            let optional = if is_required { "" } else { ", optional" };
            let default = field.get("default").filter(|value| !value.is_null());
            let default = default.map(|value| format!(" Default: `{value}`.")).unwrap_or_default();
            let kind = format!("{}{optional}", self.format_type(field));
            [format!("`{name}`"), kind, format!("{}{default}", describe(field))]
        });
        format_table(["Field", "Type", "Description"], &rows.collect::<Vec<_>>())
    }

    fn format_type(&self, schema: &Value) -> String {
        if let Some(reference) = schema["$ref"].as_str() {
            let name = reference.rsplit('/').next().unwrap();
            let heading = self.headings.get(name).map_or(name, String::as_str);
            return format!("[{name}](#{})", make_anchor(heading));
        }
        let constants = schema.get("const").into_iter().chain(list_items(&schema["enum"]));
        let mut choices: Vec<String> = constants.map(|value| format!("`{value}`")).collect();
        if choices.is_empty() {
            let kinds = list_items(&schema["type"]).chain([&schema["type"]]);
            choices
                .extend(kinds.filter_map(Value::as_str).map(|one| self.format_kind(one, schema)));
        }
        if choices.is_empty() {
            choices.extend(list_variants(schema).map(|variant| self.format_type(variant)));
        }
        if choices.is_empty() { "any JSON value".to_owned() } else { choices.join(" or ") }
    }

    fn format_kind(&self, kind: &str, schema: &Value) -> String {
        let tuple: Vec<String> =
            list_items(&schema["prefixItems"]).map(|item| self.format_type(item)).collect();
        let values = &schema["additionalProperties"];
        match kind {
            "array" if !tuple.is_empty() => format!("array ({})", tuple.join(", ")),
            "array" => format!("array of {}", self.format_type(&schema["items"])),
            "object" if values.is_object() => format!("map of {}", self.format_type(values)),
            _ => escape_text(kind),
        }
    }
}

fn describe(item: &Value) -> String {
    format_sentence(item["description"].as_str().unwrap_or_default())
}

fn list_variants(schema: &Value) -> impl Iterator<Item = &Value> {
    list_items(&schema["oneOf"]).chain(list_items(&schema["anyOf"]))
}

fn list_items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn list_entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}
