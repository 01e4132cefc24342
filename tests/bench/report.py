"""Render measurements as the sections of docs/reference/benchmarks.md."""

import os
import platform
import re
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from importlib.metadata import version
from pathlib import Path
from statistics import geometric_mean, median

from . import (
    catalog,
    closed_loop,
    durability,
    fault_sweep,
    fixtures,
    indexes,
    large_cluster,
    sentinel,
    sizes,
    timeseries,
)
from .chart import Line, render_chart, render_panels
from .clients import libraries, load
from .clients.measure import SHARDS, Results
from .failover import POLL_S, PRIMARIES
from .resources import (
    APPLICATION_RULES,
    DATA_SET_COMMANDS,
    MIXED_OPERATIONS,
    REDIS_BENCHMARK_KEYS,
    CpuSamples,
)
from .servers import Samples
from .workloads import CLIENTS, MODULE_BASELINES, MODULE_WORKLOADS, PATTERNS, WORKLOADS

OURS, REDIS, VALKEY = SERVERS = ("pyredis-cluster", "Redis", "Valkey")
_TIMES = "\N{MULTIPLICATION SIGN}"
_PAUSES_SHOWN = 40
_CAPTURE_DESCRIPTION = "the recorded traffic of that library, replayed on each connection in a database of its own"


def _describe_machine() -> str:
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    return f"{os.cpu_count()} cores of {model[1] if model else platform.machine()}"


def render_introduction(info: Mapping[str, Mapping[str, str]], rounds: int) -> str:
    """Describe the versions, the machine and the method, given each server's INFO."""
    return f"""# Benchmarks

`make bench` generates this page. It compares {OURS} {info[OURS]["pyredis_version"]} \
(Python {platform.python_version()}, C extension {info[OURS]["c_extension"]}) with \
Redis {info[REDIS]["redis_version"]} and Valkey {info[VALKEY].get("valkey_version", "(unknown version)")}, \
on {_describe_machine()}.

The CPU tables show the server's user and system time per command. Unlike throughput, this depends little on the client
or on other load. Each server is one process on the same core, by default without cluster mode or persistence. They take
turns for {rounds} rounds. A ratio compares a server with Redis in the same round, and **lower is better**. Each cell is
the median, with the lowest and highest round in parentheses.
"""


def render_workloads(results: Mapping[str, CpuSamples]) -> str:
    """Render the results of workloads, and of replayed traffic captures, whose names are not in WORKLOADS."""
    descriptions = "\n".join(
        f"- **{name}**: {WORKLOADS[name].description if name in WORKLOADS else _CAPTURE_DESCRIPTION}."
        for name in results
    )
    return f"""## CPU on application workloads

{CLIENTS} connections send the same commands to each server. Most workloads have 10,000 keys.

{_cpu_table(results)}

{descriptions}
"""


def render_patterns(results: Mapping[str, CpuSamples]) -> str:
    descriptions = "\n".join(f"- **{name}**: {PATTERNS[name].description}." for name in results)
    return f"""## CPU on demanding patterns

One connection sends pipelines. These patterns were chosen because they are common, and costly for this server.

{_cpu_table(results)}

{descriptions}
"""


def render_production(results: Mapping[str, CpuSamples], idle_shares: Mapping[str, float]) -> str:
    return f"""## CPU in a production configuration

Each server is the primary of a one-shard cluster with a replica, an append-only file, and `maxmemory` with LRU
metadata but no eviction. Clients have the ACL rules `{APPLICATION_RULES}`. The replica's CPU time is not included.

{_cpu_table(results)}

An idle primary uses this share of a core: {", ".join(f"{share:.2%} ({name})" for name, share in idle_shares.items())}.
"""


def render_workload_chart(results: Mapping[str, CpuSamples]) -> str:
    ratios = {name: [_median_ratio(samples) for samples in each.values()] for name, each in results.items()}
    return render_chart({name: (single, pipelined) for name, (single, pipelined) in ratios.items()})


