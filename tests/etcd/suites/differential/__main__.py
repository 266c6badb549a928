"""Sends the same calls to etcd and to the server under test, and compares the answers.

Random sequences come first, then fixed cases. The first difference prints the last calls and both answers.
"""

from harness.scenario import FaultError, Options, expect, main, passed
from options import ETCD_3_5, add_reference, parser

from .cases import CASES, beginning, limits
from .pair import Pair
from .plants import PLANTS, Falsified
from .recording import RECORDING, Recorder
from .sequence import Sequence

SEEDS = range(1, 21)
# Few enough to be replayed in seconds.
RECORDED_SEEDS = range(1, 9)


def run_seeds(pair: Pair, seeds: range, calls: int) -> None:
    for seed in seeds:
        try:
            Sequence(pair, seed).run(calls)
        except FaultError as fault:
            raise FaultError(f"seed {seed}: {fault}") from fault


def find_plant(options: Options, plant: str) -> None:
    pair = Pair(options)
    pair.clients, pair.has_gateway = [Falsified(pair.store.addresses[0], plant)], False
    try:
        run_seeds(pair, options.seeds or SEEDS, options.calls)
    except FaultError as found:
        passed(f"{plant} is found: {str(found).splitlines()[0]}")
    else:
        raise FaultError(f"{plant} is not found")
    for node in pair.reference.nodes + pair.store.nodes:
        node.end()


def record(options: Options) -> None:
    expect(options.reference == ETCD_3_5, "the recording is of etcd 3.5: 3.7 hides leases with keys_only")
    recorder = Recorder(options)
    beginning(recorder)
    run_seeds(recorder, options.seeds or RECORDED_SEEDS, options.calls)
    recorder.reset()
    limits(recorder)
    recorder.save()
    passed(f"etcd's answers are in {RECORDING}")
    print_counts(recorder)


def print_counts(pair: Pair) -> None:
    for name, count in sorted(pair.counts.items()):
        print(f"{count:9} {name}")


def scenario(options: Options) -> None:
    if options.record:
        record(options)
        return
    if options.plant:
        expect(options.reference == ETCD_3_5, "plants run against etcd 3.5: 3.7 hides leases itself")
        for plant in PLANTS if options.plant == "all" else [options.plant]:
            find_plant(options, plant)
        return
    pair = Pair(options)
    beginning(pair)
    passed(f"beginning: {beginning.__doc__}")
    if options.seeds or not options.case:
        seeds = options.seeds or SEEDS
        run_seeds(pair, seeds, options.calls)
        passed(f"{len(seeds)} random sequences of {options.calls} calls")
    names = options.case or ([] if options.seeds else ["all"])
    for name in CASES if "all" in names else names:
        pair.reset()
        CASES[name](pair)
        passed(f"{name}: {CASES[name].__doc__}")
    print_counts(pair)


def numbers(text: str) -> range:
    first, _, last = text.partition("-")
    return range(int(first), int(last or first) + 1)


options = parser(__doc__)
add_reference(options, "the etcd to compare with")
options.add_argument("--seeds", type=numbers, metavar="FIRST[-LAST]", help="default: 1-20 and all cases")
options.add_argument("--calls", type=int, default=300, help="the length of a sequence; default: 300")
options.add_argument("--case", choices=[*CASES, "all"], action="append", help="may be given again")
options.add_argument("--plant", choices=[*PLANTS, "all"], help="falsifies answers, which the test must find")
options.add_argument("--record", action="store_true", help="records the answers that `cargo test` replays")
main(scenario, options)
