"""Parse and check the options that FT.AGGREGATE and FT.HYBRID share."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Final

from pyredis_cluster.node.modules.api import CommandError, decode_text

from ..arguments import Arguments
from .cursors import CursorOptions
from .expressions import MATCHED_TERMS
from .rows import Select, parse_property, parse_sort_keys, take_limit
from .steps import Apply, Filter, Group, Step

KEY: Final = b"__key"
SCORE: Final = b"__score"

DEFAULT_LIMIT: Final = 10
STEPS_MAX: Final = 256
GROUP_STEPS_MAX: Final = 32
"""Each can nest values more deeply."""
PROPERTIES_MAX: Final = 1024
EXPRESSIONS_MAX_BYTES: Final = 32 << 10


@dataclass
class Pipeline:
    """What to load for each match, and what to do with the rows.

    Attributes:
        loads: The source of each loaded property: an attribute, hash field, JSONPath, distance, `KEY` or `SCORE`.
        inputs: The loaded properties that steps read. The others are loaded only for the rows that a shard returns.
    """

    loads: dict[bytes, bytes] = field(default_factory=dict)
    loads_all: bool = False
    inputs: set[bytes] = field(default_factory=set)
    steps: list[Step] = field(default_factory=list)
    cursor: CursorOptions | None = None

    def parse_option(self, option: str, args: Arguments) -> bool:
        """Take the arguments of an option whose keyword has been read. Return False if it is not a pipeline's."""
        match option:
            case "LOAD":
                self._parse_load(args)
            case "APPLY":
                expression = args.take(option)
                self.steps.append(Apply(expression, args.take("AS") if args.accept("AS") else expression))
            case "FILTER":
                self.steps.append(Filter(args.take(option)))
            case "GROUPBY":
                self.steps.append(_parse_group(args))
            case "SORTBY":
                keys = parse_sort_keys(args.take_counted(option))
                self.steps.append(Select(keys, stop=(args.take_integer("MAX") or None) if args.accept("MAX") else None))
            case "LIMIT":
                self.add_limit(take_limit(args))
            case "WITHCURSOR":
                self.cursor = CursorOptions.take(args)
            case _:
                return False
        _check_count(len(self.steps), STEPS_MAX, "steps")
        return True

    def _parse_load(self, args: Arguments) -> None:
        if any(isinstance(step, Group) for step in self.steps):
            raise CommandError("LOAD cannot be applied after projectors or reducers")
        if args.accept("*"):
            self.loads_all = True
            return
        fields = Arguments(args.take_counted("LOAD"))
        while fields:
            source = parse_property(fields.take("LOAD"))
            self.loads[fields.take("LOAD path AS name") if fields.accept("AS") else source] = source
        _check_count(len(self.loads), PROPERTIES_MAX, "loaded fields")

    def add_limit(self, limit: Select) -> None:
        """Append a LIMIT, and let the steps before it drop the rows that cannot reach it."""
        index = len(self.steps)
        while index and isinstance(self.steps[index - 1], Apply):
            index -= 1
        self.steps.insert(index, limit)
        if index and isinstance(sort := self.steps[index - 1], Select) and sort.stop is None:
            self.steps[index - 1] = sort._replace(stop=limit.stop)

    def list_final_selections(self) -> list[Select]:
        """Return the SORTBY and LIMIT steps after the last GROUPBY."""
        start = max((index for index, step in enumerate(self.steps) if isinstance(step, Group)), default=0)
        return [step for step in self.steps[start:] if isinstance(step, Select)]

    def resolve(self, attributes: Collection[bytes], parameters: Mapping[bytes, bytes]) -> None:
        """Fill in `inputs`, and load the attributes that steps read. Raise CommandError if a step is invalid."""
        length = sum(len(step.expression) for step in self.steps if isinstance(step, Apply | Filter))
        _check_count(length, EXPRESSIONS_MAX_BYTES, "bytes of expressions")
        _check_count(sum(isinstance(step, Group) for step in self.steps), GROUP_STEPS_MAX, "GROUPBY steps")
        computed, is_grouped = set[bytes](), False
        for step in self.steps:
            for name in step.list_inputs(parameters):
                if name == b"*":  # COLLECT's name for all properties.
                    self.inputs.update(self.loads)
                elif name not in computed:
                    is_known = name in self.loads or name in attributes or name in (KEY, MATCHED_TERMS)
                    if is_grouped or not (is_known or (self.loads_all and name != SCORE)):
                        raise CommandError(f"Property `{decode_text(name)}` not loaded nor in pipeline")
                    self.loads.setdefault(name, name)
                    self.inputs.add(name)
            if isinstance(step, Apply):
                computed.add(step.name)
            elif isinstance(step, Group):
                computed, is_grouped = {*step.names, *step.reductions}, True
        _check_count(len(self.loads), PROPERTIES_MAX, "loaded fields")


def _parse_group(args: Arguments) -> Group:
    group = Group([*dict.fromkeys(map(parse_property, args.take_counted("GROUPBY")))], {})
    _check_count(len(group.names), PROPERTIES_MAX, "properties in a GROUPBY")
    while args.accept("REDUCE"):
        function, words = args.take("REDUCE"), args.take_counted("REDUCE")
        generated = b"__generated_alias" + (function + b",".join(map(parse_property, words))).lower()
        name = args.take("AS") if args.accept("AS") else generated
        if name in group.reductions or name in group.names:
            raise CommandError(f"Property `{decode_text(name)}` specified more than once")
        group.reductions[name] = [function, *words]
        _check_count(len(group.reductions), PROPERTIES_MAX, "reducers in a GROUPBY")
    return group


def _check_count(count: int, limit: int, things: str) -> None:
    if count > limit:
        raise CommandError(f"A pipeline is limited to {limit} {things}")