def render_latency(results: Mapping[str, tuple[float, Samples]]) -> str:
    others = OURS, VALKEY
    means = (geometric_mean(median(_ratios(samples, name)) for _, samples in results.values()) for name in others)
    rows = [["**Geometric mean**", "", "", *(f"**{mean:.2f}{_TIMES}**" for mean in means)]]
    for label, (per_s, samples) in results.items():
        ratios = (_spread(_ratios(samples, name), ".2f", _TIMES) for name in others)
        rows.append([label, f"{per_s:,.0f}", f"{median(samples[REDIS]):.2f}", *ratios])
    return f"""## Latency

The 99th percentile at a fixed rate: half of what Redis's CPU time per unpipelined command allows on one core.
Each command is sent when it is due, without waiting for earlier replies, and its latency counts from then.
The client is one Python process, whose own delays are included. These figures depend on other load.

{_table(["", "Commands/s", "Redis, ms", *others], rows)}
"""


def render_commands(results: sizes.Results, chart: Path | None) -> str:
    """Render the size sweep. `chart` is the file that has its `render_size_chart`."""
    columns = sorted({size for by_size in results.values() for size in by_size})

    def tabulate(rows: Mapping[str, Mapping[int, Samples]], spec: str) -> str:
        def format_cell(samples: Samples | None) -> str:
            return f"{_median_ratio(samples):.1f}{_TIMES} ({median(samples[OURS]):{spec}})" if samples else ""

        ranked = sorted(rows, key=lambda label: max(map(_median_ratio, rows[label].values())), reverse=True)
        cells = ([label, *(format_cell(rows[label].get(size)) for size in columns)] for label in ranked)
        return _table(["Elements", *(f"{size:,}" for size in columns)], cells)

    def select(metric: sizes.Metric) -> dict[str, dict[int, Samples]]:
        return {f"{row.fixture}: {row.label}": by_size for row, by_size in results.items() if row.metric == metric}

    pauses = select("pause")
    longest = sorted(pauses, key=lambda label: max(median(each[OURS]) for each in pauses[label].values()))
    picture = f"\n![The ratios to Redis by size]({chart.name})\n" if chart else ""
    return f"""## CPU by command

Each command runs on values of each size. `tests/bench/sweep.py` explains the arguments. A string has 8 bytes per
element. Each cell is the ratio to Redis, with this server's own figure in parentheses. The highest ratios come first.
Values of a million elements get only one round.
{picture}
### Bytes per element

The resident size is measured just after loading {columns[-1]:,} elements into keys of each size.
It is left out where it is too small to measure.

{tabulate(select("memory"), ".1f")}

### Longest pauses, in ms

A pause is the CPU time of the first call on a key, or of the slowest step of {sizes.STEP_ELEMENTS:,} elements
while loading. It includes sending the reply.

{tabulate({label: pauses[label] for label in longest[-_PAUSES_SHOWN:]}, ",.1f")}

### CPU per call, in µs

One connection makes up to {sum(sizes.PIPELINES)} further calls in pipelines.

{tabulate(select("cpu"), ",.1f")}
"""


def render_size_chart(results: sizes.Results) -> str:
    """Draw a panel for each fixture that has several sizes."""
    groups: dict[tuple[str, int, sizes.Metric], list[Samples]] = defaultdict(list)
    for row, by_size in results.items():
        for size, samples in by_size.items():
            groups[row.fixture, size, row.metric].append(samples)
    panels: dict[str, dict[str, Line]] = defaultdict(lambda: defaultdict(dict))
    for (fixture, size, metric), group in groups.items():
        lines = panels[fixture]
        if metric == "cpu":
            lines["CPU, mean"][size] = geometric_mean(map(_median_ratio, group))
            lines["CPU, worst"][size] = max(map(_median_ratio, group))
        elif metric == "memory":
            lines["Memory"][size] = max(map(_median_ratio, group))
        else:
            ours, redis = (max(median(samples[name]) for samples in group) for name in (OURS, REDIS))
            lines["Longest pause"][size] = ours / redis
    sized = {fixture: lines for fixture, lines in panels.items() if len(lines["Memory"]) > 1}
    return render_panels("Ratio to Redis by number of elements (lower is better)", sized, is_logarithmic=True)


def render_modules(results: CpuSamples) -> str:
    header = [""]
    rows = {each.name: [f"{each.name}, {each.description}"] for each in MODULE_WORKLOADS}
    for depth, samples in results.items():
        header += [f"{'No pipelining' if depth == 1 else f'Pipelines of {depth}'}: µs", "Ratio"]
        for name, row in rows.items():
            pairs = zip(samples[name], samples[MODULE_BASELINES.get(name, name)], strict=True)
            ratio = _spread([value / baseline for value, baseline in pairs], ".2f", _TIMES)
            row += [f"{median(samples[name]):.1f}", ratio if name in MODULE_BASELINES else ""]
    return f"""## CPU of the built-in modules

These ratios compare a read with this server's own HGET, and a write with its HSET, in the same round.

{_table(header, rows.values())}
"""


