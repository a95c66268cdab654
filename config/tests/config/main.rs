//! Configuration files: the examples, generated files, properties of parsing, and invalid values.

mod buckets;
mod examples;
mod generated;
mod guards;
mod include;
mod laws;
mod renamed;
mod secrets;
mod short_forms;
mod site_files;
mod site_tokens;
mod violations;
mod warnings;
