//! `meridian config example`: prints the commented files of `config/examples`, which are embedded
//! in the binary.

use meridian_support::error::CommandError;
use meridian_support::output::write_text;

use crate::cli::config::ExampleRole;

pub(super) fn print_example(role: ExampleRole) -> Result<(), CommandError> {
    write_text(example_text(role).trim_end())
}

const fn example_text(role: ExampleRole) -> &'static str {
    match role {
        ExampleRole::Edge => include_str!("../../../../config/examples/edge.toml"),
        ExampleRole::Shield => include_str!("../../../../config/examples/shield.toml"),
        ExampleRole::Origin => include_str!("../../../../config/examples/origin.toml"),
        ExampleRole::Control => include_str!("../../../../config/examples/control.toml"),
        ExampleRole::Front => include_str!("../../../../config/examples/front.toml"),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use clap::ValueEnum;
    use meridian_config::load::parse_any;

    use super::example_text;
    use crate::cli::config::ExampleRole;

    #[test]
    fn each_example_is_a_file_of_its_role() {
        for role in ExampleRole::value_variants() {
            let want = match role {
                ExampleRole::Edge | ExampleRole::Shield => "edge",
                ExampleRole::Origin => "origin",
                ExampleRole::Control => "control",
                ExampleRole::Front => "front",
            };
            let found = parse_any(example_text(*role), Path::new("example.toml")).unwrap();
            assert_eq!(found.role(), want, "{role:?}");
        }
    }
}
