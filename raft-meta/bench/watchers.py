#!/usr/bin/env python3
"""What 1,000 quiet watchers cost one member of etcd and one of raft-meta. Each watches a prefix of its own.

- The wide deletion: 20,000 keys of 1 KiB that nobody watches are deleted. Then each watcher gets one event, so it has passed them.
- The resumption: the watchers begin at a revision before 30,000 other events, as after a restart of their member.

Prints the member's processor time, and the slowest get of another client meanwhile. Exits with 1 if raft-meta took more processor time.
It speaks gRPC, because etcd serves JSON through a proxy, which would add to its time.

Usage: watchers.py ETCD RAFT_META       It needs Linux and `pip install grpcio`. The data is under TMPDIR.
"""

import asyncio
import os
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any

import grpc  # type: ignore[import-untyped]

WATCHERS, CONNECTIONS, PUTS_IN_A_TXN = 1_000, 20, 125
# Both write to their files some time after they answer. That counts for the load that caused it.
SETTLES_S = 6
LOAD_ENDS_WITHIN_S = 600
# Fields of a WatchResponse.
CREATED, CANCELED, EVENTS = 3, 4, 11


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def message(*fields: bytes | int | None) -> bytes:
    """A protocol buffer with these fields, numbered from 1."""
    encoded = b""
    for number, value in enumerate(fields, 1):
        if isinstance(value, int):
            encoded += varint(number << 3) + varint(value)
        elif value is not None:
            encoded += varint(number << 3 | 2) + varint(len(value)) + value
    return encoded


def field_numbers(encoded: bytes) -> Iterator[int]:
    """Of a protocol buffer that has only varints and fields with a length."""
    at = 0

    def take() -> int:
        nonlocal at
        at += 1
        byte = encoded[at - 1]
        return byte if byte < 128 else byte & 127 | take() << 7

    while at < len(encoded):
        tag, value = take(), take()
        at += value if tag & 7 == 2 else 0
        yield tag >> 3


async def until(stream: Any, field: int) -> None:  # noqa: ANN401
    while field not in (found := set(field_numbers(await stream.read()))):
        assert CANCELED not in found, "the member has canceled a watcher"


class Member:
    def __init__(self, pid: int, address: str) -> None:
        self.pid = pid
        # Without a pool of its own, each channel would use the same connection.
        options = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
        self.channels = [grpc.aio.insecure_channel(address, options) for _ in range(CONNECTIONS + 2)]
        self.writer, self.reader, *self.watching = self.channels

    def processor_s(self) -> float:
        user, system = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()[11:13]
        return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")

    async def get(self) -> None:
        await self.reader.unary_unary("/etcdserverpb.KV/Range")(message(b"other"), wait_for_ready=True)

    async def fill(self, keys: list[bytes], value_bytes: int) -> None:
        for at in range(0, len(keys), PUTS_IN_A_TXN):
            puts = (message(None, message(None, message(key, bytes(value_bytes)))) for key in keys[at : at + PUTS_IN_A_TXN])
            await self.writer.unary_unary("/etcdserverpb.KV/Txn")(b"".join(puts))

    async def fill_watched(self) -> None:
        await self.fill([b"config/%d/a" % number for number in range(WATCHERS)], 1)

    async def watch(self, revision: int) -> list[Any]:
        streams = [self.watching[number % CONNECTIONS].stream_stream("/etcdserverpb.Watch/Watch")() for number in range(WATCHERS)]
        creations = (message(message(b"config/%d/" % number, b"config/%d0" % number, revision)) for number in range(WATCHERS))
        await asyncio.gather(*(stream.write(creation) for stream, creation in zip(streams, creations, strict=True)))
        return streams

    async def measure(self, load: Callable[[], Awaitable[None]]) -> tuple[float, float]:
        """The processor time of the load, and the slowest get during it, in seconds."""
        await asyncio.gather(asyncio.sleep(SETTLES_S), *(channel.channel_ready() for channel in self.channels))
        before, slowest, running = self.processor_s(), 0.0, asyncio.ensure_future(load())
        while not running.done():
            start = time.monotonic()
            await self.get()
            slowest = max(slowest, time.monotonic() - start)
            await asyncio.sleep(0.05)
        await running
        await asyncio.sleep(SETTLES_S)
        return self.processor_s() - before, slowest


async def wide_deletion(member: Member) -> tuple[float, float]:
    await member.fill([b"jobs/%07d" % number for number in range(20_000)], 1024)
    streams = await member.watch(0)
    await asyncio.gather(*(until(stream, CREATED) for stream in streams))

    async def load() -> None:
        await member.writer.unary_unary("/etcdserverpb.KV/DeleteRange")(message(b"jobs/", b"jobs0"))
        await member.fill_watched()
        await asyncio.gather(*(until(stream, EVENTS) for stream in streams))

    return await member.measure(load)


async def resumption(member: Member) -> tuple[float, float]:
    await member.fill([b"jobs/%07d" % number for number in range(30_000)], 256)
    await member.fill_watched()

    async def load() -> None:
        await asyncio.gather(*(until(stream, EVENTS) for stream in await member.watch(2)))

    return await member.measure(load)


async def run(program: str, story: Callable[[Member], Awaitable[tuple[float, float]]]) -> tuple[float, float]:
    # A loopback address of its own, so that it meets no other server.
    host = f"127.{random.randint(1, 250)}.{random.randint(0, 250)}.{random.randint(1, 250)}"
    clients, peers = f"http://{host}:7611", f"http://{host}:7621"
    flags = [f"--listen-client-urls={clients}", f"--advertise-client-urls={clients}", f"--listen-peer-urls={peers}"]
    flags += [f"--initial-advertise-peer-urls={peers}", f"--initial-cluster=default={peers}", "--log-level=error"]
    with tempfile.TemporaryDirectory() as data:
        environment = {"PATH": os.environ["PATH"]}
        process = subprocess.Popen([program, f"--data-dir={data}", *flags], env=environment, stdin=subprocess.DEVNULL)
        member = Member(process.pid, f"{host}:7611")
        try:
            await asyncio.wait_for(member.get(), 60)
            return await asyncio.wait_for(story(member), LOAD_ENDS_WITHIN_S)
        finally:
            process.kill()
            process.wait()
            await asyncio.gather(*(channel.close() for channel in member.channels))


async def main(etcd: str, raft_meta: str) -> int:
    print("| 1,000 watchers | raft-meta: processor, s | etcd's | raft-meta: slowest get, s | etcd's |\n|---|---|---|---|---|")
    is_slower = False
    for name, story in [("the wide deletion", wide_deletion), ("the resumption", resumption)]:
        (theirs, their_get), (ours, our_get) = await run(etcd, story), await run(raft_meta, story)
        print(f"| {name} | {ours:.2f} | {theirs:.2f} | {our_get:.3f} | {their_get:.3f} |", flush=True)
        is_slower |= ours > theirs
    return int(is_slower)


if len(sys.argv) != 3:
    sys.exit(__doc__)
sys.exit(asyncio.run(main(*sys.argv[1:])))
