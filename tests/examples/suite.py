"""Runs all programs of examples/ at once against one cluster, through its faults."""

import argparse
import re
import time

from clusters import EtcdCluster, VaylixCluster
from counters import CONTENDERS, Counters
from evaluations import EVALUATIONS, agreement
from faults import FAULTS
from providers import COMMANDS, PAGES, Providers

from harness.scenario import Options, expect, main, needs

STEPS = ["agreement", *EVALUATIONS, *FAULTS]


def scenario(options: Options) -> None:
    needs("etcdctl", "tests/etcd/setup etcd")
    cluster = VaylixCluster(options) if options.server == "vaylix" else EtcdCluster(options)
    steps = options.step or STEPS
    kinds: list[Counters | Providers] = []

    names = [name for name in COMMANDS | PAGES if re.search(options.only, name)]
    if names and isinstance(cluster, VaylixCluster):
        providers = Providers(cluster, names)
        providers.start()
        kinds.append(providers)
        if "agreement" in steps:
            agreement(providers, options.users)
        for step in filter(EVALUATIONS.__contains__, steps):
            EVALUATIONS[step](providers)

    counters = Counters(cluster, [name for name in CONTENDERS if re.search(options.only, name)])
    if counters.examples:
        counters.start()
        kinds.append(counters)
    expect(kinds, "--only names an example")

    def work(situation: str) -> None:
        print(f"{time.strftime('%T')} {situation}")
        for kind in kinds:
            kind.work()

    work("the cluster is healthy")
    for step in filter(FAULTS.__contains__, steps):
        for situation in FAULTS[step](cluster):
            work(situation)
    counters.summarise()
    for node in cluster.group.nodes:
        node.end()


parser = argparse.ArgumentParser("tests/examples/run", description=__doc__)
parser.add_argument("--server", choices=("vaylix", "etcd", "etcd-3.7"), default="vaylix")
parser.add_argument("--server-options", default="", metavar="TEXT", help="more options for the nodes")
parser.add_argument("--only", default="", metavar="REGEX", help="examples, such as 'java|go-etcd'")
parser.add_argument("--step", action="append", choices=STEPS, help="can be repeated; default: all")
parser.add_argument("--users", type=int, default=10_000, help="for the step agreement; default: 10000")
parser.set_defaults(nodes=3)
main(scenario, parser)
