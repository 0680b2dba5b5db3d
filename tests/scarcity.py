#!/usr/bin/env python3
"""Runs real nodes on small file systems, and fills them again and again.

Each round writes until puts are refused. With the disks full, it reads a backup slowly, kills a node and orders a resize.
Then it deletes most objects, as the error advises. Puts must succeed again without more disk space, the groups must resize,
and no acknowledged write may be lost.

With more than three nodes, the disks are unequal and half of the objects are in one bucket, so some nodes fill long before
the others. The operator then also rebuilds the states that `health` names.

It mounts tmpfs, so run it under `unshare --map-root-user --mount`.
"""

import argparse
import http.client
import itertools
import json
import os
import random
import re
import shutil
import socket
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

WRITERS = 16
BUCKETS = 200
# How long the cluster may take for anything that must happen eventually.
PATIENCE_SECONDS = 300


def until(what: str, is_done: Callable[[], bool]) -> float:
    """Waits for `is_done`, and returns how many seconds that took."""
    begun = time.monotonic()
    while not is_done():
        if time.monotonic() - begun > PATIENCE_SECONDS:
            raise SystemExit(f"gave up after {PATIENCE_SECONDS} s: {what}")
        time.sleep(0.2)
    return time.monotonic() - begun


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


class Cluster:
    def __init__(self, program: Path, work: Path, nodes: int, disk_mib: int) -> None:
        self.program, self.work = program, work
        self.is_uneven = nodes > 3
        self.ports = {node: free_port() for node in range(1, nodes + 1)}
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        for node in self.ports:
            self.disk(node).mkdir()
            size_mib = disk_mib * (7 + node % 3) // 8 if self.is_uneven else disk_mib
            subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size_mib}m", "small", self.disk(node)], check=True)

    def disk(self, node: int) -> Path:
        return self.work / f"disk-{node}"

    def start(self, node: int) -> None:
        members = ",".join(f"{id}=127.0.0.1:{port}" for id, port in self.ports.items())
        with (self.work / f"node-{node}.log").open("ab") as log:
            self.processes[node] = subprocess.Popen([self.program, "serve", str(node), self.disk(node) / "data", members], stderr=log)

    def kill(self, node: int) -> None:
        self.processes[node].kill()
        self.processes.pop(node).wait()

    def least_free_mib(self) -> int:
        return min(shutil.disk_usage(self.disk(node)).free for node in self.ports) >> 20

    def command(self, *words: str) -> subprocess.CompletedProcess[str]:
        endpoints = ",".join(f"127.0.0.1:{port}" for port in self.ports.values())
        environment = {**os.environ, "OBJECTS_ENDPOINTS": endpoints}
        return subprocess.run([self.program, *words], env=environment, capture_output=True, text=True, timeout=2 * PATIENCE_SECONDS)

    def is_back(self, node: int) -> bool:
        """Whether all nodes are ready after a restart of `node`. If that one is left behind, it cannot be until it has space."""
        health = self.command("health")
        if health.returncode == 0:
            return True
        unready = [line for line in health.stdout.splitlines() if not line.endswith(" is ready")]
        is_catching_up = len(unready) == 1 and f":{self.ports[node]}" in unready[0] and "is catching up in" in unready[0]
        if not (self.is_uneven and is_catching_up):
            return False
        with urllib.request.urlopen(f"http://127.0.0.1:{self.ports[node]}/node/v1/status", timeout=30) as status:
            is_left_behind = any("to catch up in" in awaited for awaited in json.load(status)["waiting_for"])
        if is_left_behind:
            print(f"  node {node} is left behind, and so is not ready after its restart", flush=True)
        return is_left_behind

    def succeeds_or_follow_advice(self, *words: str) -> bool:
        if self.command(*words).returncode == 0:
            return True
        health = self.command("health", "--cluster")
        for advice in set(re.findall(r"`\S+ (rebuild-state [^`]+)`", health.stdout + health.stderr)):
            said = self.command(*advice.split())
            print(f"  {advice}: {(said.stdout + said.stderr).strip()}", flush=True)
        return False

    def until_command_succeeds(self, *words: str) -> None:
        try:
            until(" ".join(words), lambda: self.succeeds_or_follow_advice(*words))
        except SystemExit:
            last = self.command(*words)
            print(f"with {self.least_free_mib()} MiB free, the command says: {last.stdout}{last.stderr}")
            raise

    def write(self, command: object) -> str:
        """Returns `done`, or the error's code."""
        connection = http.client.HTTPConnection("127.0.0.1", random.choice(list(self.ports.values())), timeout=30)
        try:
            connection.request("POST", "/node/v1/app/write", json.dumps(command), {"content-type": "application/json"})
            response = connection.getresponse()
            body = response.read()
            return "done" if response.status == 200 else str(json.loads(body)["code"])
        except (OSError, http.client.HTTPException):
            return "no_response"
        finally:
            connection.close()

    def back_up_slowly(self, node: int, seconds: float) -> None:
        """The backup must start. The node may cancel it."""
        connection = http.client.HTTPConnection("127.0.0.1", self.ports[node], timeout=60)
        connection.request("GET", "/node/v1/backup")
        response, end = connection.getresponse(), time.monotonic() + seconds
        if response.status != 200:
            raise SystemExit(f"the backup did not start on a full disk: {response.read()!r}")
        try:
            while time.monotonic() < end and response.read(16 << 10):
                time.sleep(0.2)
        except (OSError, http.client.HTTPException) as error:
            print(f"  the backup ended early: {error!r}")
        connection.close()


