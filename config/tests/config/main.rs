//! Configuration files: the examples, generated files, properties of parsing, and invalid values.

mod buckets;
mod empty_access_rules;
mod examples;
mod generated;
mod include;
mod properties;
mod secrets;
mod short_forms;
mod site_files;
mod site_tokens;
mod stored_sites;
mod violations;
mod warnings;
