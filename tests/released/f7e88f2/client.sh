#!/usr/bin/env bash
# A client as it was written for f7e88f2. Each step prints a line: its name, a tab, the answer as JSON.
#
#   PROGRAM=target/debug/meridian MERIDIAN_DIR=.meridian client.sh store|contents|changes|fields
#
# store: stores some of everything · contents, changes: show it · fields: uses the commands and routes
set -euo pipefail
export MERIDIAN_DIR
here=$(mktemp -d)
trap 'rm -r "$here"' EXIT

# The field $2 of the node $1 in cluster.json, if it is there.
node() { tr -d ' \n' <"$MERIDIAN_DIR/cluster.json" | grep -o "\"name\":\"$1\"[^}]*" | grep -o "\"$2\":\"[^\"]*" | cut -d'"' -f4 || true; }
nodes() { tr -d ' \n' <"$MERIDIAN_DIR/cluster.json" | grep -o "\"name\":\"$1-[0-9]*\"" | cut -d'"' -f4; }
token=$(cat "$MERIDIAN_DIR/token")
control=$(node control-1 url)
origin=$(node origin-1 url)
releases=$(node origin-1 admin)
edge=$(node fra-1 url)
edge_admin=$(node fra-1 admin)
front=$(tr -d ' \n' <"$MERIDIAN_DIR/cluster.json" | grep -o '"front":"[^"]*' | cut -d'"' -f4 || true)

json() { tr -d '\n'; }
show() { printf '%s\t%s\n' "$1" "$(json)"; }
# A request that the replicas could not decide in time is repeated, here and in `run`.
call() {
  for _ in {1..50}; do
    : >"$here/body"
    curl -sS --max-time 20 -H "Authorization: Bearer $token" -D "$here/head" -o "$here/body" "$@" || return
    grep -q '^HTTP/[0-9.]* 50[34]' "$here/head" || break
    sleep 0.1
  done
  cat "$here/body"
}
# Prints header fields and body of an answer, with its status behind the name; what is not JSON becomes a text.
route() {
  local name=$1 type
  shift
  call "$@" >/dev/null
  tr -d '\r' <"$here/head" | sed -n '2,$s/^\([^:]*\): \(.*\)$/\L\1/p' | sort -u | sed 's/.*/"&":""/' | paste -sd, >"$here/fields"
  type=$(tr -d '\r' <"$here/head" | sed -n 's/^[Cc]ontent-[Tt]ype: //p')
  case $type in *json*) ;; *) printf '"text"' >"$here/body" ;; esac
  printf '{"headers":{%s},"body":%s}' "$(cat "$here/fields")" "$(cat "$here/body")" |
    show "$name: $(head -1 "$here/head" | cut -d' ' -f2)"
}
run() {
  for _ in {1..20}; do
    if "$PROGRAM" "$@" >"$here/out" 2>"$here/errors"; then
      show "meridian ${*//"$here"/}" <"$here/out"
      return
    fi
    grep -qE 'no_quorum|outcome_unknown|outcome of the purge is unknown|was not reached within' "$here/errors" || break
  done
  cat "$here/errors" >&2
  return 1
}
# The names that stand in $2 of each line that matches, as the fields of an object.
names() { grep -o -- "$1" | sort -u | sed 's/.*/"&":""/' | paste -sd, | sed 's/.*/{&}/'; }
purges=(
  '{"selectors":[{"url":"/index.html"}]}'
  '{"selectors":[{"url":"shop.example/a?b=1"},{"tag":"sale"}],"soft":true}'
  '{"selectors":[{"prefix":"/img/"}]}'
  '{"selectors":[{"host":"shop.example"}]}'
  '{"selectors":[{"tag":"news"}]}'
  '{"selectors":[{"url":"/index.html"}],"soft":true}'
  '{"selectors":[{"tag":"last"}]}'
)

# What the edge old-1 with the secret $1 learns after the cursor $2.
stream() {
  { curl -sN --max-time 20 "$control/v1/edge/old-1/stream" -H "Authorization: Bearer $1" -H "Last-Event-ID: $2" || true; } |
    awk '{ print } /^event: / { kind = $2 } /^id: / && kind == "bookmark" { if ($2 == last) exit; last = $2 }'
}

# Sets the register $1 to $2, at the control replica $3.
put() { call -f -X PUT "$3/v1/config/$1" -d "{\"value\":$2}" "${@:4}" >"$here/answer"; }

