"""Has a release compute the digest of each replica at the last entry of its log.

`moso-node verify` prints the digest of a stored state, but a killed node has stored only an older one. So a copy of the
node is told that its whole log is committed, and runs alone: it applies the log, and cannot add to it.
"""

import json
import re
import shutil
import signal
import struct
import time
from pathlib import Path
from typing import Any

from cluster import NODES, Cluster, eventually, run

MARKER = 0x9D0CA7E5


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return crc ^ 0xFFFFFFFF


def commit_all(data: Path, logs: list[Any]) -> None:
    """Appends a batch of hard states to the newest segment. `node/store/src/log/format.rs` describes the format."""
    path = max((data / "log").glob("*.seg"), key=lambda path: path.read_bytes()[8:16])
    segment, at = bytearray(path.read_bytes()), 8192

    def head(items: bytes) -> bytes:
        place, length = bytes(segment[8:24]) + struct.pack(">Q", at), struct.pack(">I", len(items))
        return struct.pack(">I4sII", MARKER, length, crc32c(place + items), crc32c(place + length))

    while True:
        length = int.from_bytes(segment[at + 4 : at + 8])
        if segment[at : at + 16] != head(bytes(segment[at + 16 : at + 16 + length])):
            break
        at += 16 + (length + 15) // 16 * 16
    items = b"".join(struct.pack(">BHQQQ", 1, log["shard"], log["term"], log["vote"], log["last"]) for log in logs)
    segment[at : at + 16 + len(items)] = head(items) + items
    path.write_bytes(segment)


def states(programs: Path, data: Path) -> dict[int, tuple[int, str]]:
    """The applied index and the digest of each shard's stored state."""
    report = run(programs / "moso-node", "verify", data)
    found = re.findall(r"shard (\d+): replica \d+, applied (\d+) .*digest (\w+)", report)
    return {int(shard): (int(index), digest) for shard, index, digest in found}


def of_node(cluster: Cluster, node: int, level: int) -> list[Any]:
    data = cluster.folder / f"node-{node}"
    lines = [json.loads(line) for line in run(cluster.programs / "moso-node", "dump", data, "--log", "--json").splitlines()]
    logs, entries = ([line for line in lines if line["what"] == what] for what in ("log", "entry"))
    before = states(cluster.programs, data)
    commit_all(data, logs)

    def apply() -> dict[int, tuple[int, str]] | None:
        # A node without a leader does not tell how far it has got.
        cluster.start([node], level)
        eventually("the node answers", lambda: cluster.view(node))
        time.sleep(1)
        cluster.stop([node], signal.SIGTERM)
        stored = states(cluster.programs, data)
        # A new leader's empty entry changes nothing, so the state may not record it.
        return stored if all(entry["index"] <= stored[entry["shard"]][0] for entry in entries if entry["bytes"]) else None

    after = eventually("the log is applied", apply)
    ends = {entry["shard"]: {"index": entry["index"], "term": entry["term"]} for entry in entries}
    return [
        {"node": node, "shard": shard, "stored": before[shard][0], **end, "digest": after[shard][1]} for shard, end in ends.items()
    ]


def digests(programs: Path, killed: Path, copy: Path, level: int) -> list[Any]:
    with Cluster(programs, shutil.copytree(killed, copy)) as cluster:
        return [replica for node in NODES for replica in of_node(cluster, node, level)]
