//! The step runner of `tests/run`: what makes a run red.

use std::process::Command;

/// Runs `steps` as `tests/run` would. Returns whether the run is green, and its output.
fn run_steps(steps: &str, is_ci: bool) -> (bool, String) {
    let target = tempfile::tempdir().unwrap();
    let script =
        format!("exec 2>&1; set -euo pipefail; source scripts/steps.sh; start_report; {steps}");
    let output = Command::new("bash")
        .args(["-c", &script])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .env("CARGO_TARGET_DIR", target.path())
        .env("CI", if is_ci { "true" } else { "" })
        .output()
        .unwrap();
    (output.status.success(), String::from_utf8(output.stdout).unwrap())
}

#[test]
fn failures_and_skips_in_ci_make_the_run_red() {
    let rows = [
        // steps, in CI, green
        ("step one true", true, true),
        ("step one false; step two true", false, false),
        ("both() { false; true; }; step one both", false, false),
        ("step_together 'one: true' 'two: false'", false, false),
        ("later() { step one false; }; start_background later; finish_background", false, false),
        ("step one echo 'skipped: no browser'", false, true),
        ("step one echo 'skipped: no browser'", true, false),
        ("step one echo 'skipped: MERIDIAN_TRACES is not set'", true, true),
    ];
    for (steps, is_ci, want) in rows {
        assert_eq!(run_steps(steps, is_ci).0, want, "{steps}, CI: {is_ci}");
    }
}

#[test]
fn an_interrupted_run_does_not_report_success() {
    let (is_green, output) = run_steps("step one kill $$; step two true", false);
    assert!(!is_green && output.contains("FAILED") && !output.contains("passed"), "{output}");
}

#[test]
fn a_failed_cheap_check_ends_the_run() {
    let rows = [
        // first step, green, the next one runs
        ("step_or_stop one true", true, true),
        ("step_or_stop one false", false, false),
        ("step one false", false, true),
        ("only=two; step_or_stop one false", true, true),
    ];
    for (first, want_green, want_next) in rows {
        let (is_green, output) = run_steps(&format!("{first}; step two echo next"), false);
        assert_eq!((is_green, output.contains("next")), (want_green, want_next), "{first}");
    }
}

#[test]
fn progress_hides_only_passed_tests() {
    let report = "  FAIL [ 0.1s] (1/2) crate bad\n  the cause\n  PASS [ 0.2s] (2/2) crate good";
    let (_, output) = run_steps(&format!("print_progress <<<'{report}'"), false);
    let lines: Vec<_> = output.lines().map(str::trim).take(3).collect();
    assert_eq!(lines, ["FAIL [ 0.1s] (1/2) crate bad", "the cause", "2 of 2 tests done"]);
}

#[test]
fn the_summary_ranks_tests_by_the_cpu_time_of_their_processes() {
    let steps = r#"export MERIDIAN_TEST_TIMES=$reports/test-times NEXTEST_BINARY_ID=crate
        printf '#!/usr/bin/env bash\nfor _ in {1..99999}; do :; done & wait' >"$reports/busy"
        chmod +x "$reports/busy"
        scripts/time-test true --exact idle
        scripts/time-test "$reports/busy" --exact busy
        ! scripts/time-test false --exact failed || exit 9"#;
    let (is_green, output) = run_steps(steps, false);
    let ranking: Vec<_> = output.split_once("== dearest").unwrap().1.lines().skip(1).collect();
    assert!(is_green && ranking[0].ends_with("crate busy"), "{output}");
    assert!(ranking[3].ends_with("all 3 tests"), "{output}");
}

#[test]
fn the_summary_repeats_why_a_step_failed() {
    let (_, output) = run_steps("fail() { echo the cause; false; }; step one fail", false);
    let (_, summary) = output.split_once("== slowest steps").unwrap();
    assert!(summary.contains("the cause"), "{output}");
}

#[test]
fn a_filter_that_matches_no_step_is_an_error() {
    let all = "later() { step third true; }; \
               all() { require build echo built; step first true; step_together 'second: true'; \
               start_background later; finish_background; }";
    for (only, want) in [("fir", true), ("second", true), ("third", true), ("build", false)] {
        let (is_green, output) =
            run_steps(&format!("{all}; only={only}; check_selection all; all"), false);
        assert_eq!((is_green, output.contains("built")), (want, want), "{only}: {output}");
        assert_eq!(output.contains("  first\n  second\n  third\n"), !want, "{only}: {output}");
    }
}
