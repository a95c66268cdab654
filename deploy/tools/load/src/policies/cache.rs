//! The trait of simulated caches.

/// A cache that a policy manages.
pub(crate) trait Cache {
    /// Requests an object, and returns whether it was a hit. The policy then admits and evicts.
    fn access(&mut self, object: u32) -> bool;

    /// Like `access`, for an object that another edge owns: it is never written to disk.
    fn access_copy(&mut self, object: u32) -> bool {
        self.access(object)
    }

    /// Whether the object is cached now.
    fn contains(&self, object: u32) -> bool;
}
