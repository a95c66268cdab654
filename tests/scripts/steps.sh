# shellcheck shell=bash
# Runs the steps of tests/run: keeps the output and the time of each, and prints the summary.
# macOS has bash 3.2: no BASHPID, and no negative indexes.

reports=${CARGO_TARGET_DIR:-target}/checks
only=''          # if set, only steps whose name contains it run
is_listing=no    # if yes, steps print their names and do not run
background=''    # the process group of `start_background`

start_report() {
    rm -rf "$reports"
    mkdir -p "$reports/test-times"
    touch "$reports/times.tsv" "$reports/failed"
    trap print_summary EXIT
    # Otherwise the summary would see the exit code of the last finished command.
    trap 'exit 129' HUP
    trap 'exit 130' INT
    trap 'exit 143' TERM
}

# Runs a command, and records its output, its time and whether it failed. It is never repeated.
record_step() { # NAME COMMAND...
    local name=$1 start=$SECONDS code cpu
    shift
    # Not in a condition: there bash would ignore `set -e` inside a function.
    set +e
    {
        (set -e && "$@") 2>&1
        code=$?
        times >"$reports/$name.cpu"
        exit "$code"
    } | tee "$reports/$name.log"
    code=${PIPESTATUS[0]}
    set -e
    cpu=$(awk -F '[ms ]+' 'END { printf "%d", ($1 + $3) * 60 + $2 + $4 }' "$reports/$name.cpu" && rm "$reports/$name.cpu")
    printf '%d\t%s\t%d\n' $((SECONDS - start)) "$name" "$cpu" >>"$reports/times.tsv"
    if ((code == 0)); then
        printf -- '-- %s: %d s\n' "$name" $((SECONDS - start))
    else
        printf -- '-- %s: FAILED with exit code %d\n' "$name" "$code"
        echo "$name" >>"$reports/failed"
    fi
}

# A step that the later ones need: its failure ends the run.
require() { # NAME COMMAND...
    [[ $is_listing == no ]] || return 0
    printf '\n== %s\n' "$1"
    record_step "$@"
    ! grep -qxF "$1" "$reports/failed" || exit 1
}

# A step whose failure makes the run red, after the other steps have run.
step() { # NAME COMMAND...
    [[ $1 == *"$only"* ]] || return 0
    [[ $is_listing == no ]] || { echo "$1" && return; }
    printf '\n== %s\n' "$1"
    record_step "$@"
}

# A step whose failure ends the run. Unlike with `require`, later steps can run without it.
step_or_stop() { # NAME COMMAND...
    step "$@"
    [[ $is_listing == yes ]] || ! grep -qxF "$1" "$reports/failed" || exit 1
}

# Filters the output of nextest: prints a count in place of the passed tests.
print_progress() {
    local line last=$SECONDS passed='^ +PASS \[ *[0-9.]+s\] \( *([0-9]+)/([0-9]+)\) '
    while IFS= read -r line; do
        [[ $line =~ $passed ]] || { printf '%s\n' "$line" && continue; }
        if ((SECONDS - last >= 15 || BASH_REMATCH[1] == BASH_REMATCH[2])); then
            printf '%12d of %d tests done\n' "${BASH_REMATCH[1]}" "${BASH_REMATCH[2]}"
            last=$SECONDS
        fi
    done
}

# Prints the names of the steps that a function would run.
list_steps() { # FUNCTION...
    is_listing=yes "$@"
}

# Ends the run if `only` selects none of the steps of a function: a typo must not pass as a green run.
check_selection() { # FUNCTION...
    [[ -z $(list_steps "$@") ]] || return 0
    printf "no step has '%s' in its name. The steps are:\n" "$only" >&2
    only='' list_steps "$@" | sed 's/^/  /' >&2
    exit 2
}

