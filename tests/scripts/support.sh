# shellcheck shell=bash
# Waits and ports for the shell suites. support.py and support.mjs are the same for the other languages.

time_scale=${MERIDIAN_TEST_TIME_SCALE:-1}

# Ends the suite. A suite may define its own, to add its logs.
fail() { # MESSAGE
    printf 'FAILED: %s\n' "$*" >&2
    exit 1
}

# Repeats a command until it succeeds. The deadline only ends a hung suite.
until_true() { # COMMAND...
    local wait_seconds=$((90 * time_scale)) wait_start=$SECONDS
    while ((SECONDS - wait_start < wait_seconds)); do
        "$@" 2>/dev/null && return 0
        sleep 0.2
    done
    # Only the last attempt shows its errors.
    "$@" || fail "line ${BASH_LINENO[*]:0:${#BASH_LINENO[@]}-1}: timed out after $wait_seconds s waiting for: $*"
}

# Prints a port that no TCP or UDP socket has. All suites of a user share one counter, so no other gets
# the port before its server binds it, or while that restarts.
#
# The range is above the ports that browsers block (up to 10080). It is below the fixed ports of tests
# (from 18000), and those that the kernel gives to connections and to tests/harness/ports.rs (from 32768).
free_port() (
    local first=11000 count=7000 counter=${TMPDIR:-/tmp}/meridian-ports.$UID offset tries
    exec 9<>"$counter"
    flock 9 || exit
    read -r offset <&9 && [[ $offset =~ ^[0-9]+$ ]] || offset=$RANDOM
    for ((tries = 0; tries < count; tries++)); do
        offset=$(((offset + 1) % count))
        grep -qsE "^ *[0-9]+: [0-9A-F]+:$(printf %04X $((first + offset))) " /proc/net/{tcp,udp}{,6} && continue
        echo "$offset" >"$counter"
        echo $((first + offset))
        exit
    done
    echo "no port is free from $first to $((first + count - 1))" >&2
    exit 1
)
