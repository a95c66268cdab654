//! Budgets for what a build compiles. Counts, unlike times, are the same on every machine.

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::Value;

/// Packages from outside in the program. Raise a budget only for something worth its build time.
const MAX_PROGRAM_PACKAGES: usize = 335;
/// The same for the whole workspace, with tests and all features.
const MAX_WORKSPACE_PACKAGES: usize = 381;
/// Test binaries and examples: each is compiled and linked separately.
const MAX_TEST_BINARIES: usize = 53;

const PROGRAM: &str = "-p meridian -e normal,build";

/// Optional features have packages that the build does not download, so only CI checks them.
fn has_optional_packages() -> bool {
    std::env::var_os("CI").is_some_and(|value| !value.is_empty())
}

fn select_everything() -> &'static str {
    if has_optional_packages() { "--workspace --all-features" } else { "--workspace" }
}

fn run_cargo(arguments: &[&str]) -> String {
    let mut cargo = Command::new(env!("CARGO"));
    let output = cargo
        .args(arguments)
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// The outside packages that `selection` compiles, each as a line in cargo's `format`.
fn list_packages(selection: &str, format: &str) -> BTreeSet<String> {
    let mut arguments = vec!["tree", "--locked", "--color=never", "--prefix=none", "-f", format];
    arguments.extend(selection.split(' '));
    let tree = run_cargo(&arguments);
    let outside = tree.lines().filter(|line| !line.is_empty() && !line.starts_with("meridian"));
    outside.map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

/// The packages that `selection` compiles with other features than a build of everything does.
fn find_recompiled(selection: &str) -> Vec<String> {
    let all = list_packages(select_everything(), "{p} {f}");
    list_packages(selection, "{p} {f}").difference(&all).cloned().collect()
}

#[test]
fn packages_stay_within_budget() {
    let budgets = [(PROGRAM, MAX_PROGRAM_PACKAGES), (select_everything(), MAX_WORKSPACE_PACKAGES)];
    for (selection, max) in budgets {
        let count = list_packages(selection, "{p}").len();
        assert!((max / 2..=max).contains(&count), "{selection}: {count} packages, budget {max}");
    }
}

#[test]
fn test_binaries_stay_within_budget() {
    let metadata = run_cargo(&["metadata", "--no-deps", "--format-version=1"]);
    let metadata: Value = serde_json::from_str(&metadata).unwrap();
    let packages = metadata["packages"].as_array().unwrap().iter();
    let targets = packages.flat_map(|package| package["targets"].as_array().unwrap());
    let targets: Vec<_> = targets.collect();
    let is_linked = |target: &&&Value| target["test"] == true || target["kind"][0] == "example";
    let count = targets.iter().filter(is_linked).count();
    let max = MAX_TEST_BINARIES;
    assert!((max / 2..=max).contains(&count), "{count} test binaries, budget {max}");
    // `tests/run` has no step for them, so they would never run.
    let with_doctests = targets.iter().filter(|target| target["doctest"] == true);
    assert_eq!(with_doctests.map(|target| &target["name"]).collect::<Vec<_>>(), [""; 0]);
    // In CI, clippy sees a library through its unit tests. tests/repo/lint/rustc names the exception.
    let libraries = targets.iter().filter(|target| target["kind"][0] == "lib");
    let untested = libraries.filter(|target| target["test"] == false).map(|target| &target["name"]);
    assert_eq!(untested.collect::<Vec<_>>(), ["meridian_features"]);
}

#[test]
fn plain_cargo_test_selects_every_package() {
    let metadata = run_cargo(&["metadata", "--no-deps", "--format-version=1"]);
    let metadata: Value = serde_json::from_str(&metadata).unwrap();
    assert_eq!(metadata["workspace_default_members"], metadata["workspace_members"]);
}

#[test]
fn all_builds_share_one_set_of_features() {
    let simulation = "-p meridian-tests-simulation --features simulation -e normal,build";
    let mut selections = vec![PROGRAM];
    if has_optional_packages() {
        selections.extend(["--workspace", "--workspace --features meridian/etcd", simulation]);
    }
    for selection in selections {
        let recompiled = find_recompiled(selection);
        assert_eq!(
            recompiled, [""; 0],
            "{selection}: add the missing features to deploy/tools/features"
        );
    }
}

#[test]
fn detects_a_build_with_other_features() {
    assert_ne!(find_recompiled("-p meridian-control-node"), [""; 0]);
}
