//! Finds the program under test.

use std::path::PathBuf;

/// The `meridian_binary` program with the same profile as this test.
///
/// Cargo does not build binaries of other packages for a test: run `cargo build` with the same
/// `--profile` first; `tests/run` does it. `MERIDIAN_TEST_BINARY` names another program, such as a
/// released one.
pub fn meridian_binary() -> PathBuf {
    if let Some(binary) = std::env::var_os("MERIDIAN_TEST_BINARY") {
        return binary.into();
    }
    let test = std::env::current_exe().unwrap();
    let profile = test.ancestors().nth(2).unwrap(); // target/PROFILE/deps/TEST
    let binary = profile.join("meridian");
    assert!(
        binary.is_file(),
        "{} is not there: build it first, with `cargo build -p meridian` and the profile of the \
         tests",
        binary.display()
    );
    binary
}
