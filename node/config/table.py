"""The table of redis.conf directives, with the kind, default, range and flags of each.

Names and defaults are those of Redis 8.8, except for EXTENSIONS, cluster-node-timeout (2 s instead of 15),
activedefrag (on with the C extension), active-defrag-ignore-bytes (4 MB instead of 100), and maxmemory and
maxmemory-clients (derived from the cgroup).

A directive that is not implemented is flagged IGNORED or REJECTED. `tests/style/test_directives.py` checks that some
code reads each of the others.
"""

import re
from collections.abc import Callable

from pyredis_cluster.gossip.model.member import is_valid_host, is_valid_text
from pyredis_cluster.gossip.model.sync_set import MEMBERS_MAX as SYNC_MEMBERS_MAX

from ..host.platform import IS_LINUX
from ..native.binding import native
from ..protocol.arguments.numbers import INT_MAX
from .kinds import (
    LONG_MAX,
    ULONG_MAX,
    Automatic,
    Bool,
    ConfigError,
    Directive,
    Enum,
    Flags,
    Int,
    Memory,
    MemoryOrPercent,
    Octal,
    String,
    WordSet,
    parse_cpu_list,
)
from .redis_modules import REDIS_MODULES
from .special import SPECIAL, Addresses, Databases, check_address

IMMUTABLE, SENSITIVE, PROTECTED = Flags.IMMUTABLE, Flags.SENSITIVE, Flags.PROTECTED
HIDDEN, DENY_LOADING, MULTI_ARG, VOLATILE = Flags.HIDDEN, Flags.DENY_LOADING, Flags.MULTI_ARG, Flags.VOLATILE
IGNORED, REJECTED, ALIAS_HIDDEN = Flags.IGNORED, Flags.REJECTED, Flags.ALIAS_HIDDEN
INT_MIN, UINT_MAX, PORT_MAX = -INT_MAX - 1, (1 << 32) - 1, 65535
HOST_NAME_MAX = 256

CLUSTER_NODE_TIMEOUT_DEFAULT_MS = 2000
PROTECTED_ACTION = ("no", "yes", "local")
"""The values of the `enable-*` directives: allowed for no client, for all, or for local ones."""
SIGNAL_ACTIONS = ("default", "save", "nosave", "now", "force", "failover")
LOG_LEVELS = ("debug", "verbose", "notice", "warning", "nothing")
EVICTION_POLICIES = (
    *("volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl", "volatile-lrm"),
    *("allkeys-lru", "allkeys-lfu", "allkeys-random", "allkeys-lrm", "noeviction"),
)
_TITLE_FIELDS = ("title", "listen-addr", "server-mode", "port", "tls-port", "unixsocket", "config-file")


def _file_name_check(directive: str, noun: str, *, may_be_empty: bool = False) -> Callable[[str], None]:
    def check(value: str) -> None:
        if not value and not may_be_empty:
            raise ConfigError(f"{directive} can't be empty")
        if "\0" in value:
            raise ConfigError(f"{directive} can't contain a null byte")
        if "/" in value or "\\" in value:
            raise ConfigError(f"{directive} can't be a path, just a {noun}")

    return check


def _check_needs_linux(value: object) -> None:
    """Reject a value that turns on a feature which only Linux has."""
    if not IS_LINUX and value not in (False, "no", ""):
        raise ConfigError("this setting needs Linux; remove it on this system")


def _check_cpu_list(value: str) -> None:
    parse_cpu_list(value)
    _check_needs_linux(value)


def _check_signal_actions(value: tuple[str, ...]) -> None:
    if "save" in value and "nosave" in value:
        raise ConfigError("shutdown options SAVE and NOSAVE can't be used simultaneously")


def _check_host_name(value: str) -> None:
    if len(value) >= HOST_NAME_MAX:
        raise ConfigError(f"Hostnames must be less than {HOST_NAME_MAX} characters")
    if not re.fullmatch(r"[A-Za-z0-9.-]*", value):
        raise ConfigError("Hostnames may only contain alphanumeric characters, hyphens or dots")


def _check_node_name(value: str) -> None:
    if len(value) >= HOST_NAME_MAX:
        raise ConfigError(f"Node names must be less than {HOST_NAME_MAX} characters")
    if set(value) & set("!#$%&()*+:;<>?@[]^{|}~") or not is_valid_text(value):
        raise ConfigError("Announced human node name contained invalid character")


