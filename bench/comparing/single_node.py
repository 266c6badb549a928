"""Vaylix or Redis at one node, with its generator and its own account of the work."""

import itertools
import json
import re
from pathlib import Path
from typing import NamedTuple

import vaylix

from harness.measuring import Load, Result, log_in
from harness.processes import require, run
from harness.servers import USER, Group, Vaylix, metric_sum, request

KEYS = 100_000
VALUE_BYTES = 64
# Both generators name their keys like this.
NAMES = [f"key:{number:012}" for number in range(KEYS)]
KEYS_PER_BATCH = 250
BATCHES = [NAMES[first : first + KEYS_PER_BATCH] for first in range(0, KEYS, KEYS_PER_BATCH)]


class Workload(NamedTuple):
    command: str
    connections: int
    depth: int
    requests: int


class VaylixSide:
    generator = "vaylix-bench"

    def __init__(self, name: str, server: Vaylix, bench: str) -> None:
        self.name = name
        self.nodes = server.nodes
        self.node = server.leader()
        # With a password, the hashing for each connection would count as processor time of the requests.
        created = request(self.node.http, "POST", "/v1/tokens", {"user": USER}, token=log_in(self.node))
        self._token = json.loads(created.text)["token"]
        self._url = server.url(password=self._token)
        self._load = Load(bench, self.node, keys=KEYS, value_size=VALUE_BYTES, password=self._token)
        self._seeds = itertools.count(1)

    def fill(self, value: str) -> None:
        with vaylix.connect(self._url) as db:
            for batch in BATCHES:
                db.set_many(dict.fromkeys(batch, value))

    def values(self) -> list[str]:
        with vaylix.connect(self._url) as db:
            return [entry.value.decode() for entry in db.range(pattern="*")]

    def served(self, command: str) -> float:
        """Writes or reads so far. A read that misses its key fails `measure`."""
        reads = "vaylix_server_read_fastpath_(?:hit|fallback)_count"
        return metric_sum(self.node, "vaylix_state_revision" if command == "set" else reads, self._token)

    def measure(self, workload: Workload) -> Result:
        command, connections, depth, requests = workload
        seed = next(self._seeds)
        return self._load.measure(
            workload=command, connections=connections, depth=depth, requests=requests, seed=seed
        )


class RedisSide:
    name = "redis"
    generator = "redis-benchmark"

    def __init__(self, server: Group) -> None:
        self.nodes = server.nodes
        self.node = server.leader()
        program = Path(self.node.command[0])
        self._cli = [str(program.with_name("redis-cli")), "-p", str(self.node.port)]
        self._benchmark = str(program.with_name(self.generator))
        require(self._cli[0], self._benchmark)
        # The default seed is the time XOR the process ID, so two runs can draw the same keys.
        self._seeds = itertools.count(1)

    def fill(self, value: str) -> None:
        run([*self._cli, "--pipe"], "".join(f"SET {name} {value}\r\n" for name in NAMES))

    def values(self) -> list[str]:
        program = "local all = redis.call('KEYS', '*') "
        program += "for at, key in ipairs(all) do all[at] = redis.call('GET', key) end return all"
        return run([*self._cli, "--raw", "EVAL", program, "0"]).splitlines()

    def served(self, command: str) -> float:
        """Writes, or reads that found their key, so far."""
        name = "rdb_changes_since_last_save" if command == "set" else "keyspace_hits"
        return int(re.findall(rf"^{name}:(\d+)", run([*self._cli, "INFO"]), re.MULTILINE)[0])

    def measure(self, workload: Workload) -> Result:
        flags = f"-p {self.node.port} -r {KEYS} -d {VALUE_BYTES} --csv -t {workload.command}"
        flags += f" -c {workload.connections} -P {workload.depth} -n {workload.requests}"
        flags += f" --seed {next(self._seeds)}"
        row = run([self._benchmark, *flags.split()]).splitlines()[-1].replace('"', "").split(",")
        return Result(rate=float(row[1]), p50=float(row[4]), p99=float(row[6]), max=float(row[7]))
