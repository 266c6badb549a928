"""Runs all programs of examples/ at once against one cluster, through its faults."""

import argparse
import re
import time

import evaluations
from clusters import EtcdCluster, VaylixCluster
from counters import CONTENDERS, Counters
from faults import FAULTS
from providers import COMMANDS, PAGES, Providers

from scenario import Options, expect, main, needs

STEPS = ["agreement", "unusual_flags", *FAULTS]


def scenario(options: Options) -> None:
    needs("etcdctl", "tests/etcd/setup etcd")
    cluster = EtcdCluster(options) if options.server == "etcd" else VaylixCluster(options)
    steps = options.step or STEPS
    kinds: list[Counters | Providers] = []

    names = [name for name in COMMANDS | PAGES if re.search(options.only, name)]
    if names and isinstance(cluster, VaylixCluster):
        providers = Providers(cluster, names)
        providers.start()
        kinds.append(providers)
        if "agreement" in steps:
            evaluations.agreement(providers, options.users)
        if "unusual_flags" in steps:
            evaluations.unusual_flags(providers)
            evaluations.large_sets(providers)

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


parser = argparse.ArgumentParser("tests/examples/run", description=__doc__)
parser.add_argument("--server", choices=("vaylix", "etcd"), default="vaylix", help="etcd is the control")
parser.add_argument("--etcd", default="etcd-3.7", metavar="PROGRAM", help="default: etcd-3.7")
parser.add_argument("--server-options", default="", metavar="TEXT", help="more options for the nodes")
parser.add_argument("--only", default="", metavar="REGEX", help="examples, such as 'java|go-etcd'")
parser.add_argument("--step", action="append", choices=STEPS, help="can be repeated; default: all")
parser.add_argument("--users", type=int, default=10_000, help="for the step agreement; default: 10000")
parser.set_defaults(nodes=3)
main(scenario, parser)
