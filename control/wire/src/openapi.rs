//! Describes an API as an OpenAPI 3.1 document, generated from its endpoints and types.

use std::collections::BTreeMap;

use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

use crate::endpoint::{Access, Content, Endpoint, Location, Parameter};
use crate::problem::{PROBLEM_JSON, Problem};

/// Generates the document of an API.
pub fn build_document<'e>(title: &str, endpoints: impl IntoIterator<Item = &'e Endpoint>) -> Value {
    let mut schemas = Schemas::new();
    let mut paths: BTreeMap<&str, Map<String, Value>> = BTreeMap::new();
    for endpoint in endpoints {
        let operation = schemas.operation(endpoint);
        paths.entry(endpoint.path).or_default().insert(endpoint.method.to_lowercase(), operation);
    }
    let problem = schemas.content(&PROBLEM, Direction::Response);
    json!({
        "openapi": "3.1.0",
        "info": {"title": title, "version": env!("CARGO_PKG_VERSION")},
        "paths": paths,
        "components": {
            "schemas": schemas.take_definitions(),
            "responses": {
                "Problem": {"description": "An error (RFC 9457): decide by `code`", "content": problem},
            },
            "securitySchemes": {
                "token": bearer_scheme("A token from the node's configuration with the named scope"),
                "edge": bearer_scheme("The secret that an edge received at its registration"),
                "replica": bearer_scheme("The secret that all control replicas share"),
                "seal": bearer_scheme("A token that front doors derive from their encryption_key_file"),
                "invitation": bearer_scheme("The token from `meridian invite`"),
                "key": bearer_scheme("The key at the end of the console's link"),
            },
        },
    })
}

const PROBLEM: Content =
    Content { media_type: PROBLEM_JSON, schema: Some(SchemaGenerator::subschema_for::<Problem>) };

fn bearer_scheme(description: &str) -> Value {
    json!({"type": "http", "scheme": "bearer", "description": description})
}

/// The direction of a body. A field that servers always send may be absent in requests.
#[derive(Clone, Copy)]
enum Direction {
    Request,
    Response,
}

/// The schemas of all bodies.
struct Schemas {
    requests: SchemaGenerator,
    responses: SchemaGenerator,
}

impl Schemas {
    fn new() -> Self {
        let settings = SchemaSettings::draft2020_12().with(|settings| {
            settings.definitions_path = "/components/schemas".into();
            settings.meta_schema = None;
        });
        Self {
            requests: settings.clone().for_deserialize().into_generator(),
            responses: settings.for_serialize().into_generator(),
        }
    }

    fn operation(&mut self, endpoint: &Endpoint) -> Value {
        let success = endpoint.response.as_ref();
        let success = success.map(|content| self.content(content, Direction::Response));
        let mut responses: Map<String, Value> = Map::new();
        for status in endpoint.statuses {
            let mut response = json!({"description": describe_status(*status)});
            if let (Some(content), Some(response)) = (&success, response.as_object_mut())
                && *status != 204
            {
                response.insert("content".to_owned(), content.clone());
            }
            responses.insert(status.to_string(), response);
        }
        responses.insert("default".to_owned(), json!({"$ref": "#/components/responses/Problem"}));
        let mut operation = json!({
            "operationId": operation_id(endpoint),
            "summary": endpoint.summary,
            "parameters": parameters(endpoint),
            "responses": responses,
            "security": endpoint.access.iter().map(security).collect::<Vec<_>>(),
        });
        if let (Some(request), Some(operation)) = (&endpoint.request, operation.as_object_mut()) {
            let content = self.content(request, Direction::Request);
            operation
                .insert("requestBody".to_owned(), json!({"required": true, "content": content}));
        }
        operation
    }

    fn content(&mut self, content: &Content, direction: Direction) -> Value {
        let generator = match direction {
            Direction::Request => &mut self.requests,
            Direction::Response => &mut self.responses,
        };
        let schema = content.schema.map(|schema| schema(generator));
        let schema = schema.map_or_else(|| json!({"type": "string"}), |schema| schema.to_value());
        json!({content.media_type: {"schema": schema}})
    }

    /// All named schemas. A type used in both directions has only one.
    fn take_definitions(&mut self) -> Map<String, Value> {
        let mut all = self.responses.take_definitions(true);
        for (name, schema) in self.requests.take_definitions(true) {
            let existing = all.entry(&name).or_insert_with(|| schema.clone());
            debug_assert_eq!(*existing, schema, "{name} differs between requests and responses");
        }
        all
    }
}

/// An id such as `get_v1_edges_id_explain`.
fn operation_id(endpoint: &Endpoint) -> String {
    let words = endpoint.path.split(|c: char| !c.is_ascii_alphanumeric()).filter(|w| !w.is_empty());
    let method = endpoint.method.to_lowercase();
    std::iter::once(method.as_str()).chain(words).collect::<Vec<_>>().join("_")
}

fn parameters(endpoint: &Endpoint) -> Vec<Value> {
    let in_path = endpoint.path.split_once('{').and_then(|(_, rest)| rest.split_once('}'));
    let in_path = in_path.map(|(name, _)| {
        json!({"name": name, "in": "path", "required": true, "schema": {"type": "string"}})
    });
    let others = endpoint.parameters.iter().map(|parameter| {
        let Parameter { name, location, required, description } = parameter;
        let location = match location {
            Location::Query => "query",
            Location::Header => "header",
        };
        json!({
            "name": name,
            "in": location,
            "required": required,
            "description": description,
            "schema": {"type": "string"},
        })
    });
    in_path.into_iter().chain(others).collect()
}

fn security(access: &Access) -> Value {
    match access {
        Access::Token(scope) => json!({"token": [scope.as_str()]}),
        Access::Edge => json!({"edge": []}),
        Access::Replica => json!({"replica": []}),
        Access::EncryptionKey => json!({"seal": []}),
        Access::Invitation => json!({"invitation": []}),
        Access::ConsoleKey => json!({"key": []}),
        Access::Front => json!({}),
    }
}

const fn describe_status(status: u16) -> &'static str {
    match status {
        201 => "Created",
        202 => "Accepted; the work continues",
        204 => "Done; no body",
        _ => "Done",
    }
}
