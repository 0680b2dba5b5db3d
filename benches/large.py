#!/usr/bin/env python3
"""Compares raft-meta with etcd on a large store: fill, overwrite, get, backup, restore and join.

One member serves, so that the processors measure the store. For each step it reports the time, and the processor time, bytes
written and peak anonymous memory of the servers and the restore tool. Build the programs first:

    cargo build --release -p raft-meta --features load

It uses loopback ports 27400 to 27419, and needs about six times the data's size on disk.
"""

import argparse
import json
import os
import re
import shutil
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

STEPS = ("fill", "overwrite", "get", "backup", "restore", "join")
SYSTEMS = ("etcd", "raft-meta")
PATIENCE_SECONDS = 3600
MIB = 1 << 20

Process = subprocess.Popen[bytes]


@dataclass
class Usage:
    processor_seconds: float = 0
    written_bytes: int = 0
    memory_bytes: int = 0

    @staticmethod
    def of(process: Process) -> "Usage | None":
        """Returns `None` if the process has ended."""
        try:
            stat, io, status = (Path(f"/proc/{process.pid}/{name}").read_text() for name in ("stat", "io", "status"))
        except OSError:
            return None
        ticks = sum(map(int, stat.rpartition(")")[2].split()[11:13]))
        # `write_bytes` would count a whole folio of the page cache for each small write.
        written, memory = re.search(r"^wchar: (\d+)", io, re.M), re.search(r"^RssAnon:\s*(\d+)", status, re.M)
        return Usage(ticks / os.sysconf("SC_CLK_TCK"), int(written[1]), int(memory[1]) << 10) if written and memory else None


@dataclass
class Result:
    seconds: float
    usage: Usage
    # For steps that run for a fixed time.
    requests_per_second: float | None

    def speed(self) -> float:
        return self.requests_per_second or 1 / self.seconds

    def __str__(self) -> str:
        pace = f"{self.requests_per_second:,.0f}/s" if self.requests_per_second else f"{self.seconds:.1f} s"
        usage = self.usage
        return f"{pace} | {usage.processor_seconds:.1f} | {usage.written_bytes / MIB:,.0f} | {usage.memory_bytes / MIB:,.0f}"


