//! The background tasks of a node.

use std::ops::{Deref, DerefMut};

use tokio::task::{AbortHandle, JoinSet};

use crate::boxed::BoxFuture;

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
