//! Loads the function of a site as an edge would. An edge starts without it, and then answers 500.

use std::path::Path;

use meridian_config::edge::Site;
use meridian_config::edge::functions::Functions;
use meridian_config::violation::{KeyPath, Violation};
use meridian_edge_function::limits::Limits;
use meridian_support::error::{CommandError, error_chain};
use meridian_support::function_module::Module;
use meridian_support::runtime::runtime;

/// A violation if the `site` at `at` has a function file that does not load within `config`.
pub(super) fn check_function(
    site: &Site,
    config: &Functions,
    at: &KeyPath<'_>,
) -> Option<Violation> {
    let error = load_module(site.function.as_ref()?.file.as_ref()?, config).err()?;
    Some(at.key("function").key("file").error(error_chain(&error)))
}

fn load_module(file: &Path, config: &Functions) -> Result<(), CommandError> {
    let module = Module::read(file)?;
    let limits = Limits {
        load_cpu: config.start.get(),
        memory: config.memory.to_usize(),
        ..Limits::default()
    };
    runtime(1)?.block_on(module.check_within(limits))
}