class Objects:
    """What the cluster has acknowledged. An object whose put had no clear outcome may or may not exist."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.numbers = cluster, itertools.count()
        self.stored: set[int] = set()
        self.uncertain: set[int] = set()

    def bucket_and_name(self, number: int) -> tuple[str, str]:
        is_in_large_bucket = self.cluster.is_uneven and number % 2 == 0
        bucket = "large" if is_in_large_bucket else f"bucket-{number % BUCKETS}"
        return bucket, f"{number}-".ljust(1000, "n")

    def put(self) -> str:
        number = next(self.numbers)
        bucket, name = self.bucket_and_name(number)
        outcome = self.cluster.write({"Put": {"bucket": bucket, "name": name, "location": "l" * 1000, "expect": "Any"}})
        if outcome == "done":
            self.stored.add(number)
        elif outcome != "refused":
            self.uncertain.add(number)
        return outcome

    def fill(self, _writer: int) -> None:
        done_at = time.monotonic()
        while (outcome := self.put()) != "refused":
            if outcome == "done":
                done_at = time.monotonic()
            elif time.monotonic() - done_at > PATIENCE_SECONDS:
                raise SystemExit(f"puts are neither taken nor refused: {outcome}")

    def delete(self, number: int) -> None:
        bucket, name = self.bucket_and_name(number)
        command = {"Delete": {"bucket": bucket, "name": name, "expect": "Any"}}
        until(f"the deletion of object {number}", lambda: self.cluster.write(command) == "done")
        self.stored.remove(number)

    def verify(self) -> None:
        listed = self.cluster.command("list")
        if listed.returncode != 0:
            raise SystemExit(f"the objects cannot be listed: {listed.stderr}")
        found = {int(line.split()[1].split("-")[0]) for line in listed.stdout.splitlines()}
        lost, unexpected = self.stored - found, found - self.stored - self.uncertain
        if lost or unexpected:
            raise SystemExit(f"lost: {sorted(lost)[:20]}; deleted or refused, but present: {sorted(unexpected)[:20]}")
        self.stored |= found


def one_round(cluster: Cluster, objects: Objects, number: int) -> None:
    groups = (8, 4)[number % 2]
    killed = 1 + number % len(cluster.ports)
    source = 1 + (number + 1) % len(cluster.ports)
    with ThreadPoolExecutor(WRITERS) as writers, ThreadPoolExecutor(1) as reader:
        list(writers.map(objects.fill, range(WRITERS)))
        print(f"round {number}: full with {len(objects.stored)} objects and {cluster.least_free_mib()} MiB free", flush=True)
        cluster.kill(killed)
        cluster.start(killed)
        until("all nodes after a restart", lambda: cluster.is_back(killed))
        # With unequal disks, other nodes may still have space for a split.
        if groups == 8 and not cluster.is_uneven and "MiB" not in (said := cluster.command("groups", "resize", "8")).stderr:
            raise SystemExit(f"a split of full disks was not refused: {said}")
        backup = reader.submit(cluster.back_up_slowly, source, 30)
        list(writers.map(objects.delete, random.sample(sorted(objects.stored), len(objects.stored) * 9 // 10)))
        backup.result()
    took = until("a put after the deletions", lambda: objects.put() == "done")
    cluster.until_command_succeeds("groups", "resize", str(groups))
    cluster.until_command_succeeds("health", "--cluster", "--strict")
    objects.verify()
    print(f"  puts passed {took:.1f} s after the deletions; {groups} groups and {cluster.least_free_mib()} MiB free", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="object-names")
    parser.add_argument("--seconds", type=int, default=1800, help="no round starts after this time")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--disk-mib", type=int, default=256)
    options = parser.parse_args()
    work = Path(tempfile.mkdtemp(prefix="scarcity-"))
    print(f"if this fails, the nodes' logs stay in {work}", flush=True)
    cluster = Cluster(options.program.resolve(), work, options.nodes, options.disk_mib)
    end = time.monotonic() + options.seconds
    try:
        for node in cluster.ports:
            cluster.start(node)
        until("the first start", lambda: cluster.command("health", "--cluster", "--strict").returncode == 0)
        objects = Objects(cluster)
        for number in itertools.takewhile(lambda _: time.monotonic() < end, itertools.count()):
            one_round(cluster, objects, number)
    finally:
        for node in list(cluster.processes):
            cluster.kill(node)
    subprocess.run(["umount", *(cluster.disk(node) for node in cluster.ports)], check=True)
    shutil.rmtree(work)


if __name__ == "__main__":
    main()
