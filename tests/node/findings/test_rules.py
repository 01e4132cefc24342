"""The rules as pure functions, and the files that list the kinds."""

import re
import runpy
from itertools import product

import pytest
from pyredis_cluster.node.findings.kinds import Kind
from pyredis_cluster.node.findings.members import examine_placement, examine_voter_placement
from pyredis_cluster.node.findings.reports import examine_backup, examine_node

from tests.support.docs import ROOT

NEVER_BACKED_UP = "cluster_has_persistence:1 uptime_in_seconds:9"


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ("", ""),
        ("tls_server_cert_expires_in_seconds:2000000", ""),
        ("tls_server_cert_expires_in_seconds:1000000", "certificate_expiring"),
        ("tls_client_cert_expires_in_seconds:0", "certificate_expired"),
        ("tls_server_cert_expires_in_seconds:0 tls_server_cert_serial:none", ""),
        ("cluster_set_aside_files:a", "set_aside_copy"),
        ("set_aside_files:a", "set_aside_copy"),
        ("maxmemory_raised:5", "memory_limit_raised"),
        ("cluster_fsync_ms:20", ""),
        ("cluster_fsync_ms:150", "slow_disk"),
        ("cluster_durability:sync aof_enabled:0 cluster_sync_state:witness", ""),
        ("cluster_durability:sync aof_enabled:0 cluster_data_flags:damaged", "damaged_files"),
        (f"{NEVER_BACKED_UP} cluster_backup_max_age_seconds:5", "backup_overdue"),
        (f"{NEVER_BACKED_UP} cluster_backup_max_age_seconds:0", ""),
        (f"{NEVER_BACKED_UP} cluster_backup_max_age_seconds:5 cluster_has_persistence:0", ""),
        ("cluster_last_backup_age_seconds:9 cluster_backup_max_age_seconds:0", "backup_age"),
    ],
)
def test_info_fields_lead_to_findings(fields: str, expected: str) -> None:
    info = dict(field.split(":") for field in fields.split())
    found = [*examine_node("node", info, has_slots=True, is_replica=False), *examine_backup(info)]
    assert [str(each.kind) for each in found] == expected.split()


def test_primaries_are_reported_if_one_failure_takes_them_all_but_spares_a_replica() -> None:
    hosts = [("a", "1"), ("a", "2"), ("b", "3"), ("", "4"), ("", "5")]
    failures = [{*hosts[:2]}, *({host} for host in hosts)]
    for layout in product(hosts, repeat=4):
        is_exposed = any({*layout[::2]} <= lost and {*layout} - lost for lost in failures)
        kinds = [each.kind for each in examine_placement({"x": layout[:2], "y": layout[2:]})]
        assert kinds.count(Kind.PRIMARIES_IN_ONE_ZONE) == is_exposed, layout


def test_voters_are_reported_if_one_failure_leaves_some_but_no_majority() -> None:
    hosts = [("a", "1"), ("a", "2"), ("b", "3"), ("", "4"), ("", "5")]
    failures = [{*hosts[:2]}, *({host} for host in hosts)]
    for layout in (layout for size in (3, 4, 5) for layout in product(hosts, repeat=size)):
        is_exposed = any(0 < 2 * sum(each not in lost for each in layout) <= len(layout) for lost in failures)
        assert len([*examine_voter_placement(layout)]) == is_exposed, layout


def test_every_kind_is_documented_with_a_link_and_has_a_remedy() -> None:
    page = (ROOT / "docs/guides/monitoring.md").read_text()
    rows = re.findall(r"^\| \[`(\w+)`\]\(\S+\) \| (\w+) \|.*\| (.*) \|$", page, re.MULTILINE)
    assert rows == [(str(kind), kind.severity, kind.summary) for kind in Kind]
    assert all(kind.remedy or kind.severity == "note" for kind in Kind)


def test_alert_rules_are_up_to_date() -> None:
    rendered = runpy.run_path(str(ROOT / "scripts/alert_rules.py"))["render_rules"]()
    assert (ROOT / "deploy/prometheus/alerts.yml").read_text() == rendered, "Run `make alerts`"
