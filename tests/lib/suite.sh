# shellcheck shell=bash
# Starts an end-to-end suite. The suite's script sources this file, checks its prerequisites, and calls `run_suite`.
#
# VAYLIX_TEST_PROGRAMS is the directory with the Vaylix binaries (target/release).
# Exit status: 0 passed, or printed SKIPPED and the reason; 1 failed, and the logs are kept; 2 wrong options.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
target=$(realpath -m "${CARGO_TARGET_DIR:-$here/../../target}")
programs=$(realpath -m "${VAYLIX_TEST_PROGRAMS:-$target/release}")
export PATH=$PATH:/usr/sbin:/sbin

namespaces=(unshare --mount --pid --fork --kill-child --mount-proc)
[ "$(id -u)" = 0 ] || namespaces+=(--map-root-user)
loopback_only=(unshare --net sh -c 'ip link set lo up && exec "$@"' sh)

usage() {
    sed -n '2,/^[^#]/{/shellcheck/d; s/^# \?//p}' "$0" >&2
    exit 2
}

skip() { # skip REASON
    echo "SKIPPED: tests/${here##*/}, because $*"
    exit 0
}

needs() { # needs PROGRAM...
    local program
    for program; do command -v "$program" >/dev/null || skip "$program is not installed"; done
}

isolated() { "${namespaces[@]}" "${loopback_only[@]}" "$@"; } # isolated COMMAND...

# run_suite [--share-network] [VARIABLE=VALUE...] COMMAND...
#
# Runs the command in an empty directory, with a clean environment and only a loopback interface, and exits with its
# status. Files that the command leaves in $VAYLIX_TEST_KEPT are kept, and after a failure so are its *.log files.
run_suite() {
    local folder kept inner status=0
    if [ "$1" = --share-network ]; then
        loopback_only=()
        shift
    fi
    isolated true || skip "unshare and ip cannot create namespaces here"
    folder=$(mktemp -d --tmpdir "vaylix-${here##*/}-XXXXXX")
    kept=$(mktemp -d --tmpdir vaylix-logs-XXXXXX)

    # The shell stays as process 1 and reaps orphans. The suite's processes, mounts and filter rules end with it.
    # A background command would ignore SIGINT and SIGQUIT, and so would the programs under test.
    env -i --default-signal=INT,QUIT --chdir="$folder" PATH="$programs:$PATH" HOME="$folder" TMPDIR="$folder" \
        LC_ALL=C.UTF-8 PYTHONDONTWRITEBYTECODE=1 PYTHONUNBUFFERED=1 \
        VAYLIX_TEST_PROGRAMS="$programs" VAYLIX_TEST_KEPT="$kept" \
        "${namespaces[@]}" "${loopback_only[@]}" sh -c 'env "$@"; exit $?' sh "$@" &
    inner=$!
    # A signal interrupts the outer `wait`, which then returns 128 plus the signal's number.
    trap 'kill -KILL "$inner" && wait "$inner" || true' INT TERM HUP
    wait "$inner" || status=$?

    if ((status != 0)); then
        env --chdir="$folder" find . -maxdepth 2 -name '*.log' -exec cp --parents --target-directory "$kept" {} +
    fi
    rm -rf "$folder"
    rmdir --ignore-fail-on-non-empty "$kept"
    [ ! -d "$kept" ] || echo "the logs: $kept"
    exit "$status"
}
