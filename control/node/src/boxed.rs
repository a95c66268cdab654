//! Boxes for the futures of requests.

use std::pin::Pin;

/// Like `Box::pin(make())`, which would copy the whole future: kilobytes that it has not used yet.
#[inline]
pub fn pin_in_place<F: Future>(make: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::into_pin(Box::write(Box::new_uninit(), make()))
}