def render_time_series(results: timeseries.Results) -> str:
    def compare(samples: Samples, baseline: str, *names: str) -> list[str]:
        ratios = (
            [value / base for value, base in zip(samples[name], samples[baseline], strict=True)] for name in names
        )
        return [f"{median(samples[baseline]):.1f}", *(_spread(each, ".2f", _TIMES) for each in ratios)]

    writes = [[str(depth), *compare(samples, "XADD", "TS.ADD")] for depth, samples in results.add_us.items()]
    reads = [
        [name, f"{results.bytes_per_sample[name]:.2f}", *compare(samples, timeseries.DECODING, *timeseries.AGGREGATORS)]
        for name, samples in results.query_ms.items()
    ]
    return f"""## Time series

The CPU time of TS.ADD with ascending timestamps, including compression, as a ratio to this server's own XADD:

{_table(["Pipeline depth", "XADD, µs", "TS.ADD"], writes)}

The MEMORY USAGE of {timeseries.SAMPLES:,} samples, and the CPU time of aggregating them into {timeseries.BUCKETS:,}
buckets with TS.RANGE, as a ratio to only decoding them:

{_table(["", "Bytes per sample", "Decoding, ms", *timeseries.AGGREGATORS], reads)}
"""


def render_redis_benchmark(results: Mapping[str, CpuSamples]) -> str:
    return f"""## CPU on redis-benchmark

The default tests, with 50 connections, 3-byte values and {REDIS_BENCHMARK_KEYS:,} random keys.

{_cpu_table(results)}
"""


def render_memory(
    empty_bytes: Mapping[str, int], results: Mapping[str, Mapping[str, float]], mixed_bytes: Mapping[str, float]
) -> str:
    rows = [["Empty server", *(f"{empty_bytes[name] / 1e6:.0f} MB" for name in SERVERS)]]
    rows += [[label, *(f"{each[name]:.0f} B" for name in SERVERS)] for label, each in results.items()]
    rows.append(["Mixed workload", *(f"{mixed_bytes[name] / 1e6:.0f} MB" for name in SERVERS)])
    return f"""## Memory

The resident size of an empty server, and its growth per item while it runs {DATA_SET_COMMANDS:,} write commands,
measured once. Keys are 8 bytes long, and elements 12. The last row is the growth after loading the workloads of the
production table into one server and running {MIXED_OPERATIONS:,} operations of each.

{_table(["", *SERVERS], rows)}
"""


def render_failover(results: Mapping[str, Samples], default_timeouts_ms: Mapping[str, str], rounds: int) -> str:
    rows = [[label, *(_spread(samples[name], ".3g") for name in SERVERS)] for label, samples in results.items()]
    defaults = ", ".join(f"{default_timeouts_ms[name]} ms in {name}" for name in SERVERS)
    return f"""## Failover

Seconds from a signal to a primary until its replica accepts a write, which is tried every {POLL_S * 1000:.0f} ms.
Each of {rounds} rounds uses a new, idle cluster of {PRIMARIES} primaries and {PRIMARIES} replicas on one host.
Replication is asynchronous in all of them.
A killed process (SIGKILL) leaves closed ports behind. A frozen one (SIGSTOP) is silent, like a host that has lost power
or its network. The default `cluster-node-timeout` is {defaults}.
Times below a second depend on other load. The machine's five-minute load average was {os.getloadavg()[1]:.1f}.

{_table(["Primary", *SERVERS], rows)}
"""


def render_large_cluster(results: Mapping[str, Mapping[str, float]]) -> str:
    rows = [
        [label, f"{ours:.1f}", f"{results[REDIS][label]:.1f}", f"{ours / results[REDIS][label]:.2f}{_TIMES}"]
        for label, ours in results[OURS].items()
    ]
    return f"""## Large cluster

{large_cluster.NODES} nodes share {os.cpu_count()} cores, with one replica per primary and default timeouts.
Each step is measured once, and lasts until every node reports `cluster_state:ok`, considers no node failed and is
linked to its primary.
Killed nodes stay down for {large_cluster.DOWN_S:.0f} seconds, which is less than Redis's node timeout.

{_table(["", OURS, REDIS, "Ratio"], rows)}
"""


