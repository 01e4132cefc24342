"""A build with the next protocol version, which extends every format as docs/internals/protocol.md allows.

After each PONG it sends a HINT, and a GREETING if all members have the new version.
"""

import shutil
from pathlib import Path

from pyredis_cluster.gossip.model.protocol import PROTOCOL_VERSION, PROTOCOL_VERSION_MIN

ROOT = Path(__file__).resolve().parents[2]
PARTS = ("node", "gossip", "client")
"""Folders that are subpackages; `cluster` is the package itself."""
NEXT_VERSION = PROTOCOL_VERSION + 1

INSERTIONS = {
    "gossip/model/protocol.py": {
        f"PROTOCOL_VERSION: Final = {PROTOCOL_VERSION}": " + 1",
        f"PROTOCOL_VERSION_MIN: Final = {PROTOCOL_VERSION_MIN}": f" + {PROTOCOL_VERSION - PROTOCOL_VERSION_MIN}",
    },
    "gossip/model/messages.py": {
        "    PING = 0": "; HINT = 100; GREETING = 101",
        "Kind.BUSY: (),": "Kind.HINT: (str,), Kind.GREETING: (),",
        "copy.offset, copy.flags": ", 7",
        "            message.body": ' + ("body",)',
        "            message.rumors": ' + ((99, "rumor"),), "header"',
    },
    "gossip/model/deltas.py": {"int(RumorKind.RECORD), record.packed": ", 7"},
    "gossip/model/nodes_conf.py": {" minProtocol {PROTOCOL_VERSION_MIN}": " racks a,b"},
    "gossip/core.py": {
        "protocol=PROTOCOL_VERSION": ', extras=("rack " + myself.id[:4],)',
        "Kind.BUSY: self.detector.on_busy,": "Kind.HINT: lambda *_: None, Kind.GREETING: lambda *_: None,",
        "self.outbox.send(source, _PONG, (message.body[0], 0, sender.successor_epoch))": f"""
            self.outbox.send(source, Kind.HINT, ("hint",))
            if self.health.common_protocol() >= {NEXT_VERSION}:
                self.outbox.send(source, Kind.GREETING, ())""",
    },
    "gossip/membership/anti_entropy.py": {"body, *trailer": ', "frame"'},
    "node/config/table.py": {"TLS: tuple[Directive, ...] = (": 'Bool("next-setting", False),'},
    "node/cluster/catalog/model.py": {
        "    removals: int = 0": "; extra: int = 7",
        "    version: int": "; extra: int = 7",
        "    history: Mapping[int, str] = {}": "; extra: int = 7",
    },
    "node/cluster/catalog/store.py": {"saved.epoch, saved.proposal": ", 7"},
    "node/cluster/catalog/local.py": {"self._core.myself.id, known": ", 7", "else catalog, epoch, proposal": ", 7"},
    "node/cluster/gateway/protocol.py": {"    resume_args: Args | None": "; extra: int = 7"},
    "node/commands/cluster/gateway.py": {"backend.boundary.hex().encode()": ' + b" word"'},
    "node/modules/fan_out.py": {"slot_set.encode(answer.slots)": ", 7"},
    "node/replication/primary_link.py": {'yield [b"PING"]': '; yield [b"REPLCONF", b"next-option", b"yes"]'},
}
"""For each file, the code to insert after each anchor."""


def patch_source(name: str) -> str:
    text = (ROOT / name).read_text()
    for anchor, code in INSERTIONS[name].items():
        assert text.count(anchor) == 1, f"{name} needs one {anchor!r}"
        text = text.replace(anchor, anchor + code)
    return text


def write_next_release(package: Path) -> None:
    shutil.copytree(ROOT / "cluster", package)
    for part in PARTS:
        shutil.copytree(ROOT / part, package / part)
    for name in INSERTIONS:
        (package / name).write_text(patch_source(name))
