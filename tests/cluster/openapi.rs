//! The OpenAPI documents, and whether nodes answer as they say.

mod document;
mod schema;
