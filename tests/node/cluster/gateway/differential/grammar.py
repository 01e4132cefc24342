"""Generate mostly valid commands from the syntax lines behind COMMAND DOCS.

A command is a string of space-separated words, so that a shrunk example is readable. Words such as `$big` are
placeholders for `CONSTANTS`; `$id0` is the ID of client 0.
"""

import re
from collections.abc import Sequence
from functools import cache
from hashlib import sha1

from hypothesis import strategies as st
from pyredis_cluster.node.commands.table import discover
from pyredis_cluster.node.execution.command import Command
from pyredis_cluster.node.execution.syntax import Argument, parse_syntax

TABLE = discover()
NOT_GENERATED = {"pfselftest": "takes seconds of CPU time and has no arguments"}
COMMANDS = {command.name: command for command in TABLE.each() if command.name not in NOT_GENERATED}

SCRIPTS = {
    "get": b"return redis.call('GET', KEYS[1])",
    "incr": b"return {redis.call('INCR', KEYS[1]), KEYS, ARGV}",
    "types": b"redis.setresp(3) return {true, {double=1.5}, {map={a=1}}, {err='ASK 1 x:1'}}",
    "tryagain": b"redis.call('INCR', KEYS[1]) return redis.error_reply('TRYAGAIN x')",
    "moved": b"redis.call('INCR', KEYS[1]) return redis.error_reply('MOVED 1 127.0.0.1:1')",
    "dbsize": b"return redis.call('DBSIZE')",
    "broken": b"return (",
}
CONSTANTS = {
    "$empty": b"",
    "$binary": b"\x00\xff\r\n-MOVED 1 x:1\r\n",
    "$big": b"0123456789" * 7000,
    "$library": b"""#!lua name=lib
        redis.register_function('incr', function(keys) return redis.call('INCR', keys[1]) end)
        redis.register_function{function_name='keys', callback=function(keys) return keys end, flags={'no-writes'}}""",
    "$dump": b"\x00\xc0\n\t\x00\xbem\x06\x89Z(\x00\n",
    **{f"${name}": script for name, script in SCRIPTS.items()},
    **{f"$sha-{name}": sha1(script).hexdigest().encode() for name, script in SCRIPTS.items()},
}

# Keys are a hash tag and a type name. Tags b and c start on the first shard, tag a on the second.
TAGS = ("a", "b", "c")
SEEDS = {
    "string": ["SET {} 1"],
    "list": ["RPUSH {} 1 2 x"],
    "hash": ["HSET {} x 1 y 2"],
    "set": ["SADD {} 1 x y"],
    "sorted-set": ["ZADD {} 1 x 2 y"],
    "array": ["ARINSERT {} 1 2 x"],
    "geo": ["GEOADD {} 1 1 x 2 2 y"],
    "hyperloglog": ["PFADD {} x"],
    "stream": [
        "XADD {} 1-1 x 1",
        "XADD {} 2-1 y 2",
        "XGROUP CREATE {} x 0",
        "XREADGROUP GROUP x x COUNT 1 STREAMS {} >",
    ],
}
CHANNELS = "a b __redis__:invalidate __keyspace@0__:{a}string __keyevent@1__:set"

# The first regular expression that matches "command:argument" gives the argument's values.
# TTLs are either over at once or outlast the run, so that no reply depends on timing.
VALUES = {
    r"(wait.*|client\|pause):.*": "0",
    r"xread.*:milliseconds": "0 11",
    r".*:timeout": "0 0.011",
    r".*:(seconds|milliseconds|ttl)": "100000000 200000000 0",
    r".*:unix-time-seconds": "4000000000 5000000000 1",
    r".*:unix-time-milliseconds": "4000000000000 5000000000000 1",
    r".*:min-idle-time": "0",
    r".*:idmp-duration": "80000",
    r"select:index|.*:(db|destination-db|index\d)": "0 1 2 99",
    r"xadd:.*id": "3-* 4-1 5-*",
    r"xreadgroup:id": "> > 0",
    r"x.*:(.*id|start|end)": "1-1 2-1 0 9",
    r"z.*lex.*:(min|max)": "- + [x (y",
    r"bitfield.*:encoding": "u8 i5",
    r"(bitfield.*|setbit):value|.*:bit": "1 0",
    r"p(un)?subscribe:pattern": "* a* __*key*",
    r"sort.*:pattern": "# nosort {a}* *",
    r".*pattern": "* {a}* *s*",
    r".*:channel": CHANNELS,
    r".*:shardchannel": "a b {a}2",
    r".*:prefix": "{a} {b} {",
    r".*:client-id": "$id0 $id1 $id2",
    r".*:cursor": "0",
    r".*:type": "string list",
    r".*:protover": "3 2 3 2 4",
    r".*:username": "alice bob",
    r".*:password": "secret",
    r".*:rule": "-get -@write +@all resetkeys ~{a}* allkeys resetchannels &a off on >other -select -@connection ?",
    r".*:(command|command-name)": "get mset",
    r".*:category": "list",
    r".*:script": " ".join(f"${name}" for name in SCRIPTS),
    r".*:sha1": " ".join(f"$sha-{name}" for name in SCRIPTS),
    r".*:function": "incr keys",
    r".*:function-code": "$library $broken",
    r".*:library-name": "lib",
    r".*:serialized-value": "$dump",
    r"(set|mset|echo|.push|hset|s?publish):(value|element|message)": "1 x 2 $empty $binary $big",
    r".*:(.*value|element|member\d?|field|pivot)": "x y 1",
    r".*:(group|consumer)": "x x x y",
    r".*:(stop|end|index|increment|rank)": "-1 1 2 0",
    r".*": "1 2 0 10",
}