def render_catalog(results: Mapping[str, float]) -> str:
    return f"""## Catalog

Six nodes have {catalog.USERS:,} users and {catalog.INDEXES} indexes. A change lasts until all have applied it.

{_table(["Measure", "Result"], [[label, f"{value:,.0f}"] for label, value in results.items()])}
"""


def render_fixture(tests_ms: list[float], idle_shares: list[float]) -> str:
    rows = [["One more test, ms", _spread(tests_ms, ".0f")], ["Idle, of a core", _spread(idle_shares, ".1%")]]
    return f"""## The cluster fixture

Each test resets a running cluster of six nodes, connects with redis-py, and writes and reads {fixtures.KEYS} keys.
The CPU time includes the nodes and the test's own process.

{_table(["", "CPU"], rows)}
"""


def render_fault_sweep(results: Iterable[tuple[str, int, list[float]]]) -> str:
    rows = [[label, str(runs), _spread(durations_s, ".1f")] for label, runs, durations_s in results]
    return f"""## Fault sweep

The test sends three writes and two reads with the bundled client. It waits {fault_sweep.CLIENT_WAIT_MS} ms for
whatever a fault withholds, which the times include. A client with longer timeouts adds those.

{_table(["Sweep", "Runs", "Seconds"], rows)}
"""


def render_sentinel(results: Mapping[str, tuple[float, list[float]]]) -> str:
    rows = [[name, f"{share:.1%}", _spread(outages, ".2f")] for name, (share, outages) in results.items()]
    return f"""## Sentinel

Three Sentinels monitor {sentinel.PRIMARIES} Redis primaries with two replicas each, and `down-after-milliseconds` is
{sentinel.DOWN_AFTER_MS}. The primaries are killed in turn. A failover lasts until every Sentinel names the new primary.
The machine's five-minute load average was {os.getloadavg()[1]:.1f}.

{_table(["Sentinel", "Idle CPU, of a core", "Failover, seconds"], rows)}
"""


def render_durable_writes(results: Mapping[str, durability.Results]) -> str:
    rows = []
    for setup, tests in results.items():
        rows.append([f"**{setup}**", *[""] * 5])
        for label, loads in tests.items():
            peer = max(REDIS, VALKEY, key=lambda name: median(load.commands_per_s for load in loads[name]))
            pairs = zip(loads[OURS], loads[peer], strict=True)
            ratio = _spread([ours.commands_per_s / theirs.commands_per_s for ours, theirs in pairs], ".2f", _TIMES)
            ours, theirs = (closed_loop.Load(*map(median, zip(*loads[name], strict=True))) for name in (OURS, peer))
            rows.append([
                label, f"{ours.commands_per_s:,.0f}", f"{theirs.commands_per_s:,.0f} ({peer})", ratio,
                f"{ours.p99_ms:.2f} / {theirs.p99_ms:.2f}", f"{ours.cpu_us:.1f} / {theirs.cpu_us:.1f}",
            ])  # fmt: skip
    return f"""## Durable writes

Every server has `appendfsync always`. With a replica, {OURS} is in sync mode, and the peer gets `WAIT 1 0` after each
pipeline of writes. The peer is the faster of Redis and Valkey. A C client sends SETs of {len(closed_loop.VALUE)} bytes,
and each connection waits for its reply. Readers GET keys that are not being written, and their row counts only reads.
The slow disk adds {closed_loop.FSYNC_DELAY_MS} ms to each fsync. The client and the servers share the machine's cores,
and **a higher ratio is better**.
The CPU time is that of the primary and the replica together, per read or write.

{_table(["", "Commands/s", "The peer's", "Ratio", "p99, ms: ours / the peer's", "CPU, µs: ours / the peer's"], rows)}
"""


