# shellcheck shell=bash
# What the scripts in this directory share: five hosts as network namespaces, each with a private directory, an
# application, and Debian's `pebble` as the CA. It starts the calling script again inside these namespaces.
set -Eeuo pipefail
exec </dev/null
source tests/scripts/support.sh
PATH=$PATH:/usr/sbin

if [[ ${1:-} != --inside ]]; then
    missing=()
    for program in curl ip jq openssl pebble python3 ${more_programs:-}; do
        command -v "$program" >/dev/null || missing+=("${program/#ip/iproute2}")
    done
    if ((${#missing[@]} > 0)); then
        [[ ${1:-} == --install ]] || { echo "missing: ${missing[*]}; use --install" >&2 && exit 1; }
        tests/install "${missing[@]}"
    fi
    [[ -n ${MERIDIAN:-} || ${MERIDIAN_BUILT:-} == yes ]] || cargo build --locked --quiet -p meridian
    user=()
    ((EUID == 0)) || user=(--map-root-user)
    # No route leads out of this network, and all processes end with the script.
    folder=$(mktemp -d)
    trap 'rm -rf "$folder"' EXIT # out here, because nodes write to it until their namespace ends
    unshare "${user[@]}" --net --pid --fork --kill-child --mount-proc "tests/packaging/join/${0##*/}" --inside "$folder"
    exit
fi

export checkout=$PWD
page=$PWD/deploy/manual/start/cluster.md
PATH=$(dirname "$(realpath "${MERIDIAN:-${CARGO_TARGET_DIR:-target}/debug/meridian}")"):$PATH
unset MERIDIAN_DIR MERIDIAN_TOKEN {http,https,all}_proxy {HTTPS,ALL}_PROXY
folder=$2
cd "$folder"
holders=()
end() {
    local code=$?
    ((code == 0)) || { tail -n 12 ./*.log && echo "FAILED: ${why:-line ${failed_at:-?}}"; } >&2
}
trap end EXIT
trap 'failed_at="$LINENO ${BASH_LINENO[*]}"' ERR
fail() { why=$1 && exit 1; }
pass() { echo "ok at $SECONDS s: $1"; }
expect() { [[ $1 == "$2" ]] || fail "line ${BASH_LINENO[0]}: got '$1' instead of '$2'"; }
log_output() { "$@" >waiting.log 2>&1; }
wait_until() { until_true log_output "$@"; }
expect_error() { # MESSAGE COMMAND...
    ! "${@:2}" >error.log 2>&1 && grep -qF "$1" error.log && return
    fail "line ${BASH_LINENO[0]}: no error '$1'"
}
on() { nsenter --target "${holders[$1]}" --net --mount --wd "${@:2}"; } # HOST COMMAND...

ip link set lo up
ip link add lan type bridge
ip address add 10.0.0.100/24 dev lan
ip link set lan up
for host in 1 2 3 4 5; do
    unshare --net --mount sh -c "mount -t tmpfs host '$folder' && cd '$folder' && echo up && exec sleep infinity" >"up-$host" &
    holders[host]=$!
    wait_until test -s "up-$host"
    ip link add "host$host" type veth peer name eth0 netns "${holders[host]}"
    ip link set "host$host" master lan up
    on "$host" sh -ec "ip link set lo up; ip address add 10.0.0.$host/24 dev eth0; ip link set eth0 up"
done

mkdir app
echo first >app/index.html
touch -d '1 year ago' app/index.html # a long heuristic TTL
python3 -m http.server --bind 10.0.0.100 --directory app 8000 >app.log 2>&1 &
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=test -keyout test.key -out test.pem \
    -addext subjectAltName=IP:10.0.0.100,DNS:control.meridian.internal 2>/dev/null
echo '{"pebble": {"listenAddress": "10.0.0.100:14000", "managementListenAddress": "10.0.0.100:15000",
    "certificate": "test.pem", "privateKey": "test.key", "httpPort": 80, "tlsPort": 443}}' >pebble.json
pebble-challtestsrv -dns01 127.0.0.1:8053 -defaultIPv4 10.0.0.2 -defaultIPv6 '' -management 127.0.0.1:8055 \
    -http01 '' -https01 '' -tlsalpn01 '' >/dev/null 2>&1 &
PEBBLE_WFE_NONCEREJECT=0 PEBBLE_VA_NOSLEEP=1 pebble -config pebble.json -dnsserver 127.0.0.1:8053 >pebble.log 2>&1 &
wait_until curl -sSf -o root.pem --cacert test.pem https://10.0.0.100:15000/roots/0
on 1 tee pebble.pem <test.pem >/dev/null

print_block() { # HEADING LANGUAGE
    awk -v heading="## $1" -v fence="\`\`\`$2" '/^## / { here = $0 == heading } /^```/ { on = here && $0 == fence; next } on' "$page"
}
wait_for_node() { # HOST ROLE
    wait_until on "$1" meridian check --ready "meridian-$2/$2.toml"
}
# Runs the commands of a section as they are written, except that the CA is pebble.
follow_manual() { # HEADING COUNT
    local line lines host=1 role=control printed token count=0
    mapfile -t lines < <(print_block "$1" sh)
    for line in "${lines[@]}"; do
        case $line in
            '# host '*) host=${line##* } && continue ;;
            *--restore*) ;;
            *' init '*) line=${line/--run/--acme-directory https://10.0.0.100:14000/dir --acme-roots pebble.pem --run} ;;
            *TOKEN*)
                read -r _ token _ <<<"$printed"
                line=${line/TOKEN/$token} role=${token%%.*}
                expect "${printed/10.0.0.[23]/10.0.0.1} &" "$line" # the leader may have changed
                ;;
        esac
        count=$((count + 1))
        if [[ $line == *'&' ]]; then
            on "$host" bash -c "$line echo \$! >$role.pid" >>"$role-$host.log" 2>&1
            wait_for_node "$host" "$role"
        else
            printed=$(on "$host" bash -c "$line" 2>>commands.log) || fail "$line"
        fi
    done
    expect "$count" "$2"
}
has_ended() { ! kill -0 "$1"; }
kill_node() { # HOST ROLE
    local pid
    pid=$(on "$1" cat "$2.pid")
    kill -KILL "$pid"
    wait_until has_ended "$pid"
}
start_node() { # HOST ROLE [COMMAND]
    on "$1" bash -c "${3:-meridian $2 --config meridian-$2/$2.toml} & echo \$! >$2.pid" >>"$2-$1.log" 2>&1
    wait_for_node "$1" "$2"
}
fetch() { curl -sSf --max-time 10 --cacert root.pem --resolve "shop.example:443:10.0.0.$1" https://shop.example/ "${@:2}"; }
serves() { [[ $(fetch "$1") == "$2" ]]; }
is_steered_to() { fetch 5 --head | grep -i "^cache-status:.*$1"; }
operator=1 # the host on which commands run
cli() { on "$operator" meridian "$@"; }
list_nodes() { cli node list --json | jq -r "[.nodes[] | select($1) | .name] | join(\" \")"; }
has_voters() { [[ $(list_nodes '.state == "leader" or .state == "follower"') == "$1" ]]; }
