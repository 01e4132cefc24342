"""The dashboard in headless Chromium. Any script error, policy violation or alert fails a test."""

from collections.abc import Iterator

import pytest
from click.testing import CliRunner
from playwright.sync_api import Page, expect, sync_playwright
from pyredis_cluster import ClusterClient
from pyredis_cluster.cli.commands.main import cli
from pyredis_cluster.testing import LocalCluster, LocalNode

from tests.support.dashboard import directory_of, serve_dashboard
from tests.support.requirements import require

pytestmark = pytest.mark.requires("chromium")
expect.set_options(timeout=30_000)

HOSTILE = "<img src=x onerror=alert(1)>"


@pytest.fixture
def page() -> Iterator[Page]:
    faults: list[object] = []
    with sync_playwright() as playwright:
        page = playwright.chromium.launch(executable_path=require("chromium")).new_page()
        page.on("pageerror", lambda error: faults.append(error))
        page.on("dialog", lambda dialog: (faults.append(dialog.message), dialog.dismiss()))
        page.on("console", lambda line: line.text.startswith("Failed to load") or faults.append(line.text))
        yield page
    assert not faults


@pytest.fixture
def cluster(page: Page) -> Iterator[LocalCluster]:
    """A cluster whose dashboard is open in `page`."""
    with LocalCluster(3, 1) as cluster, serve_dashboard("--dir", directory_of(cluster)) as api:
        page.goto(api.url)
        expect(page.locator("#state")).to_have_text("Healthy")
        assert "token" not in page.url
        yield cluster
        CliRunner().invoke(cli, ["stop", "--dir", str(directory_of(cluster))])  # The fixture misses restarted nodes.


def open_page(page: Page, name: str) -> None:
    page.get_by_role("link", name=name).click()


def confirm(page: Page, preview: str) -> None:
    expect(page.get_by_role("dialog")).to_contain_text(preview)
    page.get_by_role("button", name="Confirm").click()
    expect(page.get_by_role("dialog")).to_be_hidden()


def test_killed_primary_is_replaced_and_restarted(page: Page, cluster: LocalCluster) -> None:
    primary, replica = (f"127.0.0.1:{node.port}" for node in (cluster.nodes[0], *cluster.replicas_of(cluster.nodes[0])))
    page.get_by_role("button", name=f"Kill {primary}").click()
    confirm(page, "SIGKILL")
    expect(page.locator(f'tr[data-address="{replica}"]')).to_contain_text("primary")
    expect(page.locator(f'tr[data-address="{primary}"]')).to_contain_text("last seen")
    expect(page.locator("#page")).to_contain_text("sees 1 failing node (likewise 4 other nodes)")
    expect(page.locator("#job")).to_contain_text("Finished")

    open_page(page, "Events")
    expect(page.get_by_role("heading", name=f"Automatic failover: {replica} replaced {primary}")).to_be_visible()
    for stage in ("Marked as failed", "Votes requested", "Promoted"):
        expect(page.locator(".stages").first).to_contain_text(stage)

    open_page(page, "Overview")
    page.get_by_role("button", name=f"Restart {primary}").click()
    confirm(page, "started again")
    expect(page.locator("#job")).to_contain_text("1 node restarted")
    expect(page.locator(f'tr[data-address="{primary}"]')).to_contain_text("replica")


def test_reshard_and_rebalance(page: Page, cluster: LocalCluster) -> None:
    target = f"127.0.0.1:{cluster.nodes[0].port}"
    page.get_by_role("button", name="Reshard").click()
    page.locator("select[name=target]").select_option(label=target)
    page.get_by_label("Slots").fill("1000")
    page.keyboard.press("Enter")
    confirm(page, "500 slots from")
    expect(page.locator("#job")).to_contain_text("Finished")
    expect(page.locator(f'tr[data-address="{target}"]')).to_contain_text("6,461")
    page.get_by_role("button", name="Rebalance").click()
    page.locator("select[name=by]").select_option(label="Memory")
    page.get_by_role("button", name="Preview").click()
    expect(page.locator("dialog")).to_contain_text("rebalance --by memory")
    page.get_by_role("button", name="Cancel").click()
    page.get_by_role("button", name="Rebalance").click()
    page.get_by_role("button", name="Preview").click()
    confirm(page, f"slots from {target}")
    expect(page.locator(f'tr[data-address="{target}"]')).to_contain_text("5,46")
    expect(page.locator("#job")).to_contain_text("Finished")


def test_slot_map_shows_a_migration_in_progress(page: Page, cluster: LocalCluster) -> None:
    source, target = cluster.nodes[:2]
    target_id = target.call("CLUSTER", "MYID")
    open_page(page, "Slots")
    cluster.replicas_of(target)[0].call("CONFIG", "SET", "cluster-replica-no-failover", "yes")
    target.freeze()
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 0, 99, "NODE", target_id)
    expect(page.locator("#page")).to_contain_text(f"100 slots from 127.0.0.1:{source.port}")
    target.thaw()
    expect(page.locator("#page")).to_contain_text("No slots are moving")