def _check_announced_ip(value: str) -> None:
    if not is_valid_host(value):
        raise ConfigError("cluster-announce-ip must be an IP address or a hostname")


def _check_zone_name(value: str) -> None:
    if not re.fullmatch(r"[A-Za-z0-9._:/-]{0,63}", value):
        raise ConfigError("An availability zone must be at most 63 characters: letters, digits and '._:/-'")


def _check_title_template(value: str) -> None:
    without_fields = re.sub("|".join(rf"\{{{field}\}}" for field in _TITLE_FIELDS), "", value)
    if not value.strip() or not value.isprintable() or "{" in without_fields or "}" in without_fields:
        raise ConfigError("template format is invalid or contains unknown variables")


GENERAL: tuple[Directive, ...] = (
    Bool("daemonize", False, IMMUTABLE),
    Enum("supervised", "no", ("upstart", "systemd", "auto", "no"), IMMUTABLE),
    String("pidfile", "", IMMUTABLE),
    Enum("loglevel", "notice", LOG_LEVELS),
    String("logfile", "", IMMUTABLE, nullable=False),
    Bool("syslog-enabled", False, IMMUTABLE, check=_check_needs_linux),
    String("syslog-ident", "redis", IMMUTABLE, nullable=False),
    Enum("syslog-facility", "local0", ("user", *(f"local{n}" for n in range(8))), IMMUTABLE),
    Bool("hide-user-data-from-log", False),
    Bool("crash-log-enabled", True),
    Bool("crash-memcheck-enabled", True, IGNORED),
    Bool("use-exit-on-panic", False, HIDDEN | IGNORED),
    Bool("disable-thp", True, IMMUTABLE),
    Int("databases", 16, 1, INT_MAX, IMMUTABLE),
    Bool("always-show-logo", False, IMMUTABLE),
    Bool("set-proc-title", True, IMMUTABLE),
    String("proc-title-template", "{title} {listen-addr} {server-mode}", nullable=False, check=_check_title_template),
    String("ignore-warnings", "", nullable=False),
    Int("hz", 10, 0, INT_MAX),
    Bool("dynamic-hz", True, IGNORED),
    Bool("activerehashing", True, IGNORED),
    Int("active-expire-effort", 1, 1, 10),
    Int("watchdog-period", 0, 0, INT_MAX, HIDDEN),
    Int("shutdown-timeout", 10, 0, INT_MAX),
    WordSet("shutdown-on-sigint", (), SIGNAL_ACTIONS, MULTI_ARG, check=_check_signal_actions),
    WordSet("shutdown-on-sigterm", (), SIGNAL_ACTIONS, MULTI_ARG, check=_check_signal_actions),
    Int("io-threads", 1, 1, 128, IMMUTABLE | IGNORED),
    Bool("io-threads-do-reads", False, IMMUTABLE | HIDDEN | IGNORED),
    String("server_cpulist", "", IMMUTABLE, alias="server-cpulist", check=_check_cpu_list),
    String("bgsave_cpulist", "", IMMUTABLE, alias="bgsave-cpulist", check=_check_cpu_list),
    String("bio_cpulist", "", IMMUTABLE | IGNORED, alias="bio-cpulist"),
    String("aof_rewrite_cpulist", "", IMMUTABLE | IGNORED, alias="aof-rewrite-cpulist"),
    Enum("oom-score-adj", "no", ("no", "yes", "absolute"), synonyms={"relative": "yes"}, check=_check_needs_linux),
    Enum("enable-protected-configs", "no", PROTECTED_ACTION, IMMUTABLE),
    Enum("enable-debug-command", "no", PROTECTED_ACTION, IMMUTABLE),
    Enum("enable-module-command", "no", PROTECTED_ACTION, IMMUTABLE),
)
NETWORK: tuple[Directive, ...] = (
    Int("port", 6379, 0, PORT_MAX),
    Int("tcp-backlog", 511, 0, INT_MAX, IMMUTABLE),
    Int("tcp-keepalive", 300, 0, INT_MAX),
    String("bind-source-addr", "", check=check_address),
    String("unixsocket", "", IMMUTABLE),
    Octal("unixsocketperm", 0, 0, 0o777, IMMUTABLE),
    Int("socket-mark-id", 0, 0, UINT_MAX, IMMUTABLE | IGNORED),
    Bool("protected-mode", True),
    Int("timeout", 0, 0, INT_MAX),
    Int("maxclients", 10000, 1, UINT_MAX),
    MemoryOrPercent("maxmemory-clients", Automatic(0), -100, LONG_MAX),
    Memory("client-query-buffer-limit", 1 << 30, 1 << 20, LONG_MAX),
    Memory("proto-max-bulk-len", 512 << 20, 1 << 20, LONG_MAX),
    Int("tracking-table-max-keys", 1000000, 0, LONG_MAX),
)
TLS: tuple[Directive, ...] = (
    Int("tls-port", 0, 0, PORT_MAX),
    Bool("tls-cluster", False),
    Bool("tls-replication", False),
    Bool("tls-check-hostname", False, HIDDEN),  # Not in Redis.
    Enum("tls-auth-clients", "yes", ("no", "yes", "optional")),
    Enum("tls-auth-clients-user", "off", ("CN", "URI", "off")),
    Int("tls-auto-reload-interval", 2, 0, INT_MAX),
    Bool("tls-prefer-server-ciphers", False),
    Bool("tls-session-caching", True),
    # Python's ssl module cannot change these OpenSSL defaults.
    Int("tls-session-cache-size", 20 << 10, 0, INT_MAX, IGNORED),
    Int("tls-session-cache-timeout", 7200, 0, INT_MAX, IGNORED),
    *(String(f"tls-{name}", "", VOLATILE) for name in ("cert-file", "key-file")),
    *(String(f"tls-{name}", "", VOLATILE) for name in ("client-cert-file", "client-key-file")),
    *(String(f"tls-{name}", "", VOLATILE) for name in ("dh-params-file", "ca-cert-file", "ca-cert-dir")),
    *(String(f"tls-{name}", "", SENSITIVE) for name in ("key-file-pass", "client-key-file-pass")),
    *(String(f"tls-{name}", "") for name in ("protocols", "ciphers", "ciphersuites")),
)
SECURITY: tuple[Directive, ...] = (
    String("requirepass", "", SENSITIVE),
    String("aclfile", "", IMMUTABLE, nullable=False),
    Enum("acl-pubsub-default", "resetchannels", ("allchannels", "resetchannels")),
    Int("acllog-max-len", 128, 0, LONG_MAX),
)
MEMORY: tuple[Directive, ...] = (
    Memory("maxmemory", Automatic(0), 0, ULONG_MAX),
    Enum("maxmemory-policy", "noeviction", EVICTION_POLICIES),
    Int("maxmemory-samples", 5, 1, 64),
    Int("maxmemory-eviction-tenacity", 10, 0, 100),
    Int("lfu-log-factor", 10, 0, INT_MAX),
    Int("lfu-decay-time", 1, 0, INT_MAX),
    Bool("lazyfree-lazy-eviction", False),
    *(Bool(f"lazyfree-lazy-{name}", False) for name in ("expire", "server-del", "user-del", "user-flush")),
    Bool("jemalloc-bg-thread", True),
    Bool("activedefrag", native is not None),
    Memory("active-defrag-ignore-bytes", 4 << 20, 1, LONG_MAX),
    Int("active-defrag-threshold-lower", 10, 0, 1000),
    Int("active-defrag-threshold-upper", 100, 0, 1000),
    Int("active-defrag-cycle-min", 1, 1, 99),
    Int("active-defrag-cycle-max", 25, 1, 99),
    Int("active-defrag-max-scan-fields", 1000, 1, LONG_MAX, IGNORED),
)
PERSISTENCE: tuple[Directive, ...] = (
    String(
        "dbfilename",
        "dump.rdb",
        PROTECTED,
        nullable=False,
        check=_file_name_check("dbfilename", "filename", may_be_empty=True),
    ),
    Bool("rdbchecksum", True, IMMUTABLE),
    Bool("rdbcompression", True),
    # From Valkey. Only the tools read snapshots in unknown format versions.
    Enum("rdb-version-check", "strict", ("strict", "relaxed"), HIDDEN | REJECTED),
    Bool("rdb-del-sync-files", False, IGNORED),
    Bool("rdb-save-incremental-fsync", True),
    Int("rdb-key-save-delay", 0, INT_MIN, INT_MAX, HIDDEN),
    Int("key-load-delay", 0, INT_MIN, INT_MAX, HIDDEN),
    Int("loading-process-events-interval-bytes", 2 << 20, 1024, INT_MAX, HIDDEN | IGNORED),
    Bool("stop-writes-on-bgsave-error", True),
    Enum("sanitize-dump-payload", "no", ("no", "yes", "clients"), IGNORED),
    Bool("appendonly", False, DENY_LOADING),
    String(
        "appendfilename",
        "appendonly.aof",
        IMMUTABLE,
        nullable=False,
        check=_file_name_check("appendfilename", "filename"),
    ),
    String(
        "appenddirname",
        "appendonlydir",
        IMMUTABLE,
        nullable=False,
        check=_file_name_check("appenddirname", "dirname"),
    ),
    Enum("appendfsync", "everysec", ("everysec", "always", "no")),
    Bool("no-appendfsync-on-rewrite", False),
    Int("auto-aof-rewrite-percentage", 100, 0, INT_MAX),
    Memory("auto-aof-rewrite-min-size", 64 << 20, 0, LONG_MAX),
    Bool("aof-load-truncated", True),
    Bool("aof-checksum", True),
    Bool("aof-skip-failed-commands", False, HIDDEN),
    Bool("aof-use-rdb-preamble", True),
    Bool("aof-timestamp-enabled", True),
    Bool("aof-rewrite-incremental-fsync", True),
    Bool("aof-disable-auto-gc", False, HIDDEN),
)
REPLICATION: tuple[Directive, ...] = (
    String("masterauth", "", SENSITIVE | ALIAS_HIDDEN, alias="primaryauth"),
    String("masteruser", "", SENSITIVE | ALIAS_HIDDEN, alias="primaryuser"),
    Bool("replica-serve-stale-data", True, alias="slave-serve-stale-data"),
    Bool("replica-read-only", True, alias="slave-read-only"),
    Bool("replica-lazy-flush", False, IGNORED, alias="slave-lazy-flush"),
    Bool("replica-ignore-maxmemory", True, alias="slave-ignore-maxmemory"),
    Bool("replica-ignore-disk-write-errors", False, IGNORED),
    Bool("replica-announced", True),
    String("replica-announce-ip", "", alias="slave-announce-ip", check=check_address),
    Int("replica-announce-port", 0, 0, PORT_MAX, alias="slave-announce-port"),
    Int("replica-priority", 100, 0, INT_MAX, alias="slave-priority"),
    Bool("repl-diskless-sync", True),
    Int("repl-diskless-sync-delay", 5, 0, INT_MAX),
    Int("repl-diskless-sync-max-replicas", 0, 0, INT_MAX),
    Enum("repl-diskless-load", "disabled", ("disabled", "on-empty-db", "swapdb"), DENY_LOADING),
    # From Valkey. A full sync always uses one connection.
    Bool("dual-channel-replication-enabled", False, HIDDEN | IGNORED),
    Bool("repl-disable-tcp-nodelay", False),
    Memory("repl-backlog-size", 1 << 20, 1, LONG_MAX),
    Int("repl-backlog-ttl", 3600, 0, LONG_MAX),
    Int("repl-timeout", 60, 1, INT_MAX),
    Int("repl-ping-replica-period", 10, 1, INT_MAX, alias="repl-ping-slave-period"),
    Int("min-replicas-to-write", 0, 0, INT_MAX, alias="min-slaves-to-write"),
    Int("min-replicas-max-lag", 10, 0, INT_MAX, alias="min-slaves-max-lag"),
    Enum("propagation-error-behavior", "ignore", ("ignore", "panic", "panic-on-replicas")),
)
CLUSTER: tuple[Directive, ...] = (
    Bool("cluster-enabled", False, IMMUTABLE),
    String("cluster-config-file", "nodes.conf", IMMUTABLE, nullable=False),
    Int("cluster-node-timeout", CLUSTER_NODE_TIMEOUT_DEFAULT_MS, 0, LONG_MAX),
    Int("cluster-busy-timeout", 15_000, 0, LONG_MAX, HIDDEN),
    Enum("cluster-durability", "sync", ("async", "sync"), HIDDEN),
    Int("min-sync-replicas", 0, 0, SYNC_MEMBERS_MAX - 1, HIDDEN),
    Bool("cluster-allow-data-loss", False, HIDDEN),
    Bool("cluster-migrate-key-by-key", False, HIDDEN),
    Int("cluster-databases", 1, 1, INT_MAX, IMMUTABLE | HIDDEN),
    Databases("cluster-unsharded-databases", (), IMMUTABLE | HIDDEN, alias="cluster-whole-databases"),
    Int("cluster-ping-interval", 0, 0, LONG_MAX, HIDDEN | IGNORED),
    Int("cluster-port", 0, 0, PORT_MAX, IMMUTABLE),
    String("cluster-announce-ip", "", check=_check_announced_ip),
    Int("cluster-announce-port", 0, 0, PORT_MAX),
    Int("cluster-announce-bus-port", 0, 0, PORT_MAX),
    Int("cluster-announce-tls-port", 0, 0, PORT_MAX),
    String("cluster-announce-hostname", "", check=_check_host_name),
    String("cluster-announce-human-nodename", "", check=_check_node_name),
    String("availability-zone", "", check=_check_zone_name),
    Enum("cluster-preferred-endpoint-type", "ip", ("ip", "hostname", "unknown-endpoint")),
    Bool("cluster-require-full-coverage", True),
    Bool("cluster-allow-reads-when-down", False),
    Bool("cluster-allow-pubsubshard-when-down", True),
    Bool("cluster-allow-replica-migration", True),
    Int("cluster-migration-barrier", 1, 0, INT_MAX),
    Bool("cluster-replica-no-failover", False, alias="cluster-slave-no-failover"),
    Int("cluster-replica-validity-factor", 10, 0, INT_MAX, alias="cluster-slave-validity-factor"),
    Memory("cluster-link-sendbuf-limit", 0, 0, ULONG_MAX, IGNORED),
)
EXTENSIONS: tuple[Directive, ...] = (
    # Hidden from CONFIG GET *, so that tools do not copy them to a Redis server.
    String("cluster-secret", "", SENSITIVE | IMMUTABLE | HIDDEN),
    # Volatile, so that setting it to the same path reads the file again.
    String("cluster-secret-file", "", VOLATILE | HIDDEN),
    Bool("cluster-allow-insecure-bus", False, PROTECTED | HIDDEN),
    Int("gateway-port", 0, 0, PORT_MAX, IMMUTABLE | HIDDEN),
    Addresses("gateway-nodes", (), IMMUTABLE | HIDDEN | Flags.MULTI_ARG),
    String("debug-clock-file", "", IMMUTABLE | HIDDEN),
    Int("fan-out-timeout-ms", 10000, 1, INT_MAX, HIDDEN),
    Int("gateway-retry-ms", 5000, 0, INT_MAX, HIDDEN),
    Memory("lua-memory-max", Automatic(256 << 20), 1 << 20, LONG_MAX, IMMUTABLE | HIDDEN),
    Bool("cluster-ignore-catalog-users", False, IMMUTABLE | HIDDEN),
    # Notes that `pyredis-cluster apply` keeps in the catalog.
    String("cluster-name", "", HIDDEN),
    String("cluster-spec", "", HIDDEN),
    String("cluster-apply-receipt", "", HIDDEN),  # Unused, but the files of 0.3.0 have it.
    Bool("cluster-rebalancing", False, HIDDEN),
    Bool("cluster-witness", False, IMMUTABLE | HIDDEN),
)
"""The directives that are specific to this server."""
ENCODINGS: tuple[Directive, ...] = (
    Int("hash-max-listpack-entries", 512, 0, LONG_MAX, alias="hash-max-ziplist-entries"),
    Memory("hash-max-listpack-value", 64, 0, LONG_MAX, alias="hash-max-ziplist-value"),
    Int("list-max-listpack-size", -2, INT_MIN, INT_MAX, alias="list-max-ziplist-size"),
    Int("list-compress-depth", 0, 0, INT_MAX, IGNORED),
    Int("set-max-intset-entries", 512, 0, LONG_MAX),
    Int("set-max-listpack-entries", 128, 0, LONG_MAX),
    Int("set-max-listpack-value", 64, 0, LONG_MAX),
    Int("zset-max-listpack-entries", 128, 0, LONG_MAX, alias="zset-max-ziplist-entries"),
    Memory("zset-max-listpack-value", 64, 0, LONG_MAX, alias="zset-max-ziplist-value"),
    Memory("hll-sparse-max-bytes", 3000, 0, LONG_MAX),
    Memory("stream-node-max-bytes", 4096, 0, LONG_MAX),
    Int("stream-node-max-entries", 100, 0, LONG_MAX),
    Int("stream-idmp-duration", 100, 1, 86_400),
    Int("stream-idmp-maxsize", 100, 1, 10_000),
    # The stock redis.conf of Redis 8.8 sets these. Our arrays have no slices to tune.
    Int("array-slice-size", 4096, 0, INT_MAX, HIDDEN | IGNORED),
    Int("array-sparse-kmax", 10, 0, INT_MAX, HIDDEN | IGNORED),
    Int("array-sparse-kmin", 5, 0, INT_MAX, HIDDEN | IGNORED),
)
OBSERVABILITY: tuple[Directive, ...] = (
    Int("slowlog-log-slower-than", 10000, -1, LONG_MAX, ALIAS_HIDDEN, alias="commandlog-execution-slower-than"),
    Int("slowlog-max-len", 128, 0, LONG_MAX, ALIAS_HIDDEN, alias="commandlog-slow-execution-max-len"),
    Int("slowlog-entry-max-argc", 32, 2, INT_MAX),
    Memory("slowlog-entry-max-string-len", 128, 1, LONG_MAX),
    Bool("cluster-slot-stats-enabled", False),
    # From Valkey. Hidden for the same reason as EXTENSIONS.
    Int("commandlog-request-larger-than", 1 << 20, -1, LONG_MAX, HIDDEN),
    Int("commandlog-large-request-max-len", 128, 0, LONG_MAX, HIDDEN),
    Int("commandlog-reply-larger-than", 1 << 20, -1, LONG_MAX, HIDDEN),
    Int("commandlog-large-reply-max-len", 128, 0, LONG_MAX, HIDDEN),
    Int("cluster-backup-max-age", 2 * 86400, 0, LONG_MAX, HIDDEN),
    Int("metrics-port", 0, 0, PORT_MAX, IMMUTABLE | HIDDEN),
    Int("latency-monitor-threshold", 0, 0, LONG_MAX),
    Bool("latency-tracking", True),
    Int("busy-reply-threshold", 5000, 0, LONG_MAX, alias="lua-time-limit"),
)
NEWER: tuple[Directive, ...] = (
    # The remaining directives of the stock files of Redis 8.8 and Valkey 9.1, with their defaults there. Valkey's are
    # hidden for the same reason as EXTENSIONS. These tune mechanisms that this server implements differently:
    Int("active-defrag-cycle-us", 500, 0, INT_MAX, HIDDEN | IGNORED),
    Int("cluster-compatibility-sample-ratio", 0, 0, 100, IGNORED),
    Int("cluster-slot-migration-log-max-len", 1000, 0, LONG_MAX, HIDDEN | IGNORED),
    Memory("cluster-slot-migration-handoff-max-lag-bytes", 1 << 20, 0, LONG_MAX, IGNORED),
    Enum("cluster-config-save-behavior", "sync", ("sync", "best-effort"), HIDDEN | IGNORED),
    Int("max-new-connections-per-cycle", 10, 1, INT_MAX, IGNORED),
    Int("max-new-tls-connections-per-cycle", 1, 1, INT_MAX, IGNORED),
    Int("lookahead", 16, 1, INT_MAX, IGNORED),
    Int("prefetch-batch-max-size", 16, 0, INT_MAX, HIDDEN | IGNORED),
    Bool("extended-redis-compatibility", False, HIDDEN | IGNORED),
    Int("rdma-rx-size", 1 << 20, 0, INT_MAX, HIDDEN | IGNORED),
    Int("rdma-completion-vector", -1, -1, INT_MAX, HIDDEN | IGNORED),
    String("rdma-bind", "", HIDDEN | IGNORED),
    String("slot-migration-max-failover-repl-bytes", "0", HIDDEN | IGNORED),
    Memory("replica-full-sync-buffer-limit", 0, 0, LONG_MAX, IGNORED),
    Bool("key-memory-histograms", False, IGNORED),
    *(Bool(name, False, HIDDEN | IGNORED) for name in ("mptcp", "repl-mptcp")),
    # Clients or operators would depend on these:
    Int("cluster-slot-migration-write-pause-timeout", 10_000, 0, LONG_MAX, REJECTED),
    Int("cluster-manual-failover-timeout", 5000, 1, LONG_MAX, HIDDEN | REJECTED),
    Int("cluster-blacklist-ttl", 60, 0, LONG_MAX, HIDDEN | REJECTED),
    Enum("log-format", "legacy", ("legacy", "logfmt", "json"), HIDDEN | REJECTED),
    Enum("log-timestamp-format", "legacy", ("legacy", "iso8601", "milliseconds"), HIDDEN | REJECTED),
    Int("rdma-port", 0, 0, PORT_MAX, HIDDEN | REJECTED),
    *(String(f"cluster-announce-client-{name}", "", HIDDEN | REJECTED) for name in ("ipv4", "ipv6")),
    *(Int(f"cluster-announce-client-{name}", 0, 0, PORT_MAX, HIDDEN | REJECTED) for name in ("port", "tls-port")),
    String("unixsocketgroup", "", HIDDEN | REJECTED),
    String("hash-seed", "", HIDDEN | REJECTED),
    Bool("import-mode", False, HIDDEN | REJECTED),
    Memory("aof-load-corrupt-tail-max-size", 0, 0, LONG_MAX, REJECTED),
)

