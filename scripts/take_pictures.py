"""Regenerate docs/status.svg and docs/dashboard.png from a cluster on ports 7000 to 7005. It needs Chromium."""

import contextlib
import io
import itertools
import os
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

from playwright.sync_api import sync_playwright
from pyredis_cluster import ClusterClient
from rich.console import Console
from rich.text import Text

DOCS = Path(__file__).resolve().parents[1] / "docs"
PROGRAM = Path(sys.executable).with_name("pyredis-cluster")
COLUMNS = 110
KEYS = 20_000
WARM_UP_S = 5


def run(command: str) -> str:
    terminal = os.environ | {"FORCE_COLOR": "1", "TERM": "xterm-256color", "COLUMNS": str(COLUMNS)}
    return subprocess.check_output([PROGRAM, *command.split()], env=terminal, text=True)


def send_traffic(stop: threading.Event) -> None:
    keys = [f"session:{number}" for number in range(KEYS)]
    with ClusterClient("127.0.0.1", 7000) as client:
        client.mset(dict.fromkeys(keys, "x" * 100))
        for key in itertools.takewhile(lambda _: not stop.is_set(), itertools.cycle(keys)):
            client.get(key)


def draw_status() -> None:
    console = Console(file=io.StringIO(), record=True, width=COLUMNS)
    console.print(Text.from_ansi(run("status").rstrip()))
    picture = console.export_svg(title="pyredis-cluster status")
    start, end = picture.index("@font-face"), picture.index(".terminal-")  # It would load fonts from the web.
    (DOCS / "status.svg").write_text(picture[:start] + picture[end:])


def draw_dashboard() -> None:
    with subprocess.Popen([PROGRAM, "dashboard"], stdout=subprocess.PIPE, text=True) as server:
        try:
            url = next(word for line in server.stdout or () for word in line.split() if word.startswith("http"))
            with sync_playwright() as playwright:
                browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
                page = browser.new_page(viewport={"width": 1440, "height": 840})
                page.goto(url)
                time.sleep(WARM_UP_S)
                page.screenshot(path=DOCS / "dashboard.png")
        finally:
            server.terminate()


def main() -> None:
    with tempfile.TemporaryDirectory() as home, contextlib.chdir(home), contextlib.ExitStack() as cleanup:
        run("create")
        cleanup.callback(run, "destroy --yes")
        for port, zone in enumerate("abcbca", 7000):
            run(f"call --cluster 127.0.0.1:{port} config set availability-zone eu-west-1{zone}")
        stop = threading.Event()
        traffic = threading.Thread(target=send_traffic, args=[stop])
        traffic.start()
        cleanup.callback(traffic.join)
        cleanup.callback(stop.set)
        draw_dashboard()
        draw_status()


if __name__ == "__main__":
    main()
