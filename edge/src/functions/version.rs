//! One version of a site's function, ready to be called.

use std::sync::Arc;

use meridian_config::site_function::Function;
use meridian_config::units::CodeName;
use meridian_edge_function::call::Code;
use sha2::{Digest, Sha256};

use crate::functions::code_parts::hash_code;
use crate::functions::record::{Counters, Record};

/// Code with its name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Text {
    pub(crate) name: CodeName,
    pub(crate) source: Arc<str>,
}

impl Text {
    pub(crate) fn of(source: &str) -> Self {
        Self { name: hash_code(source), source: source.into() }
    }

    /// For the engine. `file` is its name in messages.
    pub(crate) fn code(&self, site: &str, file: &str, config: Option<&Function>) -> Arc<Code> {
        let values = config.into_iter().flat_map(|config| config.env.iter().chain(&config.secrets));
        Arc::new(Code {
            site: site.to_owned(),
            file: file.to_owned(),
            hash: Sha256::digest(self.source.as_bytes()).into(),
            env: values.map(|(name, value)| (name.clone(), value.clone())).collect(),
            source: Arc::clone(&self.source),
        })
    }
}

/// See the module.
pub(crate) struct Version {
    pub(crate) name: CodeName,
    pub(crate) code: Arc<Code>,
    pub(crate) counters: Arc<Counters>,
    /// Whether it may use the Cache API. Requests for other code need no purge stamp.
    pub(crate) names_caches: bool,
}

impl Version {
    pub(crate) fn new(
        site: &str,
        file: &str,
        text: &Text,
        config: &Function,
        record: &Record,
    ) -> Self {
        let code = text.code(site, file, Some(config));
        Self {
            name: text.name.clone(),
            code,
            names_caches: text.source.contains("caches"),
            counters: record.counters(&text.name),
        }
    }

    /// Enough of its name for people.
    pub(crate) fn short(&self) -> &str {
        short(&self.name)
    }
}

/// Enough of a name for people.
pub(crate) fn short(name: &CodeName) -> &str {
    name.hash().get(..12).unwrap_or_default()
}
