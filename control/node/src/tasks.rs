//! The background tasks of a node.

use std::ops::{Deref, DerefMut};

use tokio::task::{AbortHandle, JoinSet};
use tokio_util::sync::CancellationToken;

use crate::boxed::BoxFuture;
use crate::error::NodeError;

/// A [`JoinSet`] that boxes its futures, so that tokio's task code is compiled once and not for each of them.
#[derive(Debug)]
pub struct Tasks<T = ()>(JoinSet<T>);

impl<T: Send + 'static> Tasks<T> {
    /// An empty set.
    pub fn new() -> Self {
        Self(JoinSet::new())
    }

    /// Starts `task`. It is aborted when the set is dropped.
    #[track_caller]
    pub fn spawn(&mut self, task: impl Future<Output = T> + Send + 'static) -> AbortHandle {
        self.0.spawn(Box::pin(task) as BoxFuture<'static, T>)
    }
}

impl<T: Send + 'static> Default for Tasks<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> Deref for Tasks<T> {
    type Target = JoinSet<T>;

    fn deref(&self) -> &JoinSet<T> {
        &self.0
    }
}

impl<T> DerefMut for Tasks<T> {
    fn deref_mut(&mut self) -> &mut JoinSet<T> {
        &mut self.0
    }
}

/// Waits for all tasks. The first that ends or panics stops the rest.
pub async fn join_tasks(mut tasks: Tasks, stop: &CancellationToken) -> Result<(), NodeError> {
    let mut outcome = Ok(());
    while let Some(ended) = tasks.join_next().await {
        stop.cancel();
        outcome = outcome.and(ended.map_err(NodeError::TaskFailed));
    }
    outcome
}
