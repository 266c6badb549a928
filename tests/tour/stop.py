"""Stops the leader, as an upgrade does, while a client writes, until it has ended and another node leads: nothing that was acknowledged
is lost, and writes go on. How long they paused is printed.

usage: stop.py    with the cluster of docker-compose.yml running, n1 and n3 members of it
"""

import json
import subprocess
import sys
import time

TIMEOUT_SECONDS = 60
# How long the client writes before the leader is stopped, and after it has ended.
BEFORE_SECONDS, AFTER_SECONDS = 1.0, 1.0
OLD_LEADER, OBSERVER = "n1", "n3"


def inside(*command):
    return subprocess.run(["docker", "compose", "exec", OBSERVER, *command], capture_output=True, text=True, check=True,
                          stdin=subprocess.DEVNULL).stdout


def lost(numbers):
    """Those of these writes that are not there. A client of its own reads them all."""
    script = "".join(f"get stop:{number}\n" for number in numbers)
    reader = subprocess.run(["docker", "compose", "exec", OBSERVER, "vaylix-client", "--consistency", "linearizable"],
                            input=script, capture_output=True, text=True, check=True)
    # Besides them, the client shows the answer to the login and its farewell.
    answers = [line for line in reader.stdout.splitlines() if not line.startswith("[INFO]")][1:-1]
    return [number for number, answer in zip(numbers, answers, strict=True) if answer.strip() != str(number)]


def await_new_leader():
    """The next leader, as soon as the observer knows it."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        status = json.loads(inside("vaylixctl", "status", "--endpoint", OBSERVER, "--output", "json"))["status"]
        if (name := (status.get("leader") or {}).get("name", OLD_LEADER)) != OLD_LEADER:
            return name
        if time.monotonic() > deadline:
            raise SystemExit(f"{OLD_LEADER} has ended, and is still reported as the leader")
        time.sleep(0.1)


def await_cluster():
    """Waits until every node serves."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    for node in ("n1", "n2", "n3"):
        command = ["docker", "compose", "exec", OBSERVER, "vaylixctl", "health", "--endpoint", node]
        while subprocess.run(command, capture_output=True, stdin=subprocess.DEVNULL, check=False).returncode != 0:
            if time.monotonic() > deadline:
                raise SystemExit(f"{node} does not serve within {TIMEOUT_SECONDS} s")
            time.sleep(0.1)


def main():
    await_cluster()
    inside("vaylixctl", "leader", "transfer", OLD_LEADER, "--yes")
    client = subprocess.Popen(["docker", "compose", "exec", OBSERVER, "vaylix-client"], stdin=subprocess.PIPE,
                              stdout=subprocess.PIPE, text=True)

    def answer():
        """The next one, which is empty when the client has ended."""
        while (line := client.stdout.readline()).startswith("[INFO]"):
            pass
        return line.strip()

    def ask(command):
        client.stdin.write(command + "\n")
        client.stdin.flush()
        return answer()

    # The answer to the login comes before.
    found = ask("ping here")
    while found != "here":
        if not found:
            raise SystemExit("the client ended")
        found = answer()
    acknowledged, stopping, begun, end, number, repeated = [], None, time.monotonic(), None, 0, 0
    while end is None or time.monotonic() < end:
        number += 1
        command = f"set stop:{number} {number}"
        if ask(command) != "OK":
            # The connection may have been closed before the answer.
            repeated += 1
            if (answered := ask(command)) != "OK":
                raise SystemExit(f"write {number} was not acknowledged: {answered}")
        acknowledged.append((time.monotonic(), number))
        if stopping is None:
            if time.monotonic() - begun > BEFORE_SECONDS:
                stopping = subprocess.Popen(["docker", "compose", "stop", OLD_LEADER], stdout=subprocess.DEVNULL,
                                            stderr=subprocess.DEVNULL)
        elif end is None and stopping.poll() is not None:
            end = time.monotonic() + AFTER_SECONDS
    client.stdin.close()
    if client.wait() != 0 or stopping.returncode != 0:
        raise SystemExit("the client, or the stop, failed")
    new_leader = await_new_leader()
    pause = max(later[0] - earlier[0] for earlier, later in zip(acknowledged, acknowledged[1:]))
    missing = lost([number for _, number in acknowledged])
    print(f"the leader was stopped, and {new_leader} leads: {len(acknowledged)} writes acknowledged, {repeated} of them made twice, "
          f"{len(missing)} lost, the longest pause {pause * 1000:.0f} ms")
    if missing:
        raise SystemExit(f"acknowledged writes are lost: {missing[:10]} and so on")


if __name__ == "__main__":
    sys.exit(main())
