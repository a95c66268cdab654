//! The function state of an edge: a runtime for each core, and the code.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use meridian_config::edge::functions::Functions as Config;
use meridian_edge_function::limits::Limits;
use meridian_edge_function::pool::{FunctionPool, Options, Workers};

use crate::function_runtime::code_store::CodeStore;
use crate::function_runtime::runtime::{MAX_FETCHES, Runtime};

pub struct EdgeFunctions {
    /// One per core: workers belong to the thread that uses them.
    runtimes: Box<[Arc<dyn Runtime>]>,
    /// The runtime that test-loads code before it is used.
    pub loader: Arc<dyn Runtime>,
    pub code_store: Arc<CodeStore>,
    pub workers: Workers,
    /// Max bytes buffered for a body (`functions.body`).
    pub(crate) max_body: usize,
    /// `functions.cache_share`.
    pub(crate) cache_share: f64,
}

/// What the default limits allow for a request in the memory of its instance.
const MEMORY_PER_CALL: usize = 128 << 10;
/// Time without a request after which the process of a function is stopped.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

fn to_usize(number: NonZeroU32) -> usize {
    usize::try_from(number.get()).unwrap_or(usize::MAX)
}

fn build_limits(config: &Config) -> Limits {
    let fitting = config.memory.to_usize() / MEMORY_PER_CALL;
    Limits {
        turn: config.turn.get(),
        cpu: config.cpu.get(),
        load_cpu: config.start.get(),
        timeout: config.time.get(),
        memory: config.memory.to_usize(),
        cpu_share: config.share.get(),
        max_body: config.body.to_usize(),
        max_fetches: usize::try_from(MAX_FETCHES).unwrap_or(usize::MAX),
        max_log_lines: to_usize(config.log_lines),
        max_waiting: config.max_waiting.map_or(fitting.max(256), to_usize),
        max_streams: config.max_streams.map_or(fitting.max(1_024), to_usize),
        stream_idle: config.stream_timeout.get(),
        max_running: usize::from(config.max_running.get()),
        idle_timeout: IDLE_TIMEOUT,
    }
}

impl EdgeFunctions {
    /// No process is started before a function is used.
    pub fn new(cores: usize, config: &Config, code_store: &Arc<CodeStore>) -> Self {
        let options = Options::new(build_limits(config)).require_sandbox(!config.allow_unsandboxed);
        let new_runtime = |_| Arc::new(FunctionPool::new(options.clone())) as Arc<dyn Runtime>;
        let code_store = Arc::clone(code_store);
        let workers = options.workers.clone();
        let runtimes = (0..cores).map(new_runtime).collect();
        let max_body = config.body.to_usize();
        let cache_share = config.cache_share.get();
        Self { runtimes, loader: new_runtime(cores), code_store, workers, max_body, cache_share }
    }

    /// The runtime of `core`.
    pub(crate) fn runtime_for(&self, core: usize) -> &dyn Runtime {
        &**self.runtimes.get(core).unwrap_or(&self.loader)
    }
}