def render_durability(loads: durability.Results, pauses: Mapping[str, Samples]) -> str:
    rows = []
    for label, results in loads.items():
        for name, rounds in results.items():
            pairs = zip(rounds, results[durability.ASYNC], strict=True)
            ratios = [load.commands_per_s / baseline.commands_per_s for load, baseline in pairs]
            rows.append([
                label if name == durability.ASYNC else "",
                name,
                f"{median(load.commands_per_s for load in rounds):,.0f}",
                "" if name == durability.ASYNC else _spread(ratios, ".0%"),
                f"{median(load.p50_ms for load in rounds):.2f}",
                f"{median(load.p99_ms for load in rounds):.2f}",
            ])  # fmt: skip
    modes = durability.ASYNC, durability.SYNC
    pause_rows = [[label, *(_spread(samples[mode], ".3f") for mode in modes)] for label, samples in pauses.items()]
    return f"""## Synchronous replication

One primary and one replica, without persistence. {durability.CLIENTS} connections of a C client send
{len(closed_loop.VALUE)}-byte values. The client and both nodes share the machine's cores, so these figures depend on
other load, and **higher throughput is better**. Redis gets one `WAIT 1 0` after each pipeline of writes. It does not
check that it is still the primary, so its reads can be stale. Latencies are those of a whole pipeline.

{_table(["", "", "Commands/s", "Of async", "p50, ms", "p99, ms"], rows)}

Seconds from a signal until a write is acknowledged again, with default timeouts:

{_table(["", *modes], pause_rows)}
"""


def render_bulk(results: Mapping[str, Mapping[str, Mapping[str, float]]]) -> str:
    rows = []
    for data_set, measured in results.items():
        rows.append([f"**{data_set}**", "", "", ""])
        for label, values in measured.items():
            ratio = f"{values[OURS] / values[VALKEY]:.2f}{_TIMES}" if VALKEY in values else ""
            rows.append([label, *(f"{values[name]:.1f}" if name in values else "" for name in (OURS, VALKEY)), ratio])
    return f"""## Moving data in bulk

Each row is one run, timed by the clock, so it depends on other load. A migration includes deleting the keys on the
source. The servers are in cluster mode, except for the full sync. Compare `import` with Valkey's full sync.

{_table(["", OURS, VALKEY, "Ratio"], rows)}
"""


def render_vector_search(
    results: Mapping[str, indexes.VectorResult], data: indexes.Embeddings, *, is_generated: bool
) -> str:
    """Compare each result with the last one of Redis before it."""
    rows = []
    for label, (build, ef, recall, query_us) in results.items():
        cpu, memory, pause = f"{query_us:,.0f}", f"{build.bytes_per_document:,.0f}", ""
        if label.startswith(REDIS):
            baseline = results[label]
        else:
            cpu += f" ({query_us / baseline.query_us:.2f}{_TIMES})"
            memory += f" ({build.bytes_per_document / baseline.build.bytes_per_document:.2f}{_TIMES})"
            pause = f"{build.pause_ms:.0f}"
        rows.append([label, str(ef), f"{recall:.3f}", cpu, memory, f"{build.cpu_s:.0f}", pause])
    return f"""## Vector search

One connection asks for the {indexes.NEIGHBORS} closest of {len(data.vectors):,} \
{"generated" if is_generated else "real"} embeddings of {data.vectors.shape[1]} dimensions, with the lowest EF that
reaches a recall of {indexes.RECALL}. Redis runs with `NOTHREAD`; without it, it can use several cores.
FT.SEARCH returns only keys, and is compared with Redis's NOQUANT. Its memory is that of the index, without the hashes.
A pause is the longest wait for a PING during the background build, so it depends on other load.

{_table(["", "EF", "Recall", "CPU per query, µs", "Resident bytes per vector", "Build CPU, s", "Pause, ms"], rows)}
"""


def render_text_search(
    documents: int, build: indexes.Build, costs_us: Mapping[str, float], first_use_s: float, library_bytes: int
) -> str:
    rows = [[label, f"{cost:,.1f}", f"{cost / costs_us['HGETALL']:.1f}"] for label, cost in sorted(costs_us.items())]
    return f"""## Text search

{documents:,} hashes have a tag and 16 words each. A query matches and returns {indexes.MATCHES}. Nothing is pipelined.

{_table(["", "CPU, µs", "HGETALLs"], rows)}

Building the index took {build.cpu_s:.1f} s of CPU time and {build.bytes_per_document:,.0f} bytes per document, and \
paused clients for at most {build.pause_ms:.0f} ms.
Not included in either section: a node loads the libraries on first use, which took {first_use_s:.1f} s and \
{library_bytes >> 20} MB.
"""


def render_light_load(results: Results) -> str:
    cpu_us = {server: [sample.servers_us for sample in samples] for (_, server), samples in results.items()}
    rows = [[name, f"{median(cpu_us[name]):.0f}", _spread(_ratios(cpu_us, name), ".2f", _TIMES)] for name in cpu_us]
    return f"""## CPU under light load

One redis-py thread sends GET and SET to {SHARDS} shards, so that each command wakes a node.
This section ran with Python {platform.python_version()} on {_describe_machine()}.

{_table(["Servers", "CPU per command, µs", "Ratio to Redis"], rows)}
"""


