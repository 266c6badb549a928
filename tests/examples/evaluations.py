"""What the providers must answer on a healthy cluster."""

import contextlib
import http.client
import json
import ssl
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from programs import all_reach
from providers import BATCH, USER, Provider, Providers

from harness.feature_flags import PREFIX, SET
from harness.scenario import check, expect
from harness.servers import LOOPBACK

ROLLOUT, PERCENT = "new-checkout", 30
RULED = "beta"
# The others evaluate on the node, or have its default hash.
HASHES = {"node-in-process": "v2", "java-in-process": "v2"}
FLAG = {"state": "ENABLED", "variants": {"on": True, "off": False}, "defaultVariant": "on"}
RULES = {
    # Providers insert shared rules by replacing text, where these characters can have a meaning.
    "known": {"in": [{"var": "targetingKey"}, [USER, '$1 $& \\ "']]},
    "long": {"in": [{"var": "targetingKey"}, [USER, *(f"{at:0200}" for at in range(1070))]]},
}


def of_the_node(providers: Providers, flag: str, users: list[str]) -> dict[str, bool]:
    """Asks the control plane, which no provider uses."""
    cluster = providers.cluster
    address = f"{LOOPBACK}:{cluster.group.leader().options['admin_port']}"
    connection = http.client.HTTPSConnection(address, context=ssl.create_default_context(cafile=cluster.ca))
    headers = {"Authorization": f"Bearer {providers.token}", "Content-Type": "application/json"}

    def is_on(user: str) -> bool:
        question = {"set": SET, "name": flag, "contextJson": json.dumps({"targetingKey": user})}
        connection.request("POST", "/v1/flags/evaluate", json.dumps(question).encode(), headers)
        answer = json.load(connection.getresponse())
        expect("variant" in answer, "the node evaluates", answer)
        return bool(answer["variant"] == "on")

    with contextlib.closing(connection):
        return {user: is_on(user) for user in users}


def apply(providers: Providers, flags: dict[str, object]) -> None:
    Path("flags.json").write_text(json.dumps({"flags": flags, "$evaluators": RULES}))
    providers.cluster.ctl("key", "apply", "flags.json", "--format", "flagd", "--prefix", PREFIX, "--yes")


def agreement(providers: Providers, count: int) -> None:
    # A hash of UTF-16 or of signed bytes differs only for the further users.
    users = [f"user-{at}" for at in range(count)] + [f"üser-😀{at}" for at in range(100)]
    providers.flag("create", ROLLOUT)
    providers.flag("rollout", ROLLOUT, str(PERCENT))
    for bucketing in "v2", "v3":
        providers.cluster.ctl("prefix", "set", PREFIX, "--bucketing", bucketing)
        apply(providers, {f"after-{bucketing}": FLAG})
        providers.all_give(f"after-{bucketing}", True, "each provider gets a new flag")
        expected = of_the_node(providers, ROLLOUT, users)
        percent = 100 * sum(expected.values()) / len(users)
        expect(abs(percent - PERCENT) < 5, f"about {PERCENT} % have the flag", percent)
        for one in providers.examples:
            if HASHES.get(one.name, "v3") == bucketing:
                compare(one, expected, bucketing)
    rules_agree(providers, users)
    pause(providers, users[:50])


def differing(one: Provider, flag: str, expected: dict[str, bool]) -> list[str]:
    answers = zip(expected, one.ask_all(flag, list(expected)), strict=True)
    return [user for user, answer in answers if not answer.gives(expected[user])]


def compare(one: Provider, expected: dict[str, bool], bucketing: str) -> None:
    """docs/reference/flags.md warns of two providers. Their checks fail if a warning is outdated."""
    wrong = differing(one, ROLLOUT, expected)
    if one.name == "java-in-process":
        check(wrong, f"KNOWN: {one.name} has an older hash, and differs for {len(wrong)} users")
        return
    count = len(expected)
    if one.name == "node-in-process":
        check(wrong, f"KNOWN: {one.name} hashes UTF-16, and differs for {len(wrong)} users")
        wrong, count = list(filter(str.isascii, wrong)), sum(map(str.isascii, expected))
    check(not wrong, f"{one.name} agrees with the node for {count} users, with {bucketing}", wrong[:5])