class System:
    """The processes of one system. Node 1 serves, node 2 joins it, and node 3 is restored."""

    def __init__(self, name: str, options: argparse.Namespace, directory: Path) -> None:
        self.name, self.options, self.directory = name, options, directory
        self.program = options.etcd / "etcd" if name == "etcd" else options.programs / "raft-meta"
        self.processes: list[Process] = []
        self.joiner = ""

    def spawn(self, *command: object) -> Process:
        with (self.directory / "log").open("ab") as log:
            self.processes.append(subprocess.Popen([str(word) for word in command], stdout=log, stderr=log))
        return self.processes[-1]

    def stop_all_but(self, count: int) -> None:
        while len(self.processes) > count:
            self.processes[-1].kill()
            self.processes.pop().wait()

    def start(self, node: int, members: list[int], *flags: str) -> Process:
        client, peer = f"http://127.0.0.1:{27400 + node}", peer_url(node)
        # With a short log, etcd also sends a snapshot to a new member.
        own = ["--snapshot-count", "10000"] if self.name == "etcd" else self.options.flag
        return self.spawn(
            self.program, "--name", f"n{node}", "--data-dir", self.directory / f"n{node}", "--quota-backend-bytes", 1 << 40,
            "--listen-client-urls", client, "--advertise-client-urls", client,
            "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
            "--initial-cluster", ",".join(f"n{member}={peer_url(member)}" for member in members), *own, *flags,
        )  # fmt: skip

    def etcdctl(self, node: int, *words: object) -> str:
        endpoint = f"--endpoints=127.0.0.1:{27400 + node}"
        return run(self.options.etcd / "etcdctl", endpoint, f"--command-timeout={PATIENCE_SECONDS}s", *words)

    def load(self, node: int, kind: str, *flags: object) -> list[float]:
        """Returns the rate, the 99th percentile, the longest time and the count."""
        sizes = ("--keys", self.options.keys, "--value-bytes", self.options.value_bytes)
        said = run(self.options.programs / "meta-load", kind, f"127.0.0.1:{27400 + node}", *sizes, *flags)
        return [float(figure) for figure in said.split()]

    def revision(self, node: int) -> int:
        """Returns 0 while the node does not answer."""
        try:
            return int(json.loads(self.etcdctl(node, "get", "none", "--consistency=s", "-w", "json"))["header"]["revision"])
        except subprocess.CalledProcessError:
            return 0

    def await_revision(self, node: int, wanted: int) -> None:
        end = time.monotonic() + PATIENCE_SECONDS
        while self.revision(node) < wanted:
            if self.processes[-1].poll() is not None or time.monotonic() > end:
                raise SystemExit(f"node {node} of {self.name} has not reached revision {wanted}")
            time.sleep(0.2)

    def fill(self) -> None:
        self.load(1, "fill", "--clients", 4)

    def overwrite(self) -> float:
        return self.load(1, "put", "--seconds", 20)[0]

    def get(self) -> float:
        return self.load(1, "get", "--seconds", 5)[0]

    def backup(self) -> None:
        self.etcdctl(1, "snapshot", "save", self.directory / "backup")

    def restore(self) -> None:
        file, data = self.directory / "backup", self.directory / "n3"
        if self.name == "etcd":
            place = ("--name", "n3", "--initial-cluster", f"n3={peer_url(3)}", "--initial-advertise-peer-urls", peer_url(3))
            tool = self.spawn(self.options.etcd / "etcdutl", "snapshot", "restore", file, "--data-dir", data, *place)
        else:
            tool = self.spawn(self.program, "restore", file, "--data", data, "--id", 3, "--address", peer_url(3).removeprefix("http://"))
        if tool.wait() != 0:
            raise SystemExit(f"the restore of {self.name} has failed")
        self.start(3, [3])
        self.load(3, "first")

    def join(self) -> None:
        self.joiner = self.etcdctl(1, "member", "add", "n2", "--learner", "--peer-urls", peer_url(2)).split()[1]
        wanted = self.revision(1)
        self.start(2, [1, 2], "--initial-cluster-state", "existing")
        self.await_revision(2, wanted)

    def measure(self, step: Callable[[], float | None]) -> Result:
        os.sync()
        before = {process.pid: Usage.of(process) or Usage() for process in self.processes}
        latest, peak = dict(before), Usage()

        def sample() -> None:
            for process in list(self.processes):
                if process.returncode is None and (usage := Usage.of(process)):
                    latest[process.pid], peak.memory_bytes = usage, max(peak.memory_bytes, usage.memory_bytes)

        with repeating(sample, 0.05):
            began = time.monotonic()
            rate = step()
            seconds = time.monotonic() - began
        sample()
        for pid, usage in latest.items():
            peak.processor_seconds += usage.processor_seconds - before.get(pid, Usage()).processor_seconds
            peak.written_bytes += usage.written_bytes - before.get(pid, Usage()).written_bytes
        return Result(seconds, peak, rate)

    def put_latency_during(self, step: Callable[[], object]) -> float:
        """The median of the 99th percentiles of eight clients' puts, over the seconds that `step` takes."""
        percentiles: list[float] = []
        with repeating(lambda: percentiles.append(self.load(1, "put", "--clients", 8, "--seconds", 1)[1]), 0):
            step()
        return sorted(percentiles)[len(percentiles) // 2]


def peer_url(node: int) -> str:
    return f"http://127.0.0.1:{27410 + node}"


def run(*command: object) -> str:
    return subprocess.run([str(word) for word in command], check=True, capture_output=True, text=True).stdout


@contextmanager
def repeating(work: Callable[[], None], pause_seconds: float) -> Iterator[None]:
    ended = threading.Event()

    def repeat() -> None:
        work()
        while not ended.wait(pause_seconds):
            work()

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def run_steps(system: System) -> dict[str, Result]:
    system.start(1, [1])
    system.await_revision(1, 1)
    results = {}
    for step in system.options.steps:
        results[step] = system.measure(getattr(system, step))
        print(f"{system.name} | {step} | {results[step]}", flush=True)
        system.stop_all_but(1)
        shutil.rmtree(system.directory / "n3", ignore_errors=True)
    if system.options.latency:
        if "join" in results:
            system.etcdctl(1, "member", "remove", system.joiner)
            (system.directory / "n2").rename(system.directory / "n2-removed")
        idle, backup, join = map(system.put_latency_during, (lambda: time.sleep(9), system.backup, system.join))
        print(f"{system.name} | p99 of puts: {idle} ms, during a backup {backup} ms, during a join {join} ms", flush=True)
    return results


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("etcd", type=Path, help="the directory with etcd, etcdctl and etcdutl")
    parser.add_argument("--programs", type=Path, default=Path("target/release"), help="the directory with raft-meta and meta-load")
    parser.add_argument("--dir", type=Path, default=Path("target"), help="where the data goes; it must be on a real disk")
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--value-bytes", type=int, default=1_000)
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=SYSTEMS)
    parser.add_argument("--steps", nargs="+", choices=STEPS, default=STEPS, help="fill must come first, and backup before restore")
    parser.add_argument("--latency", action="store_true", help="also measure puts during a second backup and join")
    parser.add_argument("--flag", action="append", default=[], help="for raft-meta's members, as in --flag=--memory-limit=268435456")
    options = parser.parse_args()
    results = {}
    for name in options.systems:
        with tempfile.TemporaryDirectory(prefix="large-", dir=options.dir) as directory:
            system = System(name, options, Path(directory))
            try:
                results[name] = run_steps(system)
            except BaseException:
                print((system.directory / "log").read_text(errors="replace")[-2000:])
                raise
            finally:
                system.stop_all_but(0)
    if len(results) == len(SYSTEMS):
        print("\n| step | speed ratio | raft-meta | CPU s | MiB written | peak MiB | etcd | CPU s | MiB written | peak MiB |")
        print("|---" * 10 + "|")
        for step in options.steps:
            ours, theirs = results["raft-meta"][step], results["etcd"][step]
            print(f"| {step} | {ours.speed() / theirs.speed():.2f} | {ours} | {theirs} |")


if __name__ == "__main__":
    main()
