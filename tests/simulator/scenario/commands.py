"""The commands of the scenario language.

Each takes the stage and the rest of its line, and raises ValueError if that is invalid. The docstrings show examples.
"""

import re
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING

from pyredis_cluster.gossip import admin
from pyredis_cluster.gossip.core import ClusterCore
from pyredis_cluster.gossip.model.config import ClusterConfig
from pyredis_cluster.gossip.model.effects import Send
from pyredis_cluster.gossip.model.errors import AnswerPending, ClusterError
from pyredis_cluster.gossip.model.member import NOFAILOVER
from pyredis_cluster.gossip.model.messages import Kind, RumorKind

from ..moves import SlotMove
from .conditions import condition, slots_of
from .events import DETAILS, MESSAGES
from .stage import KEPT_MAX, Rule, Stage

if TYPE_CHECKING:
    from ..hosts import SimNode

STEP_MS = 10.0
"""How often `expect` checks its condition."""
FOREVER_MS = 1e9
REFUSAL_MS = 1.0
EPOCH_WAIT_MS = 10.0
"""How long `reshard` waits for its epoch."""
VOTE_ATTEMPTS = 20
_RECORDS = (RumorKind.RECORD, RumorKind.NOTICE, RumorKind.DELTA)


def _match(pattern: str, text: str, usage: str) -> tuple[str, ...]:
    found = re.fullmatch(pattern, text)
    if found is None:
        raise ValueError(f"usage: {usage}")
    return found.groups()


def _duration_ms(text: str) -> float:
    number, unit = _match(r"([\d.]+)(ms|s)", text, "a time is 500ms or 2s")
    return float(number) * (1000 if unit == "s" else 1)


def _core(node: SimNode) -> ClusterCore:
    if node.core is None:
        raise ValueError("the process is down")
    return node.core


# Processes


def cluster(stage: Stage, rest: str) -> None:
    """`cluster primaries=3 replicas=1 [setting=value ...]` creates a cluster and runs it for a second."""
    given = dict(word.split("=", 1) for word in rest.split())
    primaries, replicas = int(given.pop("primaries")), int(given.pop("replicas", "0"))
    config = ClusterConfig()
    _apply_settings(config, given)
    stage.create_cluster(config, primaries * (1 + replicas), replicas)
    stage.simulation.run(1000)


def _apply_settings(config: ClusterConfig, given: dict[str, str]) -> None:
    for name, value in given.items():
        field_name = name.replace("-", "_")
        old = getattr(config, field_name, None)
        if not isinstance(old, int):
            raise ValueError(f"no such setting: {name}")
        setattr(config, field_name, value == "yes" if isinstance(old, bool) else int(value))


def config(stage: Stage, rest: str) -> None:
    """`config d replica-no-failover=yes replica-priority=10` runs CONFIG SET."""
    names, settings = _match(r"(\S+) (.+)", rest, "config d name=value ...")
    given = dict(word.split("=", 1) for word in settings.split())
    priority = given.pop("replica-priority", None)
    for node in stage.nodes(names):
        core = _core(node)
        _apply_settings(core.config, given)
        record = core.myself.record
        flags = record.flags & ~NOFAILOVER | (NOFAILOVER if core.config.replica_no_failover else 0)
        fields = {"flags": flags, "priority": record.priority if priority is None else int(priority)}
        if fields != {"flags": record.flags, "priority": record.priority}:
            core.advance(node.clock())
            core.change_self(**fields)
            node.apply()


def start(stage: Stage, rest: str) -> None:
    """`start g [witness]` starts a new node that is not a member yet."""
    name, witness = _match(r"(\w)( witness)?", rest, "start g [witness]")
    node = stage.add_node(witness=bool(witness))
    if stage.name(node) != name:
        raise ValueError(f"the next node is {stage.name(node)}")


def tick(stage: Stage, rest: str) -> None:
    """`tick 500ms` advances time."""
    stage.simulation.run(_duration_ms(rest))


def kill(stage: Stage, rest: str) -> None:
    """`kill a,b` kills processes, whose ports then refuse datagrams."""
    for node in stage.nodes(rest):
        stage.simulation.crash(node)
        stage.observer.on_process_died(node)


