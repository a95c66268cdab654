//! The size of tests that repeat one step many times.

/// Returns `full` if `MERIDIAN_TEST_FULL_SIZE` is set, as in `tests/run --full`.
///
/// `small` must still exceed every limit that the test is about, such as the size of a page.
pub fn choose_size<T>(small: T, full: T) -> T {
    if std::env::var_os("MERIDIAN_TEST_FULL_SIZE").is_some() { full } else { small }
}
