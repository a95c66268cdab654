//! Boxed futures.

use std::pin::Pin;

/// A future of any type. Code that polls it is compiled once, and the future itself only where it is boxed.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Like `Box::pin(make())`, which would copy the whole future: kilobytes that it has not used yet.
#[inline]
pub fn pin_in_place<F: Future>(make: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::into_pin(Box::write(Box::new_uninit(), make()))
}
