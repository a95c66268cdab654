//! The settings that a reload replaces while the origin runs: content, headers and tokens.

use std::sync::Arc;

use meridian_config::origin;
use meridian_control_node::tokens::Tokens;
use parking_lot::RwLock;

use crate::caching::{self, CacheHeaders};
use crate::content::Content;
use crate::directory::Directory;
use crate::error::RunError;
use crate::metrics::Metrics;
use crate::request_limits::to_usize;
use crate::sample::Sample;
use crate::trace::{self, Trace};

#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) content: Arc<Content>,
    pub(crate) caching: CacheHeaders,
    pub(crate) tokens: Tokens,
    /// Whether each request is logged.
    pub(crate) access_log: bool,
    /// The configuration that `content` was loaded from.
    source: origin::Content,
}

impl Settings {
    /// Whether the content is the sample site.
    pub(crate) fn is_sample(&self) -> bool {
        self.source.sample
    }

    /// Loads the files that `config` names. Reuses the content of `previous` if its configuration
    /// is unchanged. Blocks.
    ///
    /// # Errors
    /// If one of the files is unusable.
    pub(crate) fn load(
        config: &origin::Origin,
        metrics: &Arc<Metrics>,
        previous: Option<&Self>,
    ) -> Result<Self, RunError> {
        let unchanged = previous.filter(|previous| previous.source == config.content);
        let content = match unchanged {
            Some(unchanged) => Arc::clone(&unchanged.content),
            None => Arc::new(load_content(config, metrics)?),
        };
        let default = match &*content {
            Content::Trace(_) => trace::CACHE_CONTROL,
            Content::Directory(_) | Content::Sample(_) => caching::DEFAULT_CACHE_CONTROL,
        };
        Ok(Self {
            content,
            caching: CacheHeaders::new(&config.rule, default)?,
            tokens: Tokens::read(&config.token)?,
            access_log: config.log.access,
            source: config.content.clone(),
        })
    }
}

fn load_content(config: &origin::Origin, metrics: &Arc<Metrics>) -> Result<Content, RunError> {
    let origin::Content { folder: dir, trace, sample, default_size } = &config.content;
    match (dir, trace, sample) {
        (Some(path), None, false) => {
            let max = to_usize(config.limits.max_hashed_files.get());
            Directory::open(path, max, Arc::clone(metrics)).map(Content::Directory)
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

/// The current settings. A request keeps the settings that it started with.
#[derive(Debug)]
pub(crate) struct SharedSettings(RwLock<Arc<Settings>>);

impl SharedSettings {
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