def test_search_lists_indexes_and_pages_through_results(page: Page, cluster: LocalCluster) -> None:
    cluster.nodes[0].call("FT.CREATE", HOSTILE, "SCHEMA", "text", "TEXT")
    with ClusterClient.from_url(cluster.url) as client:
        for number in range(12):
            client.hset(f"doc:{number}", "text", f"hello {HOSTILE}")
    open_page(page, "Search")
    expect(page.locator("#indexes")).to_contain_text(HOSTILE)
    page.get_by_label("Query").fill("hello")
    page.keyboard.press("Enter")
    page.get_by_role("button", name="Next").click()
    expect(page.locator("#results")).to_contain_text("Page 2 · 12 results")
    expect(page.locator("#results").get_by_role("cell", name=HOSTILE)).to_have_count(2)
    page.get_by_label("Query").fill("(")
    page.keyboard.press("Enter")
    expect(page.locator("#results").get_by_role("alert")).to_be_visible()


def test_hostile_keys_and_values_are_only_text(page: Page, cluster: LocalCluster) -> None:
    with ClusterClient.from_url(cluster.url) as client:
        client.config_set("slowlog-log-slower-than", 0)
        client.hset(HOSTILE, HOSTILE, "<script>alert(2)</script>")
        client.config_set("slowlog-log-slower-than", 10_000)
    open_page(page, "Keys")
    page.get_by_role("button", name=HOSTILE).click()
    expect(page.locator("#value td")).to_have_text([HOSTILE, "<script>alert(2)</script>"])
    assert not page.locator("#page img, #page script").count()
    open_page(page, "Workload")
    expect(page.get_by_role("cell", name=HOSTILE)).to_have_count(3)  # big keys, and two nodes' slow logs
    assert not page.locator("#page img, #page script").count()
    open_page(page, "Console")
    page.get_by_label("Command").fill("KEYS *")
    page.keyboard.press("Enter")
    expect(page.get_by_role("log")).to_contain_text(HOSTILE)
    assert not page.locator("#page img, #page script").count()


def test_json_key_is_found_by_type_and_shown(page: Page, cluster: LocalCluster) -> None:
    cluster.primary_for("document").call("JSON.SET", "document", "$", f'{{"a":"{HOSTILE}"}}')
    cluster.primary_for("text").call("SET", "text", 1)
    open_page(page, "Keys")
    expect(page.locator(".keys button")).to_have_count(2)
    page.get_by_label("Type").fill("ReJSON-RL")
    page.keyboard.press("Enter")
    expect(page.locator(".keys button span")).to_have_text(["document", "ReJSON-RL", "no TTL"])
    page.get_by_role("button", name="document").click()
    expect(page.locator("#value pre")).to_have_text(f'{{"a":"{HOSTILE}"}}')


def test_pages_work_with_the_keyboard_and_in_both_themes(page: Page, cluster: LocalCluster) -> None:
    for key in ("Tab", "Tab", "Enter"):
        page.keyboard.press(key)
    page.locator("canvas").press("ArrowDown")
    expect(page.locator("#page")).to_contain_text("Slot 256")
    page.get_by_role("button", name="Memory").press("Enter")
    expect(page.locator("#page")).to_contain_text("Estimated from key counts")
    expect(page.get_by_role("button", name="Memory")).to_be_focused()
    page.get_by_role("button", name="Switch theme").press("Enter")
    expect(page.locator("html")).to_have_attribute("data-theme", "dark")
    open_page(page, "Metrics")
    expect(page.locator(".uplot").nth(3)).to_contain_text("MiB")


def test_login_and_stale_page(page: Page) -> None:
    with LocalCluster(1, 0, password="admin") as cluster:
        with serve_dashboard("--cluster", cluster.url, "--login", "--read-only") as api:
            page.goto(api.url)
            page.get_by_label("ACL user").fill("default")
            for password in ("wrong", "admin"):
                page.get_by_label("Password").fill(password)
                page.keyboard.press("Enter")
                expect(page.locator("body")).to_contain_text("WRONGPASS" if password == "wrong" else "Healthy")
            expect(page.get_by_role("button", name="Reshard")).to_have_count(0)
        expect(page.locator("#freshness")).to_contain_text("Stale")


def test_time_series_is_plotted(page: Page, cluster: LocalCluster) -> None:
    series = {"gauge": {1000: 1, 2000: "nan", 3000: 2.5}, "single": {5: 7}, "extreme": {0: -1e300, 2**63 - 1: 42}}
    for key, samples in series.items():
        for time_ms, value in samples.items():
            cluster.primary_for(key).call("TS.ADD", key, time_ms, str(value))
    open_page(page, "Keys")
    for key, samples in series.items():
        page.get_by_role("button", name=key).click()
        expect(page.locator("#value .u-legend")).to_contain_text(str(samples[max(samples)]))
    open_page(page, "Overview")


def test_standalone_server_has_no_cluster_pages(page: Page, redis_node: LocalNode) -> None:
    redis_node.call("SET", "greeting", "hello")
    with serve_dashboard(redis_node.url) as api:
        page.goto(api.url)
        expect(page.locator("#state")).to_have_text("Healthy")
        expect(page.locator("#page")).to_contain_text("Standalone server")
        expect(page.locator("#app")).not_to_contain_text("Slots")
        for name in ("Metrics", "Workload", "Keys"):
            open_page(page, name)
        expect(page.locator("#page")).to_contain_text("greeting")
