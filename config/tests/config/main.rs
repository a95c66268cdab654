//! Configuration files: the examples, properties of parsing, and invalid values.

mod examples;
mod laws;
mod violations;
