# shellcheck shell=bash disable=SC2034,SC2154 # it shares variables with tests/run
# The parts of `tests/run --release`: what CI does not run.

release_parts=(variants interop applications optimised deployments kubernetes simulation platforms)

# Upgrades a running cluster of a released commit, under load.
upgrade_release() { # COMMIT
    local source=$target/released/$1 mode
    mkdir -p "$source"
    git archive "$1" | tar -x -C "$source"
    (cd "$source" && cargo build --release --locked -p meridian --target-dir target)
    cargo build --locked --release -p meridian
    for mode in cp ap tiers edges-first; do
        tests/packaging/upgrade/released "$source/target/release/meridian" "$target/release/meridian" "$mode"
    done
}

# The last step of an optimised build uses one core, so the tests are built meanwhile.
build_optimised() {
    cargo build "${workspace[@]}" --test http &
    local tests=$!
    cargo build --locked --release -p meridian
    wait "$tests"
}

# The modules of `http` that work with and without TLS. Filters match anywhere in a name, so this lists the others.
test_http_semantics() {
    local test_targets=(--test http)
    run_tests --skip access:: --skip buckets:: --skip differential:: --skip hostile:: --skip https:: --skip matrix:: --skip privacy::
}

test_optimised() {
    MERIDIAN_TEST_BINARY=$target/release/meridian test_http_semantics
}

count_instructions() {
    command -v valgrind >/dev/null || tests/install valgrind
    tests/bench/instructions.py "$target/release/meridian"
}

measure_large_files() {
    command -v nginx >/dev/null || tests/install nginx
    tests/bench/large_files.py "$target/release/meridian" &&
        tests/bench/directory.py "$target/release/meridian" stalled
}

test_over_tls() { # VARIABLE=VALUE
    export "${1?}"
    test_http_semantics
}

# Only the tests that use a seed: property tests, the generated requests of `http`, and the steps in an outage.
test_other_seed() {
    local test_targets=(--lib --test config) seed=${MERIDIAN_FUZZ_SEED:-2}
    # These cases are large, so 1,024 would come close to the timeout of a test.
    local slow=full_disks_lose_and_repeat_nothing
    PROPTEST_RNG_SEED=$seed PROPTEST_CASES=1024 run_tests --skip "$slow"
    PROPTEST_RNG_SEED=$seed PROPTEST_CASES=128 run_tests "$slow"
    test_targets=(--test http)
    MERIDIAN_TEST_FULL_SIZE=1 MERIDIAN_FUZZ_SEED=$seed run_tests reports::explain:: outage::report:: hostile::fuzzing:: matrix:: privacy::
    test_targets=(--test cluster)
    MERIDIAN_TEST_FULL_SIZE=1 MERIDIAN_FUZZ_SEED=$seed run_tests outage_steps::generated figures::generated
}

lint_etcd() {
    local workspace=("${workspace[@]}" --features meridian/etcd)
    lint_rust
}

run_release_part() { # PART
    case "$1" in
        variants)
            require_tests
            step 'another seed' test_other_seed
            step 'types of the fuzzer' tests/fuzz/run --check
            step 'benchmark smoke run' tests/bench/run --smoke --install
            step 'TLS and HTTP2 to origins' test_over_tls MERIDIAN_TEST_TLS=h2
            step 'TLS from clients' test_over_tls MERIDIAN_TEST_HTTPS=1
            step 'cache tests over HTTPS' tests/interop/cache-tests/run --install --https --h2 --profile cdn
            step 'cache tests through a function' tests/interop/cache-tests/run --install --function
            ;;
        interop)
            require_program
            step 'ACME over HTTP' tests/interop/acme/run --install
            step 'ACME in the TLS handshake' tests/interop/acme/run --install --tls
            step 'ACME at a single edge' tests/interop/acme/run --install --single
            step 'ACME wildcards' tests/interop/acme/run --install --dns
            step 'joining' tests/packaging/join/run --install
            step 'monitoring' tests/interop/monitoring/run --install --all
            step 'a bad night' tests/packaging/join/bad-night --install
            step 'DNS' tests/interop/dns/run --install
            step 'nginx and Varnish' tests/interop/equivalents/run --install
            step 'files next to nginx and Caddy' tests/interop/files/run --install
            step 'access log' tests/interop/access-log/run --install
            step 'plans from logs' tests/interop/log-plans/run --install
            step 'manual' tests/repo/manual/run --install
            step 'clients' tests/interop/clients/run --install
            step 'functions from npm' tests/interop/functions/run --install
            # Last: it replaces the program.
            require 'packages for etcd' tests/interop/etcd/run --only-install
            require_build 'build with etcd' cargo build --locked -p meridian --features etcd
            step 'clippy and rustdoc with etcd' lint_etcd
            step 'etcd' tests/interop/etcd/run --install
            step 'ACME with etcd' tests/interop/acme/run --install --etcd
            ;;
        optimised)
            require_build 'build profile release' build_optimised
            step 'profile release' test_optimised
            step 'instruction budgets' count_instructions
            step 'large files' measure_large_files
            step 'slow clients' tests/bench/slow_clients.py "$target/release/meridian"
            step 'reload and upgrade under load' tests/packaging/upgrade/run
            step 'cargo install' tests/packaging/package/cargo --folder
            step 'upgrade from c5e5e84d' upgrade_release c5e5e84d
            ;;
        applications)
            require_program
            step 'gRPC with silent streams' tests/interop/grpc/run --install --silence 120
            step 'real applications' tests/interop/applications/run --install
            step 'real builds in Chromium' tests/interop/builds/run --install
            step 'SeaweedFS' tests/interop/seaweedfs/run --install
            step 'applications with a login' tests/interop/logins/run --install
            step 'tuned files for real applications' tests/interop/logins/run --tune
            ;;
        deployments)
            require_build 'build the static program' build_static_program
            step 'package' tests/packaging/package/run --install --binary "$target/debug/meridian"
            step 'containers with a rolling restart' tests/packaging/containers/run --install --binary "$target/debug/meridian"
            step 'Helm chart' tests/packaging/deployments/run --install chart
            step 'Compose' tests/packaging/deployments/run --install app
            step 'Compose with the origin down' tests/packaging/deployments/run --install outage
            step 'Compose upkeep' tests/packaging/deployments/run --install upkeep
            step 'Compose with a remote origin' tests/packaging/deployments/run --install remote
            step 'Compose with swapped addresses' tests/packaging/deployments/run --install swaps
            step 'Compose upgrades' tests/packaging/deployments/run --install upgrade
            step 'Compose on three hosts' tests/packaging/deployments/run --install hosts
            ;;
        kubernetes)
            step 'Kubernetes' tests/packaging/kubernetes/run --install install sites image image-without-dns-cache \
                origin-down empty-region lost-replica replica-down backup slow-downloads deployment
            step 'Kubernetes options' tests/packaging/kubernetes/run --install volumes options replicas-stopped join
            ;;
        simulation)
            local simulator=(tests/simulation/run --optimised)
            step 'simulation with 480 seeds' run_simulations 264 72
            ;;
        # Last: it replaces the program by the portable one.
        platforms) step 'platforms' tests/packaging/platforms/run --install ;;
    esac
}

run_release_steps() { # PART...
    local part
    for part in "$@"; do
        run_release_part "$part"
    done
}
