"""The newest base is damaged, the store is throttled, and all nodes are lost. Twice, and as a rehearsal."""

import signal
import subprocess

import vaylix
from clusters import (
    PREFIX,
    VALUE,
    has_large,
    lose_all,
    missing,
    new_key,
    showing_logs,
    status,
    succeed,
    write_large,
)
from gateways import Throttle
from stores import CREDENTIALS

from harness.measuring import THREE, UNLIMITED
from harness.processes import environment, run, to_flags, wait_for
from harness.servers import Vaylix

FOLDER = "archive/bad-day"
LOCATION = f"s3://{FOLDER}"
# The base has a file of its own in MinIO, and its middle is far from its head.
LARGE_VALUES = 4
# Only a hang takes this long. A restore pauses for each burst, and before it gives an object up.
RESTORE_SECONDS = 300


def write_log(cluster, name):
    """Writes more objects of the log than the throttle passes at once, and returns their keys."""
    keys = [f"{PREFIX}{name}-{number}" for number in range(Throttle.PASSED_REQUESTS + 5)]
    with vaylix.connect(cluster.url()) as db:
        for key in keys:
            db.set(key, VALUE)
            succeed(cluster, "archive", "flush")
    return keys


def restart(cluster, **options):
    """Restarts all nodes, without the options of a restore."""
    for node in cluster.nodes:
        node.end(signal.SIGTERM)
        node.options.pop("restore_from", None)
        node.options.update(options)
    cluster.start()
    wait_for("all nodes are ready", lambda: all(node.is_ready() for node in cluster.nodes))


def cluster_id(cluster):
    return wait_for("a status", lambda: status(cluster))["header"]["clusterId"]


def rebuild_throttled(cluster, throttle, store):
    """Rebuilds with the setting restore-from, and returns the list of the archive."""
    throttle.is_on = True
    listed = run(["vaylix", "archive", "list", *store], env=environment(**CREDENTIALS))
    bursts = throttle.bursts
    for node in cluster.nodes:
        node.options["restore_from"] = LOCATION
        node.start()
    first = cluster.nodes[0]
    wait_for(
        "the restore ends",
        lambda: first.process.poll() is not None or "restored from the archive" in first.log(),
        RESTORE_SECONDS,
    )
    wait_for("all nodes are ready", lambda: all(node.is_ready() for node in cluster.nodes))
    assert throttle.bursts > bursts
    throttle.is_on = False
    return listed


def rehearse(throttle, key_files, cluster_to_restore, keys):
    """Restores with `vaylix recover`, on nodes that do not archive."""
    store = to_flags(archive_endpoint=f"http://{throttle.address}", archive_key_file=key_files)
    rehearsal = Vaylix("vaylix", THREE, [*UNLIMITED, *store], admin=True)
    for node in rehearsal.nodes:
        node.variables |= CREDENTIALS
    with rehearsal, showing_logs(rehearsal):
        node = rehearsal.nodes[0]
        arguments = ["recover", "--from-archive", LOCATION, "--cluster", cluster_to_restore, "--yes"]
        command = [*node.command, *to_flags(**node.options), *arguments]

        # Only the server has the credentials of the store.
        variables = environment(
            **{name: node.variables[name] for name in node.variables.keys() - CREDENTIALS}
        )
        throttle.is_down = True
        refused = subprocess.run(command, env=variables, capture_output=True, text=True)
        assert refused.returncode == 1 and "nothing was changed" in refused.stderr, refused
        throttle.is_down = False

        throttle.is_on = True
        bursts = throttle.bursts
        assert f"{node.name} is " in run(command, env=variables)
        assert throttle.bursts > bursts
        throttle.is_on = False
        assert not missing(rehearsal.url(), keys)


def check(server):
    throttle = Throttle(server)
    store = to_flags(archive=LOCATION, archive_endpoint=f"http://{throttle.address}")
    old_key = new_key("old-key")
    both_keys = f"{new_key('new-key')},{old_key}"
    # Drills could repair the damage before the rebuild meets it.
    cluster = Vaylix("vaylix", THREE, [*UNLIMITED, *store, *to_flags(archive_drill_hours=0)], admin=True)
    store += to_flags(archive_key_file=both_keys)
    for node in cluster.nodes:
        node.variables |= CREDENTIALS
        node.options["archive_key_file"] = old_key
    with cluster, showing_logs(cluster):
        succeed(cluster, "archive", "flush")
        first_id = cluster_id(cluster)
        large = write_large(cluster, LARGE_VALUES)
        keys = write_log(cluster, "first")
        # A new key starts a base.
        restart(cluster, archive_key_file=both_keys)
        bases = f"{FOLDER}/{first_id}/base/"
        wait_for("a second base", lambda: len(server.names(bases)) > 1)
        keys += write_log(cluster, "second")
        lose_all(cluster)
        server.damage(server.names(bases)[-1])

        rehearse(throttle, both_keys, first_id, keys)
        assert f"cluster={first_id}" in rebuild_throttled(cluster, throttle, store)
        assert not missing(cluster.url(), keys)
        assert has_large(cluster, large)
        succeed(cluster, "archive", "flush")
        restart(cluster)
        second_id = cluster_id(cluster)
        keys += write_log(cluster, "third")
        lose_all(cluster)

        assert f"restored_from={first_id}" in rebuild_throttled(cluster, throttle, store)
        assert not missing(cluster.url(), keys)
        assert has_large(cluster, large)
        assert cluster_id(cluster) not in (first_id, second_id)
    print(f"two rebuilds have all {len(keys)} writes, after {throttle.bursts} bursts of refusals")
    throttle.shutdown()