def rules_agree(providers: Providers, users: list[str]) -> None:
    """For the providers that evaluate rules themselves."""
    user = {"var": "targetingKey"}
    rule = {"or": [{"ends_with": [user, "7"]}, {"starts_with": [user, "üser-😀1"]}, {"in": ["42", user]}]}
    apply(providers, {RULED: FLAG | {"targeting": {"if": [rule, "on", "off"]}}})
    providers.all_give(RULED, True, "each provider gets a rule", "user-7")
    expected = of_the_node(providers, RULED, users)
    for one in providers.examples:
        if one.name.endswith("in-process"):
            wrong = differing(one, RULED, expected)
            check(not wrong, f"{one.name} agrees on that rule for {len(users)} users", wrong[:5])


def pause(providers: Providers, users: list[str]) -> None:
    def chosen(one: Provider) -> str:
        return next(user for user in users if one.ask(ROLLOUT, user).gives(True))

    user = {one: chosen(one) for one in providers.examples}
    providers.flag("pause", ROLLOUT)
    claim = "a pause takes the flag from a user of the rollout"
    all_reach(providers.examples, lambda one: one.ask(ROLLOUT, user[one]).gives(False), claim)
    providers.flag("resume", ROLLOUT)
    claim = "that user gets it back"
    all_reach(providers.examples, lambda one: one.ask(ROLLOUT, user[one]).gives(True), claim)


def unusual_flags(providers: Providers) -> None:
    """Some providers drop the whole set for one flag that they cannot read."""
    without_boolean = {
        "disabled": FLAG | {"state": "DISABLED"},
        "null-default": FLAG | {"defaultVariant": None},
        "no-default": {"state": "ENABLED", "variants": FLAG["variants"]},
        "text": FLAG | {"variants": {"on": "true"}},
        "number": FLAG | {"variants": {"on": 1, "half": 0.5}},
        "object": FLAG | {"variants": {"on": {"list": [1, None]}}},
        "list": FLAG | {"variants": {"on": [1]}},
    }
    with_boolean = {
        "team/größe.v2": FLAG,
        "metadata": FLAG | {"metadata": {"team": "shop", "version": 2, "share": 0.5, "is-old": False}},
        "empty-rule": FLAG | {"targeting": {}},
        "shared-rule": FLAG | {"defaultVariant": "off", "targeting": {"if": [{"$ref": "known"}, "on"]}},
    }
    apply(providers, without_boolean | with_boolean)
    for flag in with_boolean:
        providers.all_give(flag, True, f"each provider evaluates the flag {flag}")
    for flag in without_boolean:
        answers = {one.name: one.ask(flag) for one in providers.examples}
        check(not any(one.value for one in answers.values()), f"the flag {flag} gives the default", answers)
    providers.cluster.ctl("key", "delete", f"{PREFIX}metadata", "--yes")
    claim = "no provider keeps a deleted flag"
    all_reach(providers.examples, lambda one: one.ask("metadata") == (False, "ERROR"), claim)


def short_version(providers: Providers) -> None:
    """Java's provider reads only versions of three parts, so `vaylixctl` must write those."""
    providers.flag("create", "version")
    providers.flag("rule", "add", "version", "targetingKey", "--semver", ">=2.10")
    providers.all_give("version", True, "each provider takes a rule with a short version", "2.10.1")


def large_sets(providers: Providers) -> None:
    """The limit of a set must stay below that of gRPC's clients. Above it, providers get `$ref`."""
    for what, rule, count in ("a set of 3.3 MiB", RULES["long"], 16), ("shared rules", {"$ref": "long"}, 20):
        flag = FLAG | {"defaultVariant": "off", "targeting": {"if": [rule, "on"]}}
        apply(providers, {f"large/{at}": flag for at in range(count)})
        providers.all_give(f"large/{count - 1}", True, f"each provider takes {what}")
    providers.cluster.ctl("key", "delete", "--prefix", f"{PREFIX}large/", "--yes")


def changing_users(providers: Providers) -> None:
    """A page has the flags of one user. It must not show them for the next, if a flag changes in between."""
    providers.flag("create", "half")
    providers.flag("rollout", "half", "50")
    apply(providers, {"restless": FLAG})
    providers.all_give("restless", True, "each provider gets a new flag")
    expected = of_the_node(providers, "half", [f"visitor-{at}" for at in range(BATCH)])
    # Both pages share this code. flagd's provider keeps whichever response arrives last, for either user.
    for page in (one for one in providers.examples if one.name == "browser-ofrep"):
        with ThreadPoolExecutor(1) as pool:
            asking = pool.submit(differing, page, "half", expected)
            while not asking.done():
                providers.flag("off", "restless")
                providers.flag("on", "restless")
        wrong = asking.result()
        check(not wrong, f"{page.name} shows each user's own value while another flag changes", wrong[:5])


EVALUATIONS = {step.__name__: step for step in (changing_users, unusual_flags, short_version, large_sets)}