def render_clients(results: Mapping[str, Results]) -> str:
    summary, rows = [], []
    for label, measured in results.items():
        totals = {pair: [sample.total_us for sample in samples] for pair, samples in measured.items()}
        peers = {name: median(totals[name, REDIS]) for name, _ in totals if name != libraries.OURS}
        if peers and (libraries.OURS, OURS) in totals:
            best = min(peers, key=peers.__getitem__)
            pairs = ({OURS: totals[libraries.OURS, server], REDIS: totals[best, REDIS]} for server in (OURS, REDIS))
            ratios = (_spread(_ratios(samples, OURS), ".2f", _TIMES) for samples in pairs)
            summary.append([label, best, f"{peers[best]:.1f}", *ratios])
        rows.append([f"**{label}**", *[""] * 6])
        for pair, samples in measured.items():
            client_us, servers_us, per_s, p99_ms = map(median, zip(*samples, strict=True))
            cpu = f"{client_us:.1f}", f"{servers_us:.1f}", _spread(totals[pair], ".1f")
            rows.append([*pair, *cpu, f"{per_s:,.0f}", f"{p99_ms:.2f}"])
    names = dict.fromkeys(name for measured in results.values() for name, _ in measured)
    versions = ", ".join(f"{name} {version(name.removesuffix('-py'))}" for name in (*names, "hiredis"))
    return f"""## Python clients

One process sends {load.READ_SHARE:.0%} GET and {1 - load.READ_SHARE:.0%} SET of {len(load.VALUE)} bytes to \
{SHARDS} shards. Its threads or tasks share one client, and each waits for its reply.
The nodes share one core, and the client has the other cores. The clients have their default settings, except that
limits that would fail a call are raised. Versions: {versions}.
This section ran with Python {platform.python_version()} on {_describe_machine()}.

The first table compares the CPU time per command of the client, with all its threads, and the servers together.
The best peer is the other client that needs the least on Redis.

{_table(["", "Best peer", "Best peer on Redis, µs", f"Our client on {OURS}", "Our client on Redis"], summary)}

Throughput and latency depend on other load. The latency of a pipeline is that of all its commands.

{_table(["Client", "Servers", "Client CPU, µs", "Servers' CPU, µs", "Sum, µs", "Commands/s", "p99, ms"], rows)}
"""


def replace_sections(page: str, sections: Iterable[str]) -> str:
    """Replace the page's sections that have the same headings as these, and append the others."""
    by_heading = {text.partition("\n")[0]: text for text in (*re.split(r"\n(?=## )", page), *sections)}
    return "\n".join(by_heading.values())


def _cpu_table(results: Mapping[str, CpuSamples]) -> str:
    """Render Redis's time and the other servers' ratios to it, at each pipeline depth."""
    header, means = [""], ["**Geometric mean**"]
    rows = {label: [label] for label in results}
    for depth, first in next(iter(results.values())).items():
        others = sorted(first.keys() - {REDIS}, key=str.lower)
        header += [f"{'No pipelining' if depth == 1 else f'Pipelines of {depth}'}: Redis, µs", *others]
        means.append("")
        for label, row in rows.items():
            row.append(f"{median(results[label][depth][REDIS]):.1f}")
        for name in others:
            ratios = {label: _ratios(results[label][depth], name) for label in results}
            means.append(f"**{geometric_mean(map(median, ratios.values())):.2f}{_TIMES}**")
            for label, row in rows.items():
                row.append(_spread(ratios[label], ".2f", _TIMES))
    return _table(header, [means, *rows.values()])


def _ratios(samples: Samples, name: str) -> list[float]:
    return [value / baseline for value, baseline in zip(samples[name], samples[REDIS], strict=True)]


def _median_ratio(samples: Samples) -> float:
    return median(_ratios(samples, OURS))


def _spread(values: Sequence[float], spec: str, unit: str = "") -> str:
    return f"{median(values):{spec}}{unit} ({min(values):{spec}}-{max(values):{spec}})"


def _table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    alignment = ["---"] + ["---:"] * (len(header) - 1)
    return "\n".join(f"| {' | '.join(row)} |" for row in (header, alignment, *rows))
