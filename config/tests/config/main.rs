//! Configuration files: the examples, generated files, properties of parsing, and invalid values.

mod examples;
mod generated;
mod laws;
mod renamed;
mod violations;
