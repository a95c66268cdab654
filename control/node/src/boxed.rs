//! Boxed futures.

use std::pin::Pin;

/// A type-erased future. Code that polls it is compiled once, and the future itself only where it
/// is boxed.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Like `Box::pin(make())`, but builds the future in place, to avoid copying kilobytes of unused
/// state.
#[inline]
pub fn pin_in_place<F: Future>(make: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::into_pin(Box::write(Box::new_uninit(), make()))
}