# Replacement syntax where the documented one is too vague, or has a random or destructive effect. `=x` is a literal x.
SYNTAX = {
    "spop": "key =1000",
    "xadd": "key [NOMKSTREAM] [MAXLEN threshold] id field value [field value ...]",
    "xread": "[COUNT count] [BLOCK milliseconds] STREAMS <key id | key key id id | key =$>",
    "xreadgroup": "GROUP group consumer [COUNT count] [BLOCK milliseconds] [NOACK] STREAMS <key id | key key id id>",
    "zrangestore": "destination source min max [BYSCORE] [REV]",
    "bitfield": "key [OVERFLOW SAT] <GET encoding offset | SET encoding offset value | INCRBY encoding offset value>",
    "auth": "<username password | username password | password | username =wrong>",
    "client|kill": "<ID client-id | USER username | TYPE PUBSUB> [SKIPME NO]",
    "config|set": (
        "<=notify-keyspace-events <=KEAocSTIV | =$empty> | =requirepass <password | =$empty> | =port =1 | =no =1>"
    ),
    "config|get": "<=notify-keyspace-events | =port>",
    "debug": "<SLEEP =0 | HELP | =no>",
    **dict.fromkeys(("expire", "pexpire"), "key seconds [NX | XX]"),
    **dict.fromkeys(("hexpire", "hpexpire"), "key seconds [NX | XX] FIELDS numfields field [field ...]"),
}


@cache
def _values(command: str, argument: str) -> st.SearchStrategy[str]:
    found = next(values for pattern, values in VALUES.items() if re.fullmatch(pattern, f"{command}:{argument}"))
    return st.sampled_from(found.split())


@cache
def _arguments(syntax: str, skipped_words: int = 0) -> tuple[Argument, ...]:
    return parse_syntax(syntax, skipped_words)


class _Expander:
    def __init__(self, draw: st.DrawFn, command: Command, tag: str) -> None:
        self.draw, self.command, self.tag = draw, command, tag

    def one_in(self, n: int) -> bool:
        return self.draw(st.integers(1, n)) == n

    def sequence(self, arguments: Sequence[Argument]) -> list[str]:
        words: list[str] = []
        is_counted = False
        for argument in arguments:
            count = self.draw(st.sampled_from((1, 1, 2, 3))) if argument.multiple else 1
            if argument.optional and (self.one_in(5) if is_counted else not self.one_in(3)):
                count = 0
            if is_counted:
                words[-1] = str(count)
            for index in range(count):
                if argument.token and (index == 0 or argument.multiple_token):
                    words.append(argument.token.removeprefix("="))
                words += self.argument(argument)
            is_counted = argument.name in ("numkeys", "numfields", "numids")
        return words

    def argument(self, argument: Argument) -> list[str]:
        if argument.kind == "oneof":
            return self.sequence([argument.children[self.draw(st.integers(0, len(argument.children) - 1))]])
        if argument.kind in ("block", "pure-token"):
            return self.sequence(argument.children)
        if argument.name.startswith("=") or argument.name in ("~", "$"):
            # Approximate trimming depends on the block layout, which a migration may change.
            return [argument.name.replace("~", "=").removeprefix("=") or "="]
        if argument.kind == "key":
            return [self.key()]
        return [self.draw(_values(self.command.name, argument.name))]

    def key(self) -> str:
        tag = self.draw(st.sampled_from(TAGS)) if self.one_in(6) else self.tag
        group = self.command.group.replace("_", "-")
        if self.one_in(2 if group == "generic" else 6):
            return f"{{{tag}}}" + self.draw(st.sampled_from(("new", "new", "new", *SEEDS)))
        return f"{{{tag}}}{group if group in SEEDS else 'string'}"


@st.composite
def commands(draw: st.DrawFn, names: st.SearchStrategy[str], tag: str | None = None) -> str:
    """Generate one of the named commands. Most of its keys have the same hash tag."""
    name = draw(names)
    command, words = COMMANDS[name], name.upper().split("|")
    expander = _Expander(draw, command, tag or draw(st.sampled_from(TAGS)))
    words += expander.sequence(_arguments(SYNTAX[name]) if name in SYNTAX else _arguments(command.syntax, len(words)))
    if expander.one_in(25):
        mistakes = [*words, "?"], words[: max(1, command.args_min - 1)], ["NO" + words[0], *words[1:2]]
        words = mistakes[draw(st.integers(0, 2))]
    return " ".join(words)