def stop(stage: Stage, rest: str) -> None:
    """`stop a` runs SHUTDOWN NOW with a final save."""
    for node in stage.nodes(rest):
        node.announce_stop()
    kill(stage, rest)


def restart(stage: Stage, rest: str) -> None:
    """`restart a,b [disk=2-old|torn] [data=lost|2-old]` starts processes again.

    `disk` rolls nodes.conf back by that many writes or cuts off its last line. `data` empties the dataset, or
    rolls it back by that many writes.
    """
    names, disk, data = _match(
        r"(\S+)(?: disk=(\d-old|torn))?(?: data=(\d-old|lost))?", rest, "restart a,b [disk=2-old|torn] [data=lost]"
    )
    for node in stage.nodes(names):
        if node.core is not None:
            raise ValueError("the process is running")
        if disk == "torn":
            node.nodes_file.text = node.nodes_file.text[: node.nodes_file.text.rindex("vars ")]
        elif disk:
            older = [text for text in stage.disks.get(node.id, []) if text != node.nodes_file.text]
            writes = int(disk[0])
            if len(older) < writes:
                raise ValueError("nodes.conf has no such old version")
            node.nodes_file.text = older[-writes]
        if data == "lost":
            node.lose_data()
        elif data:
            node.lose_writes(int(data[0]))
        if node.nodes_file.is_corrupt():
            stage.observer.add_event(node, "does not start: its nodes.conf is torn")
        else:
            stage.simulation.restart(node)


def freeze(stage: Stage, rest: str) -> None:
    """`freeze b [5s]` sends SIGSTOP, and SIGCONT after the given time."""
    names, duration = _match(r"(\S+)(?: (\S+))?", rest, "freeze b [5s]")
    for node in stage.nodes(names):
        stage.simulation.pause(node, _duration_ms(duration) if duration else FOREVER_MS)


def thaw(stage: Stage, rest: str) -> None:
    """`thaw b` sends SIGCONT."""
    for node in stage.nodes(rest):
        stage.simulation.resume(node)


def stall(stage: Stage, rest: str) -> None:
    """`stall e` blocks a replica's replication link, but not its bus."""
    for node in stage.nodes(rest):
        node.replication.stall()


# Network


def partition(stage: Stage, rest: str) -> None:
    """`partition a,b | c,d,e,f` drops all traffic between the groups."""
    sides = [stage.nodes(side.strip()) for side in rest.split("|")]
    for near in sides:
        for far in sides:
            if near is not far:
                stage.simulation.cut(near, far, FOREVER_MS)


def cut(stage: Stage, rest: str) -> None:
    """`cut a -> b,c` drops all traffic in one direction."""
    sources, targets = _match(r"(\S+) -> (\S+)", rest, "cut a -> b,c")
    for source in stage.nodes(sources):
        others = [node for node in stage.nodes(targets) if node is not source]
        stage.simulation.cut([source], others, FOREVER_MS)


def heal(stage: Stage, rest: str) -> None:
    """`heal` ends all partitions and datagram rules."""
    if rest:
        raise ValueError("usage: heal")
    stage.simulation.heal()
    stage.rules.clear()


def _add_rule(stage: Stage, rest: str, action: Callable[[SimNode, Send], list[Send]]) -> None:
    kind, sources, targets, left = _match(
        r"(\S+) from (\S+) to (\S+)(?: next (\d+))?", rest, "... AUTH_ACK|any from c to d [next 2]"
    )
    stage.rules.append(
        Rule(
            action,
            None if kind == "any" else Kind[kind],
            {node.id for node in stage.nodes(sources)},
            {node.id for node in stage.nodes(targets)},
            int(left) if left else None,
        )
    )


def drop(stage: Stage, rest: str) -> None:
    """`drop AUTH_ACK from c to d [next 2]` drops datagrams. `any` matches every kind and `all` every node."""
    _add_rule(stage, rest, lambda source, send: [])


def duplicate(stage: Stage, rest: str) -> None:
    """`duplicate REPORT from c to d [next 2]` delivers datagrams twice."""
    _add_rule(stage, rest, lambda source, send: [send, send])


