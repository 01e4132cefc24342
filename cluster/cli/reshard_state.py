"""Save the plan of a running reshard, so that repeating the command resumes it. Progress is read from the cluster."""

import json
from dataclasses import dataclass, replace
from pathlib import Path

from pyredis_cluster.node.storage.codecs.versions import check_version

from .._util.files import write_atomically
from ..errors import OperatorError
from ..local.directory import make_private_directory, remove_private_directory
from ..resharding.reshard import Goal

VERSION = 1


@dataclass(frozen=True, slots=True)
class ReshardRequest:
    """The arguments of a reshard and the goals that were planned for them."""

    sources: tuple[str, ...]
    target: str
    slot_count: int
    goals: tuple[Goal, ...] = ()

    def with_goals(self, goals: tuple[Goal, ...]) -> ReshardRequest:
        """Return a copy with the given goals."""
        return replace(self, goals=goals)

    def has_same_arguments(self, other: ReshardRequest) -> bool:
        """Return whether both requests have the same sources, target and slot count."""
        return (self.sources, self.target, self.slot_count) == (other.sources, other.target, other.slot_count)


def request_path(directory: Path, target: str) -> Path:
    """Return the state file for a target node ID."""
    return directory / f"reshard-{target[:8]}.json"


def save_request(path: Path, request: ReshardRequest) -> None:
    """Write the state file, or raise OSError."""
    make_private_directory(path.parent)
    description = {
        "version": VERSION,
        "sources": request.sources,
        "target": request.target,
        "slot_count": request.slot_count,
        "goals": [{"shard_ids": sorted(goal.shard_ids), "slots": goal.slots} for goal in request.goals],
    }
    write_atomically(path, json.dumps(description) + "\n")


def load_request(path: Path) -> ReshardRequest | None:
    """Return the saved request, or None if there is none. A damaged or later file raises OperatorError."""
    try:
        description = {"version": 1, **json.loads(path.read_text())}
        check_version(path, description["version"], VERSION, OperatorError)
        return ReshardRequest(
            sources=tuple(description["sources"]),
            target=description["target"],
            slot_count=description["slot_count"],
            goals=tuple(Goal(frozenset(goal["shard_ids"]), tuple(goal["slots"])) for goal in description["goals"]),
        )
    except FileNotFoundError:
        return None
    except (ValueError, KeyError, TypeError) as error:
        raise OperatorError(f"{path} is not a valid reshard state file. Remove it and try again.") from error


def delete_request(path: Path) -> None:
    """Delete the state file, and its directory if nothing else is in it."""
    path.unlink(missing_ok=True)
    remove_private_directory(path.parent)
