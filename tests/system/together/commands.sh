# shellcheck shell=bash
# Starts the nodes of the test `together`, and has the commands in which it prints its steps. With the
# programs in the PATH:
#
#   . tests/system/together/commands.sh NODES
#
# Each command takes a node, from 1 on, and USER:PASSWORD or USER:TOKEN. Node N listens on the ports N9173 to
# N9176. `stop` ends the nodes, and removes their directory.

nodes=$(seq "${1:-1}")
place=$(mktemp -d)
mkdir "$place/archive"
printf '0123456789abcdef%.0s' 1 2 3 4 >"$place/key"
# shellcheck disable=SC2034 # The steps use them.
pad=$(printf %03000d 0) bulk=$(printf %060000d 0)
declare -a processes

# client NODE LOGIN [WORD…]
client() { vaylix-client --port "${1}9173" --user "${2%%:*}" --password "${2#*:}" "${@:3}"; }

# vtp NODE LOGIN LINE…: prints the replies to the lines, without that to the login.
vtp() { printf '%s\n' "${@:3}" | client "$1" "$2" | sed '/^\[INFO\]/d; /^Exiting/d' | tail -n +2; }

# api NODE LOGIN VERB PATH [BODY]
api() { curl -sN -u "$2" -X "$3" "127.0.0.1:${1}9174$4" ${5:+-d "$5"}; }

# etcd NODE LOGIN PATH BODY: <text> in the body stands for that text in base64, and U+FFFD for the byte 0xFF.
etcd() {
    curl -sN -H "authorization: $(etcd_token "$1" "$2")" "127.0.0.1:${1}9175/v3/$3" \
        -d "$(perl -MMIME::Base64 -pe 's/\xef\xbf\xbd/\xff/g; s/<(.*?)>/"\"" . encode_base64($1, "") . "\""/ge' <<<"$4")"
}

etcd_token() {
    curl -s "127.0.0.1:${1}9175/v3/auth/authenticate" \
        -d "{\"name\":\"${2%%:*}\",\"password\":\"${2#*:}\"}" | jq -r .token
}

# renew NODE LOGIN LEASE: renews it every second, on one stream.
renew() {
    while echo "{\"ID\":\"$3\"}"; do sleep 1; done |
        curl -sN -H "authorization: $(etcd_token "$1" "$2")" -H expect: -X POST -T . \
            "127.0.0.1:${1}9175/v3/lease/keepalive" 2>/dev/null
}

# flags NODE LOGIN: flagd's SyncFlags. The request of gRPC has no fields.
flags() {
    printf '\0\0\0\0\0' | curl -sN --http2-prior-knowledge -H "authorization: Bearer ${2#*:}" \
        -H 'content-type: application/grpc' --data-binary @- -o - \
        "127.0.0.1:${1}9176/flagd.sync.v1.FlagSyncService/SyncFlags"
}

maintenance() { api 1 vaylix:vaylix PUT /v1/maintenance "{\"enabled\":$1}"; }

# restart NODE SIGNAL
restart() {
    kill "-$2" "${processes[$1]}"
    wait "${processes[$1]}"
    start "$1"
    await_nodes
}

rebuild() {
    local cluster node
    cluster=$(api 1 vaylix:vaylix POST /v1/archive/flush '{}' | jq -r .header.clusterId)
    kill -KILL "${processes[@]}"
    wait "${processes[@]}"
    for node in $nodes; do
        rm -r "$place/n$node"
        start "$node" --restore-from "file://$place/archive" --restore-cluster "$cluster"
    done
    await_nodes
}

stop() {
    kill -KILL "${processes[@]}"
    wait "${processes[@]}"
    rm -r "$place"
}

# start NODE [OPTION…]
start() {
    local cluster=()
    if [[ $nodes != 1 ]]; then
        cluster=(--cluster-peers 'n1@127.0.0.1:19173,n2@127.0.0.1:29173,n3@127.0.0.1:39173')
        cluster+=(--cluster-secret-file "$place/key")
    fi
    vaylix --data-dir "$place/n$1" --node-id "n$1" --port "${1}9173" --admin-port "${1}9174" \
        --etcd-port "${1}9175" --flags-port "${1}9176" --archive "file://$place/archive" \
        --archive-key-file "$place/key" --archive-drill-hours 0 --backup-dir "$place/backups" --audit-commands \
        --auth-failure-limit 100000 "${cluster[@]}" "${@:2}" >>"$place/n$1.log" 2>&1 &
    processes[$1]=$!
}

await_nodes() {
    local node
    for node in $nodes; do
        until curl -sf -u vaylix:vaylix -o /dev/null "127.0.0.1:${node}9174/readyz"; do sleep 0.2; done
    done
}

for node in $nodes; do start "$node"; done
await_nodes
