//! Makes `cargo test` build the program, which it does only for a package with an integration test.
//! The tests of other packages start that program, so without this file they would find an old one.

use std::path::Path;

#[test]
fn is_built_where_the_other_tests_look_for_it() {
    let test = std::env::current_exe().unwrap();
    // The test is target/PROFILE/build/PACKAGE/HASH/out/TEST.
    let program = test.ancestors().nth(5).unwrap().join("meridian");
    let built = Path::new(env!("CARGO_BIN_EXE_meridian"));
    assert_eq!(program.canonicalize().unwrap(), built.canonicalize().unwrap());
}
