"""The process title shown by `ps` and `top`, from `proc-title-template`.

The title is unchanged until `enable`, so a process that only embeds a `Server`, such as a test, keeps its name.
"""

import os
import re
import sys

import setproctitle

from ...config.config import Config

PROGRAM = "pyredis-node"


class ProcessTitle:
    """Sets the process title of the server or of a forked child."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._on = False
        config.on_change("proc-title-template", self.show)

    def enable(self) -> None:
        """Start managing the title, unless set-proc-title is off."""
        self._on = bool(self._config.set_proc_title)
        self.show()

    def show(self, title: str = "") -> None:
        """Set the title. `title` fills in `{title}` and defaults to the program name."""
        if self._on:
            setproctitle.setproctitle(self.text(title or _program()))

    def text(self, title: str) -> str:
        """Expand the template, for example to `pyredis-node 127.0.0.1:7000 [cluster]`."""
        config = self._config
        port = config.port or config.tls_port
        address = f"{config.bind[0] if config.bind else '*'}:{port}"
        values = {
            "title": title,
            "listen-addr": address if port else f"unixsocket:{config.unixsocket}",
            "server-mode": "" if config.mode == "standalone" else f"[{config.mode}]",
            **{name: config.text(name) for name in ("port", "tls-port", "unixsocket")},
            "config-file": str(config.path or "-"),
        }
        return re.sub(r"\{([a-z-]+)\}", lambda field: values[field[1]], config.proc_title_template).strip(" ")


def _program() -> str:
    called = sys.argv[0]
    return PROGRAM if os.path.basename(called) in ("", "-c", "__main__.py") else called