# Runs steps at the same time. Each argument is a name, a colon and a command.
step_together() {
    local suite at command outputs=() pids=()
    if [[ $is_listing == yes ]]; then
        for suite in "$@"; do step "${suite%%: *}"; done
        return
    fi
    for suite in "$@"; do
        read -ra command <<<"${suite#*: }"
        outputs+=("$reports/${suite%%: *}.out")
        step "${suite%%: *}" "${command[@]}" >"$reports/${suite%%: *}.out" &
        pids+=($!)
    done
    for at in "${!pids[@]}"; do
        wait "${pids[at]}"
        cat "${outputs[at]}"
        rm "${outputs[at]}"
    done
}

# Runs a function of steps at the lowest priority, on the CPU time that other steps leave unused.
start_background() { # FUNCTION
    [[ $is_listing == no ]] || { "$1" && return; }
    set -m # a process group of its own, which an interrupted run ends as a whole
    (sh -c 'renice -n 19 -p $PPID' >/dev/null && "$1") >"$reports/background.out" 2>&1 &
    background=$!
    set +m
}

finish_background() {
    [[ -n $background ]] || return 0
    wait "$background"
    background=''
    cat "$reports/background.out"
}

# A check that cannot run prints a line that starts with "skipped: ".
list_skipped() {
    grep -rhoE '(^|>)skipped: [^<]*' "$reports" | sed 's/^>//' | sort -u || true
}

# Repeats the end of each failed step, because a CI system may keep only the end of the output.
print_failures() {
    local name
    while read -r name; do
        [[ -f $reports/$name.log ]] || continue
        printf '\n== end of %s\n' "$reports/$name.log"
        grep -m 3 -A 3 -E 'panicked at|^ +BROKEN ' "$reports/$name.log" | cut -c 1-300 || true
        tail -n 8 "$reports/$name.log" | cut -c 1-300
    done <"$reports/failed"
}

# Prints the CPU time of the dearest tests, so that growth shows. `time-test` has written three lines for each.
print_dearest_tests() {
    find "$reports/test-times" -type f -exec cat {} + |
        awk -F '[ms ]+' 'NR % 3 == 1 { name = $0 } NR % 3 == 0 { printf "%.2f\t%s\n", ($1 + $3) * 60 + $2 + $4, name }' |
        sort -rn >"$reports/tests.tsv"
    rm -r "$reports/test-times"
    [[ -s $reports/tests.tsv ]] || return 0
    printf '\n== dearest tests, in seconds of CPU (all are in %s)\n' "$reports/tests.tsv"
    awk -F '\t' 'NR <= 10 { printf "%7.1f  %s\n", $1, $2 } { sum += $1 } END { printf "%7.1f  all %d tests\n", sum, NR }' \
        "$reports/tests.tsv"
}

print_summary() {
    local code=$? skipped
    [[ -z $background ]] || kill -- "-$background" 2>/dev/null || true
    printf '\n== slowest steps (all are in %s)\n' "$reports/times.tsv"
    sort -rn "$reports/times.tsv" | awk -F '\t' 'NR <= 5 { printf "%5d s  %s (%d s of CPU)\n", $1, $2, $3 }'
    print_dearest_tests
    skipped=$(list_skipped)
    [[ -z $skipped ]] || printf '\n%s\n' "$skipped"
    # The traces are not part of the repository, so a run that is given none cannot replay them.
    if [[ -n ${CI:-} && -n $skipped ]] && grep -qvF 'MERIDIAN_TRACES is not set' <<<"$skipped"; then
        echo 'a check was skipped, which CI does not allow' >>"$reports/failed"
    fi
    if [[ -s $reports/failed ]]; then
        print_failures
        printf '\nFAILED after %d s:\n' "$SECONDS" >&2
        sed 's/^/  /' "$reports/failed" >&2
        exit 1
    elif ((code != 0)); then
        printf '\nFAILED after %d s, with exit code %d\n' "$SECONDS" "$code" >&2
        exit "$code"
    fi
    printf '\nall checks passed in %d s\n' "$SECONDS"
}
