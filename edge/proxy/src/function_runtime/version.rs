//! One version of a site's function, ready to be called.

use std::sync::Arc;

use meridian_config::site_function::Function;
use meridian_config::units::CodeName;
use meridian_edge_function::call::FunctionCode;
use sha2::{Digest, Sha256};

use crate::function_runtime::activity::{FunctionActivity, VersionCounters};
use crate::function_runtime::code_parts::hash_code;

/// Source code and its content hash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceCode {
    pub name: CodeName,
    pub source: Arc<str>,
}

impl SourceCode {
    pub fn new(source: &str) -> Self {
        Self { name: hash_code(source), source: source.into() }
    }

    /// Builds the code for the runtime. `file` is its name in error messages.
    pub(crate) fn to_function_code(
        &self,
        site: &str,
        file: &str,
        config: Option<&Function>,
    ) -> Arc<FunctionCode> {
        let values = config.into_iter().flat_map(|config| config.env.iter().chain(&config.secrets));
        Arc::new(FunctionCode {
            site: site.to_owned(),
            file: file.to_owned(),
            hash: Sha256::digest(self.source.as_bytes()).into(),
            env: values.map(|(name, value)| (name.clone(), value.clone())).collect(),
            source: Arc::clone(&self.source),
        })
    }
}

pub struct FunctionVersion {
    pub name: CodeName,
    pub(crate) code: Arc<FunctionCode>,
    pub(crate) counters: Arc<VersionCounters>,
    /// Whether the code may use the Cache API. Requests for other code need no purge stamp.
    pub(crate) uses_cache_api: bool,
}

impl FunctionVersion {
    pub(crate) fn new(
        site: &str,
        file: &str,
        source_code: &SourceCode,
        config: &Function,
        activity: &FunctionActivity,
    ) -> Self {
        let code = source_code.to_function_code(site, file, Some(config));
        Self {
            name: source_code.name.clone(),
            code,
            uses_cache_api: source_code.source.contains("caches"),
            counters: activity.counters(&source_code.name),
        }
    }

    /// The version's abbreviated hash, for display.
    pub(crate) fn short_name(&self) -> &str {
        short_name(&self.name)
    }
}

/// The abbreviated hash, for display.
pub fn short_name(name: &CodeName) -> &str {
    name.hash().get(..12).unwrap_or_default()
}