DIRECTIVES: tuple[Directive, ...] = (
    *(*GENERAL, *NETWORK, *TLS, *SECURITY, *MEMORY, *PERSISTENCE, *REPLICATION),
    *(*CLUSTER, *EXTENSIONS, *ENCODINGS, *OBSERVABILITY, *NEWER, *REDIS_MODULES, *SPECIAL),
)

PERSISTENCE_SETTINGS = ("save", "appendonly", "appendfsync", "no-appendfsync-on-rewrite", "shutdown-on-sigterm")
"""The directives that decide which writes a node has after a restart."""

SECRET_LINES = frozenset(
    {
        "user",
        "sentinel",
        *(name for each in DIRECTIVES if SENSITIVE in each.flags for name in (each.name, each.alias) if name),
    }
)
"""Lines that may contain a password. Error messages redact them."""

DEPRECATED = ("list-max-ziplist-entries", "list-max-ziplist-value", "lua-replicate-commands", "cluster-voters")
"""Accepted in a config file with one argument, and ignored, as Redis does."""

PATH_LINES = frozenset(
    {"include", "loadmodule", "unixsocket", *(each.name for each in DIRECTIVES if each.name.endswith(("file", "-dir")))}
)
"""Lines whose argument is a path. A relative one starts at `dir`."""


