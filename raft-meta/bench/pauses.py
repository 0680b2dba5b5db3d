"""For `pauses.sh`: reads the output of `perf script`, and prints what ran while the load sent no request.

The argument is the process id of the leader.
"""

import re
import sys
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import pairwise

LINE = re.compile(r"\s*(?P<name>.+?)\s+(?P<process>\d+)/(?P<thread>\d+)\s+(?P<time>[\d.]+):\s+(?P<event>\S+):")
PAUSES_SHOWN = 5
# The script samples each processor 500 times a second.
SAMPLE_MS = 2


@dataclass
class Call:
    """A system call on a file. Times are in seconds."""

    thread: str
    name: str
    start: float
    end: float


@dataclass
class Trace:
    """When the load wrote to a socket, the calls on files, and which thread ran at each sample."""

    requests: list[float] = field(default_factory=list)
    calls: list[Call] = field(default_factory=list)
    samples: list[tuple[float, str]] = field(default_factory=list)


def read(lines: Iterable[str], leader: str) -> Trace:
    trace = Trace()
    entered: dict[str, float] = {}
    for found in filter(None, map(LINE.match, lines)):
        time, event = float(found["time"]), found["event"]
        thread = found["name"] + (" of the leader" if found["process"] == leader else "")
        if event.startswith("cpu-clock"):
            trace.samples.append((time, "idle" if found["process"] == "0" else thread))
        elif event.endswith(("writev", "sendto")):
            if found["name"] == "meta-load":
                trace.requests.append(time)
        elif "sys_enter_" in event:
            entered[found["thread"]] = time
        elif found["thread"] in entered:
            trace.calls.append(Call(thread, event.partition("sys_exit_")[2], entered.pop(found["thread"]), time))
    return trace


def describe(trace: Trace, start: float, end: float) -> None:
    """Prints the calls that took a sixth of the pause or more, and the threads that had the processors."""
    print(f"a pause of {(end - start) * 1e3:.1f} ms, {start - trace.requests[0]:.3f} s after the first request")
    for call in trace.calls:
        if min(call.end, end) - max(call.start, start) >= (end - start) / 6:
            print(f"    {call.thread}: {call.name} from {(call.start - start) * 1e3:.1f} to {(call.end - start) * 1e3:.1f} ms")
    ran = Counter(thread for time, thread in trace.samples if start < time < end)
    print("    processors:", ", ".join(f"{thread} {count * SAMPLE_MS} ms" for thread, count in ran.most_common(5)))


def main() -> None:
    trace = read(sys.stdin, leader=sys.argv[1])
    pauses = sorted(pairwise(trace.requests), key=lambda pause: pause[1] - pause[0], reverse=True)
    if not pauses:
        sys.exit("the trace has no requests of meta-load")
    for start, end in pauses[:PAUSES_SHOWN]:
        describe(trace, start, end)


if __name__ == "__main__":
    main()
