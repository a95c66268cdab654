//! `meridian api`: prints the API of nodes as an OpenAPI document.

use meridian_support::error::CommandError;
use meridian_support::output::write_text;

use crate::cli::{ApiArgs, ApiRole};

/// Prints the document of this version; needs no running node.
pub(crate) fn print_openapi(args: &ApiArgs) -> Result<(), CommandError> {
    let document = match args.role {
        ApiRole::Control => meridian_control::openapi(),
        ApiRole::Edge => meridian_edge::openapi(),
        ApiRole::Console => meridian_console::openapi(),
    };
    write_text(&format!("{document:#}"))
}