REDIS_MODULE_NAMES = {
    "search-default-dialect": "search.default-dialect",
    "search-max-aggregate-results": "search.max-aggregate-results",
    "search-max-prefix-expansions": "search.max-expansions",
    "search-max-search-results": "search.max-results",
    "search-timeout": "search.timeout",
}
"""The directives of built-in modules, by the names that they have in Redis."""


def is_of_module(name: str) -> bool:
    """Return whether only a module can define a directive of this name."""
    return "." in REDIS_MODULE_NAMES.get(name.lower(), name)


def is_per_node(name: str) -> bool:
    """Return whether a directive cannot have the same value on all nodes."""
    return name.startswith(("port", "tls-port", "bind", "dir")) or "-announce-" in name


def is_shared(directive: Directive) -> bool:
    """Return whether a directive can be in a cluster's catalog. `cluster-durability` spreads by itself."""
    name, own = directive.name, ("availability-zone", "locale-collate", "cluster-allow-data-loss", "cluster-durability")
    is_local = is_per_node(name) or name in PATH_LINES or name.startswith("tls-") or name in own
    return not (is_local or directive.flags & (IMMUTABLE | PROTECTED))


def by_name() -> dict[str, Directive]:
    """Map each name and alias to its directive, in table order."""
    table: dict[str, Directive] = {}
    for directive in DIRECTIVES:
        for name in filter(None, (directive.name, directive.alias)):
            assert name not in table, f"{name} is registered twice"
            table[name] = directive
    return table
