//! The tokio runtime of a command.

use std::pin::Pin;
use std::time::Duration;

use tokio::runtime::Builder;

use crate::error::CommandError;

/// Wraps the tokio runtime, so that its schedulers are compiled once instead of for each command's
/// future.
#[derive(Debug)]
pub struct Runtime(pub tokio::runtime::Runtime);

/// Builds a runtime with `workers` threads; with 1, a current-thread runtime.
pub fn runtime(workers: usize) -> Result<Runtime, CommandError> {
    let mut builder =
        if workers == 1 { Builder::new_current_thread() } else { Builder::new_multi_thread() };
    let built = builder.worker_threads(workers).enable_all().build();
    built.map(Runtime).map_err(|source| CommandError::System { action: "start a runtime", source })
}

impl Runtime {
    /// Runs `future` to completion.
    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        let mut output = None;
        self.run_future(Box::pin(async { output = Some(future.await) }));
        output.expect("the future has ended")
    }

    fn run_future(&self, future: Pin<Box<dyn Future<Output = ()> + '_>>) {
        self.0.block_on(future);
    }

    /// Waits at most `timeout` for blocking tasks.
    pub fn shutdown_timeout(self, timeout: Duration) {
        self.0.shutdown_timeout(timeout);
    }
}