store() {
  local n secret
  secret=$(call -X POST "$control/v1/edges" -d '{"name":"old-1","region":"fra","city":"","location":[0,0],"url":"http://127.0.0.1:1","admin":"http://127.0.0.1:1"}' | grep -o '"secret":"[^"]*' | cut -d'"' -f4)
  echo "$secret $(stream "$secret" '' | sed -n 's/^id: //p' | tail -1)" >"$MERIDIAN_DIR/old-1"
  put site/shop '{"hosts":["shop.example"],"origins":["origin-1"],"default_lifetime":"1m","rule":[{"name":"images","when":{"path":["/img/*"]},"edge_lifetime":"1h"}]}' "$control"
  put banner '"closed on Monday"' "$control"
  put banner '{"text":"open","since":[1,2.50,null]}' "$control" -H 'If-Match: *'
  put gone 1 "$control"
  call -f -X DELETE "$control/v1/config/gone" -H 'If-Match: *'
  if grep -q '"consistency": *"ap"' "$MERIDIAN_DIR/cluster.json"; then
    "$PROGRAM" net cut control-1 control-2 >"$here/answer"
    "$PROGRAM" net cut control-1 control-3 >"$here/answer"
    put fork '"one"' "$control"
    put fork '"two"' "$(node control-2 url)"
    "$PROGRAM" net heal >"$here/answer"
    until call "$control/v1/conflicts" | grep -q fork; do sleep 0.1; done
  fi
  "$PROGRAM" region iad drain >"$here/answer"
  for n in "${!purges[@]}"; do call -f -X POST "$control/v1/purges?ack=quorum" -H "Idempotency-Key: purge-$n" -d "${purges[n]}" >"$here/answer"; done
  mkdir "$here/site"
  echo '<link rel="stylesheet" href="/style.css"><p>one' >"$here/site/index.html"
  echo 'p { color: red }' >"$here/site/style.css"
  "$PROGRAM" publish "$here/site" --wait quorum >"$here/answer"
  echo 'p { color: blue }' >"$here/site/style.css"
  "$PROGRAM" publish "$here/site" --wait quorum >"$here/answer"
  for n in 1 2; do
    call -f -X POST "$origin/v1/orders" -H "Idempotency-Key: \"order-$n\"" -d "{\"item\":\"book\",\"n\":$n}" >"$here/answer"
  done
}

# Without texts for people, and without the place in the log, which moves with every edge that registers.
register() { call "$1" | sed -E 's/,"(position|etag|detail)":"([^"\\]|\\.)*"//g'; }

