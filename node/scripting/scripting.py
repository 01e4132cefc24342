"""Scripts and functions of a node: `server.scripting`. Two interpreters, each made when it is first needed."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from ..dispatch.command import Command
from ..errors import CommandError
from .flags import ScriptFlags
from .functions import Functions
from .running import Runner
from .scripts import Scripts

if TYPE_CHECKING:
    from ..server import Server

_NOT_BUSY = CommandError("No scripts in execution right now.", "NOTBUSY")


class Scripting:
    """`scripts` for EVAL, `functions` for FCALL, with their runners."""

    def __init__(self, server: Server) -> None:
        self.evals = Runner(server, "SCRIPT KILL")
        self.calls = Runner(server, "FUNCTION KILL")
        self.scripts = Scripts(self.evals)
        self.functions = Functions(self.calls)
        self._judged: dict[tuple[Command, ScriptFlags | None], Command] = {}
        self.allow_noscript = False
        """DEBUG SET-DISABLE-DENY-SCRIPTS: scripts may call every command."""

    def with_effective_flags(self, command: Command, flags: ScriptFlags | None) -> Command:
        """judged(command, flags) -> the command as Redis judges it for a script with these flags (script.c).

        None: the script declares none. Then it may do all, and what it calls is judged.
        """
        found = self._judged.get((command, flags))
        if found is None:
            names = command.flags - {"stale"}
            if flags is not None:
                names -= {"denyoom", "write", "may_replicate"}
                if ScriptFlags.NO_WRITES not in flags:
                    names |= {"write"} if ScriptFlags.ALLOW_OOM in flags else {"write", "denyoom"}
                if ScriptFlags.ALLOW_STALE in flags:
                    names |= {"stale"}
            found = self._judged[command, flags] = replace(command, flags=names, effective_flags=None)
        return found

    @property
    def running(self) -> Runner | None:
        """running -> whose script runs now."""
        return next((runner for runner in (self.evals, self.calls) if runner.caller is not None), None)

    def kill(self, runner: Runner) -> None:
        """kill(runner): SCRIPT KILL for `evals`, FUNCTION KILL for `calls`. Raises CommandError."""
        running = self.running
        if running is None:
            raise _NOT_BUSY
        running.check_killable()
        if running is not runner:
            raise running.busy_error
        running.kill()
