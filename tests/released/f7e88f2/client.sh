#!/usr/bin/env bash
# A client as it was written for f7e88f2. Each step prints a line: its name, a tab, the answer as JSON.
#
#   PROGRAM=target/debug/meridian MERIDIAN_DIR=.meridian client.sh store|contents|changes
#
# store: stores some of everything · contents, changes: show it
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
edge_admin=$(node fra-1 admin)

json() { tr -d '\n'; }
show() { printf '%s\t%s\n' "$1" "$(json)"; }
# A request that the replicas could not decide in time is repeated.
call() {
  for _ in {1..50}; do
    : >"$here/body"
    curl -sS --max-time 20 -H "Authorization: Bearer $token" -D "$here/head" -o "$here/body" "$@" || return
    grep -q '^HTTP/[0-9.]* 50[34]' "$here/head" || break
    sleep 0.1
  done
  cat "$here/body"
}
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

"$1"