def strip(stage: Stage, rest: str) -> None:
    """`strip REPORT from b to d [next 2]` removes the piggybacked records from datagrams."""

    def without_records(source: SimNode, send: Send) -> list[Send]:
        rumors = tuple(rumor for rumor in send.message.rumors if rumor[0] not in _RECORDS)
        return [Send(send.address, replace(send.message, rumors=rumors))]

    _add_rule(stage, rest, without_records)


def delay(stage: Stage, rest: str) -> None:
    """`delay 300ms AUTH_ACK from c to d [next 2]` delays datagrams."""
    duration, rest = _match(r"(\S+) (.+)", rest, "delay 300ms AUTH_ACK from c to d [next 2]")
    wait_ms = _duration_ms(duration)

    def later(source: SimNode, send: Send) -> list[Send]:
        simulation = stage.simulation
        simulation.at(simulation.now_ms + wait_ms, lambda: simulation.transmit(source, send))
        return []

    _add_rule(stage, rest, later)


def keep(stage: Stage, rest: str) -> None:
    """`keep REPORT from b to c [next 2]` records datagrams for `replay`."""

    def copy(source: SimNode, send: Send) -> list[Send]:
        if len(stage.kept) < KEPT_MAX:
            stage.kept.append((source, send))
        return [send]

    _add_rule(stage, rest, copy)


def replay(stage: Stage, rest: str) -> None:
    """`replay` sends the recorded datagrams again."""
    if rest or not stage.kept:
        raise ValueError("usage: replay, after keep")
    for source, send in stage.kept:
        stage.simulation.transmit(source, send)


def refuse(stage: Stage, rest: str) -> None:
    """`refuse a to b,c` makes a firewall reject the datagrams that b and c send to a."""
    subject, observers = _match(r"(\S+) to (\S+)", rest, "refuse a to b,c")

    def reject_datagram(source: SimNode, send: Send) -> list[Send]:
        def report_refusal() -> None:
            if source.running and source.core is not None:
                source.core.on_refused(send.address, send.message.probe, source.clock())
                source.apply()

        stage.simulation.at(stage.simulation.now_ms + REFUSAL_MS, report_refusal)
        return []

    _add_rule(stage, f"any from {observers} to {subject}", reject_datagram)


# Admin commands


def _operate(node: SimNode, act: Callable[[ClusterCore, float], object]) -> None:
    try:
        act(_core(node), node.clock())
    except ClusterError as error:
        raise ValueError(str(error)) from error
    node.apply()


def _operate_when_granted(stage: Stage, node: SimNode, act: Callable[[ClusterCore, float], object]) -> None:
    """Repeat a command while it waits for votes, and then give up, as a node does."""
    for _ in range(VOTE_ATTEMPTS):
        try:
            _operate(node, act)
            return
        except ValueError as error:
            if not isinstance(error.__cause__, AnswerPending):
                raise
        node.apply()
        stage.simulation.run(STEP_MS)


def failover(stage: Stage, rest: str) -> None:
    """`failover d [force|takeover]` runs CLUSTER FAILOVER."""
    name, mode = _match(r"(\w)(?: (force|takeover))?", rest, "failover d [force|takeover]")
    node = stage.node(name)
    if mode == "takeover":
        stage.simulation.takeovers.add(node.id)
    _operate(node, lambda core, now_ms: admin.failover(core, mode or "", now_ms))


def meet(stage: Stage, rest: str) -> None:
    """`meet g at a` runs CLUSTER MEET on a."""
    name, at = _match(r"(\w) at (\w)", rest, "meet g at a")
    host, bus_port = stage.node(name).address
    _operate(stage.node(at), lambda core, now_ms: admin.meet(core, host, 7000, bus_port, now_ms))


def forget(stage: Stage, rest: str) -> None:
    """`forget g at a` runs CLUSTER FORGET on a."""
    name, at = _match(r"(\w) at (\w)", rest, "forget g at a")
    node_id = stage.node(name).id
    _operate(stage.node(at), lambda core, now_ms: admin.forget(core, node_id, now_ms))


