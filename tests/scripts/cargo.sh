# shellcheck shell=bash disable=SC2034,SC2154 # it shares variables with tests/run
# Builds, lints and tests the Rust code for tests/run.

target=${CARGO_TARGET_DIR:-$PWD/target}
cores=$(getconf _NPROCESSORS_ONLN)
workspace=(--workspace --locked)
test_targets=(--tests)

# Prints how many times slower than usual this machine is now, 1 to 10: a fixed loop runs on every core.
measure_time_scale() {
    local seconds scale core usual_ms=700 TIMEFORMAT=%3R # BSD's `date` has only whole seconds
    seconds=$({ time {
        for ((core = 0; core < cores; core++)); do
            (for ((turn = 0; turn < 300000; turn++)); do :; done) &
        done
        wait
    }; } 2>&1)
    scale=$((10#${seconds//[!0-9]/} / usual_ms + 1))
    echo $((scale < 10 ? scale : 10))
}

# A build that later steps need. The time scale is measured after it, when the machine is idle.
require_build() { # NAME COMMAND...
    [[ $is_listing == no ]] || return 0
    require "$@"
    export MERIDIAN_BUILT=yes
    export MERIDIAN_TEST_TIME_SCALE=${MERIDIAN_TEST_TIME_SCALE:-$(measure_time_scale)}
    echo "MERIDIAN_TEST_TIME_SCALE=$MERIDIAN_TEST_TIME_SCALE"
}

require_program() {
    require_build 'build the program' cargo build --locked -p meridian
}

# Everything at once, so that nothing is compiled twice.
require_tests() {
    require_build 'build' cargo build "${workspace[@]}" --bins --tests --examples
}

# Static, like the program in images. At a fixed address, thousands of processes start without relocations.
build_static_program() { # [CARGO_ARGUMENT...]
    cargo rustc --locked -p meridian --bin meridian "$@" -- -C target-feature=+crt-static -C relocation-model=static \
        -C link-arg="$PWD/deploy/package/static-nss.c"
}

lint_rust() {
    RUSTC_WORKSPACE_WRAPPER=$PWD/tests/repo/lint/rustc cargo check "${workspace[@]}" --all-targets --keep-going
}

# Runs the tests, or those whose name contains a FILTER. Most wait for other processes, so more run than there are cores.
run_tests() { # [FILTER | --skip FILTER]...
    local code=0 junit=target/nextest/default/junit.xml
    if ! cargo nextest --version >/dev/null 2>&1; then
        echo 'cargo-nextest is not installed: cargo test runs the same tests, more slowly'
        cargo test "${workspace[@]}" "${test_targets[@]}" --no-fail-fast -- --test-threads $((cores * 3)) \
            ${CI:+--show-output} "$@"
        return
    fi
    rm -f "$junit"
    MERIDIAN_TEST_TIMES=$(cd "$reports" && pwd)/test-times cargo nextest run "${workspace[@]}" "${test_targets[@]}" \
        --config "target.'cfg(all())'.runner=['$PWD/tests/scripts/time-test']" \
        --test-threads $((cores * 7)) --color never -- "$@" 2>&1 | print_progress || code=$?
    [[ ! -f $junit ]] || cat "$junit" >>"$reports/junit.log"
    return "$code"
}

# The unit tests, with those of the generated pages, and the tests of the configuration and the conventions.
run_quick_tests() {
    local test_targets=(--lib --bins --test config --test tidy)
    run_usual_tests
}

# Each broken demo takes a cluster for several seconds, and a test of scale has no small size.
run_usual_tests() {
    run_tests --skip demos::broken_ --skip _at_scale
}

run_full_tests() {
    MERIDIAN_TEST_FULL_SIZE=1 run_tests
}

# What `run_usual_tests` has in addition to `run_quick_tests`.
run_integration_tests() {
    local name test_targets=()
    for name in $(cargo metadata --no-deps --format-version 1 | grep -oE '"kind":\["test"\][^}]*"name":"[^"]+' | sed 's/.*"//'); do
        [[ $name == config || $name == tidy ]] || test_targets+=(--test "$name")
    done
    run_usual_tests
}

# The keys come first, because the program embeds their pages. `--test program` makes Cargo build it.
regenerate_files() {
    MERIDIAN_UPDATE=1 cargo test "${workspace[@]}" --test config generated::
    MERIDIAN_UPDATE=1 cargo test "${workspace[@]}" --bins --test program manual::generated
}

# Prints the package name of a crate of the workspace.
find_package() { # DIRECTORY_OR_NAME
    local directory name
    for directory in $(sed -n '/^members = /s/.*\[//p' Cargo.toml | tr -d '",]'); do
        name=$(sed -n '/^name = /{s/.*"\(.*\)"/\1/p;q;}' "$directory/Cargo.toml")
        [[ ${1%/} != "$directory" && $1 != "$name" ]] || { echo "$name" && return; }
    done
    return 1
}

run_unit_tests() { # CRATE [FILTER]
    # With the program's package, dependencies have the features of every other build, so they are not compiled again.
    local workspace=(--locked -p meridian -p "$1") test_targets=(--lib)
    [[ $portable == no ]] || workspace+=(--features portable)
    [[ $1 != meridian ]] || test_targets=(--bins --test program)
    run_tests "${@:2}"
}
