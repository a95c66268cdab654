//! All that an edge has of functions: what runs them on each core, and their code.

use std::num::NonZeroU32;
use std::sync::Arc;

use meridian_config::edge::functions::Functions as Config;
use meridian_edge_function::limits::Limits;
use meridian_edge_function::pool::{Functions, Options, Workers};

use crate::functions::runtime::{MAX_FETCHES, Runtime};
use crate::functions::shelf::Shelf;

/// The functions of an edge.
pub(crate) struct EdgeFunctions {
    /// One per core: workers belong to the thread that uses them.
    serving: Box<[Arc<dyn Runtime>]>,
    /// Loads code before it is used.
    pub(crate) loading: Arc<dyn Runtime>,
    /// Their code.
    pub(crate) shelf: Arc<Shelf>,
    pub(crate) workers: Workers,
    /// `functions.body`
    pub(crate) max_body: usize,
}

fn count(number: NonZeroU32) -> usize {
    usize::try_from(number.get()).unwrap_or(usize::MAX)
}

fn limits(config: &Config) -> Limits {
    Limits {
        turn: config.turn.get(),
        total: config.cpu.get(),
        start: config.start.get(),
        time: config.time.get(),
        memory: config.memory.to_usize(),
        share: config.share.get(),
        body: config.body.to_usize(),
        fetches: usize::try_from(MAX_FETCHES).unwrap_or(usize::MAX),
        lines: count(config.log_lines),
        waiting: count(config.max_waiting),
        streams: count(config.max_streams),
        stream_idle: config.stream_timeout.get(),
        functions: usize::from(config.max_running.get()),
        idle: config.idle_timeout.get(),
    }
}

impl EdgeFunctions {
    /// No process is started before a function is used.
    pub(crate) fn new(cores: usize, config: &Config, shelf: &Arc<Shelf>) -> Self {
        let options = Options::new(limits(config)).require_sandbox(!config.allow_unsandboxed);
        let one = |_| Arc::new(Functions::new(options.clone())) as Arc<dyn Runtime>;
        let (shelf, workers) = (Arc::clone(shelf), options.workers.clone());
        let (serving, max_body) = ((0..cores).map(one).collect(), config.body.to_usize());
        Self { serving, loading: one(cores), shelf, workers, max_body }
    }

    /// What runs them on a core.
    pub(crate) fn of(&self, core: usize) -> &dyn Runtime {
        &**self.serving.get(core).unwrap_or(&self.loading)
    }
}