def add(stage: Stage, rest: str) -> None:
    """`add 0-99 at a` runs CLUSTER ADDSLOTSRANGE on a, which does nothing if no majority grants an epoch."""
    first, last, at = _match(r"(\d+)-(\d+) at (\w)", rest, "add 0-99 at a")
    slots, node = range(int(first), int(last) + 1), stage.node(at)

    def act(core: ClusterCore, now_ms: float) -> None:
        admin.outrank_unseen_claims(core, slots, now_ms, may_wait=True)
        admin.add_slots(core, slots, now_ms)

    _operate_when_granted(stage, node, act)


def reset(stage: Stage, rest: str) -> None:
    """`reset g [soft]` runs CLUSTER RESET, by default HARD. The letter then names the new node."""
    name, soft = _match(r"(\w)(?: (soft))?", rest, "reset g [soft]")
    node = stage.node(name)

    def act(core: ClusterCore, now_ms: float) -> None:
        admin.reset(core, hard=not soft, has_keys=False, now_ms=now_ms)
        if not soft:
            node.on_hard_reset()

    _operate(node, act)


def bump(stage: Stage, rest: str) -> None:
    """`bump a` runs CLUSTER BUMPEPOCH, which does nothing if no majority grants an epoch."""
    _operate_when_granted(stage, stage.node(rest), admin.bump_epoch)


def replicate(stage: Stage, rest: str) -> None:
    """`replicate g of a` runs CLUSTER REPLICATE on g."""
    name, primary = _match(r"(\w) of (\w)", rest, "replicate g of a")
    node_id = stage.node(primary).id
    _operate(
        stage.node(name),
        lambda core, now_ms: admin.replicate(core, node_id, has_keys=False, now_ms=now_ms),
    )


def reshard(stage: Stage, rest: str) -> None:
    """`reshard 0-99 from a to b` starts the handoff of an atomic slot migration.

    It returns once a has reserved an epoch, or after 10 ms. The claim follows 0.5 ms later, and reaches a after 1 ms.
    """
    slots, source, target = _match(r"(\S+) from (\w) to (\w)", rest, "reshard 0-99 from a to b")
    simulation = stage.simulation
    move = SlotMove(simulation, stage.node(source), stage.node(target), slots_of(slots))
    if not move.start(stream_ms=0.0):
        raise ValueError("the migration cannot start")
    end_ms = simulation.now_ms + EPOCH_WAIT_MS
    while not move.is_handing_off and simulation.now_ms < end_ms:
        simulation.run(EPOCH_WAIT_MS / 100)


# Output and expectations


def show(stage: Stage, rest: str) -> None:
    """`show votes,reports` adds those events to the output."""
    for detail in rest.split(","):
        if detail not in DETAILS:
            raise ValueError(f"one of {', '.join(DETAILS)}")
        stage.observer.details.add(detail)


def trace(stage: Stage, rest: str) -> None:
    """`trace on|off` controls whether every datagram is shown."""
    (mode,) = _match(r"(on|off)", rest, "trace on|off")
    (stage.observer.details.add if mode == "on" else stage.observer.details.discard)(MESSAGES)


def expect(stage: Stage, rest: str) -> None:
    """`expect [within 1s:|for 5s:] [not] CONDITION` checks one of `conditions.CONDITIONS`."""
    how, duration, sentence = _match(r"(?:(within|for) (\S+): )?(.+)", rest, "expect [within 1s:|for 1s:] d is primary")
    holds = condition(stage, sentence)
    end_ms = stage.simulation.now_ms + (_duration_ms(duration) if duration else 0)
    while True:
        if holds():
            if how != "for" or stage.simulation.now_ms >= end_ms:
                return
        elif how != "within" or stage.simulation.now_ms >= end_ms:
            raise ValueError("expectation failed")
        stage.simulation.run(STEP_MS)


COMMANDS: dict[str, Callable[[Stage, str], None]] = {
    command.__name__: command
    for command in (
        cluster, config, start, tick, kill, stop, restart, freeze, thaw, stall,
        partition, cut, heal, drop, duplicate, strip, delay, keep, replay, refuse,
        failover, meet, forget, add, reset, bump, replicate, reshard, show, trace, expect,
    )
}  # fmt: skip
