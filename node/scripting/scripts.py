"""The cache of compiled EVAL scripts.

Scripts cached by EVAL are evicted in LRU order beyond EVAL_SCRIPTS_MAX. Scripts from SCRIPT LOAD stay until SCRIPT
FLUSH (Redis 7.4: scriptsLRUAdd).
"""

import hashlib
from collections import OrderedDict
from dataclasses import dataclass
from typing import Any

from ..execution.secrets import mentions_password
from ..protocol.errors import CommandError, as_text
from ..protocol.quoting import split_args
from .engine import CompileError, ScriptError
from .flags import ScriptFlags, parse_flags
from .running import ScriptRunner

EVAL_SCRIPTS_MAX = 500
SHEBANG = b"#!"
SHEBANG_LINE_MAX_BYTES = 1000
SHA1_HEX_DIGITS = 40
_NO_SCRIPT = CommandError("No matching script. Please use EVAL.", "NOSCRIPT")


@dataclass(slots=True)
class Script:
    """A compiled script. `flags` is None if it has no shebang."""

    sha1: bytes
    body: bytes
    function: Any
    flags: ScriptFlags | None
    is_secret: bool
    """Whether its arguments may contain a password."""


class Scripts:
    """Compiled scripts, by source and by SHA1."""

    def __init__(self, runner: ScriptRunner) -> None:
        self._runner = runner
        self._by_sha1: dict[bytes, Script] = {}
        self._by_body: dict[bytes, Script] = {}
        self._evictable: OrderedDict[bytes, None] = OrderedDict()
        """The SHA1s of scripts cached only by EVAL, least recently used first."""
        self.evicted = 0
        """The number of scripts evicted."""

    def __len__(self) -> int:
        return len(self._by_sha1)

    @property
    def memory_bytes(self) -> int:
        """The total size of the scripts' sources."""
        return sum(map(len, self._by_body))

    def __contains__(self, sha1: bytes) -> bool:
        return sha1.lower() in self._by_sha1

    def by_source(self, body: bytes) -> Script:
        """Return the script with this source, compiling it if needed. Raises CommandError if it is invalid."""
        script = self._by_body.get(body)
        if script is None:
            script = self._add(body)
            self._evictable[script.sha1] = None
            if len(self._evictable) > EVAL_SCRIPTS_MAX:
                self._evict(next(iter(self._evictable)))
        elif script.sha1 in self._evictable:
            self._evictable.move_to_end(script.sha1)
        return script

    def by_sha1(self, sha1: bytes) -> Script:
        """Return the script with this SHA1, ignoring case. Raises a NOSCRIPT error if there is none."""
        script = self._by_sha1.get(sha1) or self._by_sha1.get(sha1.lower())
        if script is None:
            raise _NO_SCRIPT
        if script.sha1 in self._evictable:
            self._evictable.move_to_end(script.sha1)
        return script

    def flags_of(self, source_or_sha1: bytes) -> ScriptFlags | None:
        """Return the flags declared by a script, given as source or SHA1, without compiling it."""
        script = (
            self._by_sha1.get(source_or_sha1.lower())
            if len(source_or_sha1) == SHA1_HEX_DIGITS
            else self._by_body.get(source_or_sha1)
        )
        if script is not None or not source_or_sha1.startswith(SHEBANG):
            return script.flags if script is not None else None
        try:
            return _parse_shebang(source_or_sha1)[0]
        except CommandError:
            return None  # The command itself will report the error.

    def load(self, body: bytes) -> Script:
        """Compile a script and exempt it from eviction. Raises CommandError if it is invalid."""
        script = self._by_body.get(body) or self._add(body)
        self._evictable.pop(script.sha1, None)
        return script

    def flush(self) -> None:
        """Delete all scripts and discard the interpreter."""
        self._by_sha1, self._by_body, self._evictable = {}, {}, OrderedDict()
        self._runner.reset()

    def _add(self, body: bytes) -> Script:
        flags, source = _parse_shebang(body)
        function = self._compile(source)
        if function is None and self._evictable:
            while self._evictable:
                self._evict(next(iter(self._evictable)))
            function = self._compile(source)
        if function is None:
            raise CommandError("not enough memory")
        sha1 = hashlib.sha1(body, usedforsecurity=False).hexdigest().encode()
        script = Script(sha1, body, function, flags, mentions_password(body))
        self._by_sha1[sha1] = self._by_body[body] = script
        return script

    def _compile(self, source: bytes) -> Any:
        """Return the compiled function, or None if Lua is out of memory. Raises CommandError on a syntax error."""
        try:
            return self._runner.compile(source, b"@user_script")
        except CompileError as error:
            raise CommandError(f"Error compiling script (new function): {error}") from None
        except ScriptError:
            return None

    def _evict(self, sha1: bytes) -> None:
        self.evicted += 1
        del self._evictable[sha1]
        del self._by_body[self._by_sha1.pop(sha1).body]


def _parse_shebang(body: bytes) -> tuple[ScriptFlags | None, bytes]:
    """Return the shebang's flags, and the source with that line blanked so that line numbers stay the same."""
    if not body.startswith(SHEBANG):
        return None, body
    line, newline, rest = body.partition(b"\n")
    if not newline or len(line) > SHEBANG_LINE_MAX_BYTES:
        raise CommandError("Invalid script shebang")
    words = split_args(line)
    if not words:
        raise CommandError("Invalid engine in script shebang")
    if words[0] != b"#!lua":
        raise CommandError(f"Unexpected engine in script shebang: {as_text(words[0])}")
    flags = ScriptFlags(0)
    for word in words[1:]:
        name, equals, value = word.partition(b"=")
        if name + equals != b"flags=":
            raise CommandError(f"Unknown lua shebang option: {as_text(word)}")
        try:
            flags |= parse_flags(value.split(b",") if value else ())
        except KeyError as unknown:
            raise CommandError(f"Unexpected flag in script shebang: {as_text(unknown.args[0])}") from None
    return flags, newline + rest
