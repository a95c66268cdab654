//! Finds the program under test.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::{env, fs};

/// The `meridian` program with the same profile as this test, or `MERIDIAN_TEST_BINARY`.
///
/// `cargo test` builds it because of `deploy/tests/program.rs`. A selection without that test, such
/// as `--test http`, does not, so a missing or outdated program fails the test.
pub fn meridian_binary() -> PathBuf {
    static PROGRAM: LazyLock<Result<PathBuf, String>> = LazyLock::new(find_program);
    PROGRAM
        .clone()
        .unwrap_or_else(|cause| panic!("{cause}: run `cargo build` with the profile of the tests"))
}

fn find_program() -> Result<PathBuf, String> {
    if let Some(program) = env::var_os("MERIDIAN_TEST_BINARY") {
        return Ok(program.into());
    }
    let test = env::current_exe().unwrap();
    // The test is target/PROFILE/build/PACKAGE/HASH/out/TEST.
    let program = test.ancestors().nth(5).unwrap().join("meridian");
    if !program.is_file() {
        return Err(format!("{} is missing", program.display()));
    }
    // `tests/run` has just built it, and an edit during that run must not fail the rest.
    if env::var_os("MERIDIAN_BUILT").is_none()
        && let Some(source) = find_newer_source(&program)
    {
        return Err(format!("{} is older than {source}", program.display()));
    }
    Ok(program)
}

/// Uses the Makefile rule that `cargo build` and `cargo run` write next to the program.
fn find_newer_source(program: &Path) -> Option<String> {
    let built = fs::metadata(program).ok()?.modified().ok()?;
    let rule = fs::read_to_string(program.with_extension("d")).ok()?.replace("\\ ", "\0");
    let mut sources = rule.split_whitespace().skip(1).map(|path| path.replace('\0', " "));
    sources.find(|path| {
        fs::metadata(path).and_then(|file| file.modified()).is_ok_and(|time| time > built)
    })
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::time::{Duration, UNIX_EPOCH};

    use super::find_newer_source;

    #[test]
    fn finds_a_source_that_changed_after_the_build() {
        let folder = tempfile::tempdir().unwrap();
        let create = |name: &str, seconds| {
            let path = folder.path().join(name);
            File::create(&path)
                .unwrap()
                .set_modified(UNIX_EPOCH + Duration::from_secs(seconds))
                .unwrap();
            path
        };
        let program = create("meridian", 20);
        let source = create("my code.rs", 10).display().to_string();
        let rule = format!("meridian: deleted.rs {}\n", source.replace(' ', "\\ "));
        fs::write(program.with_extension("d"), rule).unwrap();
        assert_eq!(find_newer_source(&program), None);
        create("my code.rs", 30);
        assert_eq!(find_newer_source(&program), Some(source));
    }
}
