"""The scripting state of a node. Scripts and functions run in separate interpreters."""

from dataclasses import replace

from ..execution.command import Command
from ..execution.context import NodeContext
from ..protocol.errors import CommandError
from .flags import ScriptFlags
from .functions import Functions
from .running import ScriptRunner
from .scripts import Scripts

_NOT_BUSY = CommandError("No scripts in execution right now.", "NOTBUSY")


class Scripting:
    """`scripts` run on `evals` for EVAL, and `functions` run on `calls` for FCALL."""

    def __init__(self, context: NodeContext, evals: ScriptRunner, calls: ScriptRunner) -> None:
        self.evals = evals
        self.calls = calls
        self.scripts = Scripts(self.evals)
        self.functions = Functions(context, self.calls)
        self._effective_commands: dict[tuple[Command, ScriptFlags | None], Command] = {}

    def with_effective_flags(self, command: Command, flags: ScriptFlags | None) -> Command:
        """Return a copy of `command` with the command flags that a script's flags imply (Redis: script.c).

        `flags` is None if the script declares none. Each command that it calls is then checked individually.
        """
        found = self._effective_commands.get((command, flags))
        if found is None:
            names = command.flags - {"stale"}
            if flags is not None:
                names -= {"denyoom", "write", "may_replicate"}
                if ScriptFlags.NO_WRITES not in flags:
                    names |= {"write"} if ScriptFlags.ALLOW_OOM in flags else {"write", "denyoom"}
                if ScriptFlags.ALLOW_STALE in flags:
                    names |= {"stale"}
            found = self._effective_commands[command, flags] = replace(command, flags=names, effective_flags=None)
        return found

    def calls_secret_script(self, command: Command, args: list[bytes]) -> bool:
        """Return whether a request calls a stored script or function for which `mentions_password` holds.

        So may one that does not exist here, because clients send the same arguments again after loading it.
        """
        if len(args) < 2:
            return False
        try:
            if command.name in ("evalsha", "evalsha_ro"):
                return self.scripts.by_sha1(args[1]).is_secret
            return command.name in ("fcall", "fcall_ro") and self.functions.get(args[1]).is_secret
        except CommandError:
            return True

    @property
    def running(self) -> ScriptRunner | None:
        """The runner that is executing a script, or None."""
        return next((runner for runner in (self.evals, self.calls) if runner.caller is not None), None)

    def kill(self, runner: ScriptRunner) -> None:
        """Kill the script on `runner`: `evals` for SCRIPT KILL, `calls` for FUNCTION KILL. Raises CommandError."""
        running = self.running
        if running is None:
            raise _NOT_BUSY
        running.check_killable()
        if running is not runner:
            raise running.busy_error
        running.kill()