contents() {
  local url replica key release path name
  for replica in $(nodes control); do
    url=$(node "$replica" url)
    call "$url/v1/purges" | show "purges of $replica"
    for key in site/shop banner gone fork; do register "$url/v1/config/$key" | show "$key of $replica"; done
    register "$url/v1/conflicts" | show "conflicts of $replica"
  done
  call "$control/v1/regions" | grep -o '"region":"[^"]*"\|"intent":"[^"]*"' | cut -d'"' -f4 | paste -d' ' - - |
    sed 's/\(.*\) \(.*\)/"\1":"\2"/' | paste -sd, | sed 's/.*/{&}/' | show 'intents'
  call "$releases/v1/releases" | show releases
  for release in $(call "$releases/v1/releases" | grep -o '"release":"[^"]*' | cut -d'"' -f4 | sort); do
    call "$releases/v1/releases/$release" | show "release $release"
  done
  for path in / /style.css $(cat "$MERIDIAN_DIR"/data/origin-1/releases/manifests/* | grep -o '/style\.[0-9a-f]*\.css' | sort -u); do
    printf '"%s"' "$(call "$origin$path" | sha256sum | cut -d' ' -f1)" | show "file $path"
  done
  # A published site has no orders. Older programs list them only there, newer ones at the admin listener.
  path=$releases/v1/orders
  call "$path" | grep '"count"' >/dev/null || path=$origin/v1/orders
  call "$path" | show orders
  call "$edge_admin/v1/explain?url=http://shop.example/img/a" | grep -o '"site":"[^"]*"' | sed 's/.*/{&}/' | show 'site of an image'
}

# What the edge old-1 has missed.
changes() {
  stream $(cat "$MERIDIAN_DIR/old-1") | sed -n 's/^data: //p' | grep -E 'selectors|"key"' | sort | paste -sd, | sed 's/.*/[&]/' | show 'changes for an edge'
}

fields() {
  local json='Content-Type: application/json' id
  run status --json
  run explain / --region fra --json
  run purge --url / --tag a --prefix /b --host c --soft --wait effective --timeout 5s --idempotency-key k --json
  run purge --all --wait region:fra --json
  run purge history --last 3 --json
  run config put banner '"a"' --json
  run config put banner '"b"' --if-match '*' --json
  run config get banner --json
  run config conflicts --json
  run region iad drain --json
  run region iad undrain --json
  run net cut fra origin --json
  run net show --json
  run net heal --json
  run seed / --region fra --pin 1m --json
  mkdir "$here/site"
  echo '<link rel="stylesheet" href="/style.css">' >"$here/site/index.html"
  echo 'p { color: red }' >"$here/site/style.css"
  run publish "$here/site" --dry-run --json
  run publish "$here/site" --verify --json
  run rollback --json

  route 'GET edges' "$control/v1/edges"
  route 'GET explain' "$control/v1/edges/fra-1/explain?url=/"
  route 'GET observations' "$control/v1/observations"
  route 'GET regions' "$control/v1/regions"
  route 'PUT intent' -X PUT "$control/v1/regions/iad/intent" -d '{"state":"drained"}'
  route 'GET steer' "$control/v1/steer?from=nrt&url=/"
  route 'GET purges' "$control/v1/purges" -H 'Consistency: linearizable'
  route 'POST purges' -X POST "$control/v1/purges?ack=effective&timeout=2s" -H "$json" -d '{"selectors":[{"url":"/"}]}'
  id=$(grep -o '"id":"[^"]*' "$here/body" | head -1 | cut -d'"' -f4)
  route 'GET purge' "$control/v1/purges/$id"
  route 'PUT config' -X PUT "$control/v1/config/site/a" -H 'If-None-Match: *' -d '{"value":{"hosts":["a"],"origins":["origin-1"]}}'
  route 'PUT config again' -X PUT "$control/v1/config/site/a" -H 'If-None-Match: *' -d '{"value":{"hosts":["b"],"origins":["origin-1"]}}'
  route 'GET config' "$control/v1/config/site/a"
  route 'DELETE config' -X DELETE "$control/v1/config/site/a" -H 'If-Match: *'
  route 'GET conflicts' "$control/v1/conflicts"
  route 'POST seeds' -X POST "$control/v1/seeds" -H 'Idempotency-Key: s' -d '{"urls":["/"]}'
  route 'GET seeds' "$control/v1/seeds"
  route 'GET status' "$control/v1/status"
  route 'GET pacelc' "$control/v1/pacelc"
  route 'GET members' "$control/v1/admin/members"
  route 'GET nothing' "$control/v1/nothing"

  route 'GET edge explain' "$edge_admin/v1/explain?url=/"
  route 'GET edge store' "$edge_admin/v1/store"
  route 'PUT breaker' -X PUT "$edge_admin/v1/origins/origin-1/breaker" -d '{"state":"open"}'
  route 'PUT breaker again' -X PUT "$edge_admin/v1/origins/origin-1/breaker" -d '{"state":"auto"}'
  route 'GET edge page' "$edge/style.css"
  route 'GET edge page again' "$edge/style.css" -H 'Accept-Encoding: gzip'

  route 'GET front' "$front/" -H 'Meridian-From: nrt'

  route 'PUT faults' -X PUT "$releases/v1/faults" -d '{"faults":[{"path":"/x*","method":"GET","status":503,"share":0.5,"first":3,"delay":"1ms"}]}'
  route 'GET faults' "$releases/v1/faults"
  route 'DELETE faults' -X DELETE "$releases/v1/faults"
  route 'GET requests' "$releases/v1/requests?path=/"
  route 'GET paths' "$releases/v1/paths"
  route 'GET releases' "$releases/v1/releases"
  route 'POST orders' -X POST "$origin/v1/orders" -H 'Idempotency-Key: "a"' -d '{"item":"book"}'
  route 'POST orders again' -X POST "$origin/v1/orders" -H 'Idempotency-Key: "a"' -d '{"item":"book"}'
  route 'POST orders other' -X POST "$origin/v1/orders" -H 'Idempotency-Key: "a"' -d '{"item":"pen"}'
  route 'GET orders' "$origin/v1/orders"
  route 'GET order' "$origin/v1/orders/1"

  for at in "$control" "$edge_admin" "$releases" "$(node front-1 admin)"; do
    [[ -z $at ]] || call "$at/metrics" | grep '^# TYPE' | names '[a-z_]* [a-z]*$' | show metrics
  done
  for words in up edge origin control front hold status explain region check load publish rollback purge seed config net demo; do
    "$PROGRAM" "$words" --help | names '--[a-z-]*' | show "flags of $words"
  done
}

"$1"
