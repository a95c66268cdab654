//! What a changed configuration replaces while the origin runs: content, header fields and tokens.

use std::sync::Arc;

use meridian_config::origin;
use meridian_control_node::tokens::Tokens;
use parking_lot::RwLock;

use crate::bounds::count;
use crate::caching::{self, Caching};
use crate::content::Content;
use crate::error::RunError;
use crate::folder::Folder;
use crate::metrics::Metrics;
use crate::sample::Sample;
use crate::trace::{self, Trace};

/// See the module.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) content: Arc<Content>,
    pub(crate) caching: Caching,
    pub(crate) tokens: Tokens,
    /// Whether each request is logged.
    pub(crate) access_log: bool,
    /// What the content was made from.
    source: origin::Content,
}

impl Settings {
    /// Reads what `config` names. The content goes on if it is that of `before`. Blocks.
    ///
    /// # Errors
    /// If a file in it is unusable.
    pub(crate) fn read(
        config: &origin::Origin,
        metrics: &Arc<Metrics>,
        before: Option<&Self>,
    ) -> Result<Self, RunError> {
        let same = before.filter(|before| before.source == config.content);
        let content = match same {
            Some(same) => Arc::clone(&same.content),
            None => Arc::new(content(config, metrics)?),
        };
        let unless_told = match &*content {
            Content::Trace(_) => trace::CACHE_CONTROL,
            Content::Folder(_) | Content::Sample(_) => caching::UNLESS_TOLD,
        };
        Ok(Self {
            content,
            caching: Caching::new(&config.rule, unless_told)?,
            tokens: Tokens::read(&config.token)?,
            access_log: config.log.access,
            source: config.content.clone(),
        })
    }
}

fn content(config: &origin::Origin, metrics: &Arc<Metrics>) -> Result<Content, RunError> {
    let origin::Content { folder, trace, sample, default_size } = &config.content;
    match (folder, trace, sample) {
        (Some(path), None, false) => {
            let most = count(config.limits.max_hashed_files.get());
            Folder::open(path, most, Arc::clone(metrics)).map(Content::Folder)
        }
        (None, Some(path), false) => {
            let trace = Trace::read(path, *default_size)?;
            tracing::info!(objects = trace.len(), "read the trace");
            Ok(Content::Trace(trace))
        }
        (None, None, true) => Ok(Content::Sample(Sample::new())),
        _ => Err(RunError::Content),
    }
}

/// The settings that count now. A request keeps those that it began with.
#[derive(Debug)]
pub(crate) struct Current(RwLock<Arc<Settings>>);

impl Current {
    pub(crate) fn new(settings: Settings) -> Self {
        Self(RwLock::new(Arc::new(settings)))
    }

    pub(crate) fn get(&self) -> Arc<Settings> {
        Arc::clone(&self.0.read())
    }

    pub(crate) fn replace(&self, settings: Settings) {
        *self.0.write() = Arc::new(settings);
    }
}
