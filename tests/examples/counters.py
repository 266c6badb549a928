"""The examples for etcd's API, and what must hold for their counters."""

from itertools import pairwise

from clusters import HOST, PREFIX, Cluster
from programs import Example, all_reach, go, java, node

from harness.scenario import expect, passed
from harness.servers import LOOPBACK

# Two programs contend for each counter. etcd3 has a lock of its own kind, so it runs twice.
CONTENDERS = {
    "go-etcd": (go("etcd"), "orders"),
    "java-etcd": (java("etcd", "Counter"), "orders"),
    "node-etcd-1": (node("etcd"), "visits"),
    "node-etcd-2": (node("etcd"), "visits"),
}
# Clients take the nodes in turn, so a few writes can succeed beside a node that they have not given up.
WRITES = 10


class Counter(Example):
    def __init__(self, name: str, cluster: Cluster) -> None:
        command, self.key = CONTENDERS[name]
        # In Node.js, gRPC over TLS cannot connect to an IP address.
        endpoints = ",".join(map(cluster.url, cluster.group.nodes)).replace(LOOPBACK, HOST)
        variables = {"ETCD_ENDPOINTS": endpoints, "CA_FILE": str(cluster.ca)}
        variables |= {"ETCD_USER": cluster.user, "API_TOKEN": cluster.secret}
        super().__init__(name, [*command, PREFIX + self.key], variables)

    def written(self) -> list[int]:
        return [int(line.split()[1]) for line in self.lines() if line.startswith("wrote ")]

    def seen(self) -> list[tuple[int, int]]:
        """The value and the version of each event."""
        events = (line.split() for line in self.lines() if line.startswith("saw "))
        return [(int(words[1]), int(words[-1])) for words in events]


class Counters:
    def __init__(self, cluster: Cluster, names: list[str]) -> None:
        self.examples = [Counter(name, cluster) for name in names]

    def start(self) -> None:
        for example in self.examples:
            example.start()

    def work(self) -> None:
        before = {example: len(example.written()) for example in self.examples}

        def has_gone_on(example: Counter) -> bool:
            new, seen = example.written()[before[example] :], example.seen()
            return len(new) >= WRITES and bool(seen) and seen[-1][0] >= new[WRITES - 1]

        all_reach(self.examples, has_gone_on, "each client of etcd's API locks, reads, writes and watches")
        self._check_history()

    def _check_history(self) -> None:
        writers: dict[tuple[str, int], str] = {}
        for example in self.examples:
            for value in example.written():
                earlier = writers.get((example.key, value))
                expect(not earlier, "the lock lets one program write a value", (value, earlier, example.name))
                writers[example.key, value] = example.name
            for one, following in pairwise(example.seen()):
                claim = f"{example.name} sees each version once, in order"
                expect(following[1] == one[1] + 1, claim, (one, following))
                # etcd3 repeats a write whose answer is lost.
                steps = (0, 1) if example.name.startswith("node") else (1,)
                expect(following[0] - one[0] in steps, "the counter rises by one", (one, following))

    def summarise(self) -> None:
        for one in self.examples:
            failures = one.errors().count("starting again")
            passed(f"{one.name}: {len(one.written())} writes, {len(one.seen())} events, {failures} failures")
