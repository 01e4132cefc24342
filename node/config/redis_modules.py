"""The directives of Redis's and Valkey's modules that the built-in modules lack, so that users' files still load."""

from collections.abc import Sequence
from typing import Any, Final

from .kinds import Directive, Flags, String

_REDIS_SEARCH: Final = """
    _bg-index-mem-pct-thr _bg-index-oom-pause-time _free-resource-on-thread _numeric-compress _numeric-ranges-parents
    _print-profile-clock _prioritize-intersect-union-children bg-index-sleep-duration-us bg-index-sleep-gap
    concurrent-write-mode conn-per-shard connect-timeout cursor-max-idle cursor-read-size cursor-reply-threshold
    fork-gc-clean-numeric-empty-nodes fork-gc-clean-threshold fork-gc-retry-interval fork-gc-run-interval
    fork-gc-sleep-before-exit gc-scan-size index-cursor-limit index-threads indexer-yield-every-ops io-threads
    max-doctablesize min-operation-workers no-gc no-mem-pools on-oom on-timeout partial-indexed-docs raw-docid-encoding
    threads tiered-hnsw-buffer-limit topology-validation-timeout union-iterator-heap vss-max-resize workers
    workers-priority-bias-threshold
"""
_VALKEY_SEARCH: Final = """
    async-fanout-threshold backfill-batch-size cluster-map-expiration-ms high-priority-weight hnsw-block-size
    local-fanout-queue-wait-threshold log-level max-mutation-queue-size-on-restore max-worker-suspension-secs
    reader-threads search-result-background-cleanup thread-pool-wait-time-samples use-coordinator utility-threads
    vector-chunk-huge-pages vector-unshare-batch-size writer-threads
"""
TUNING: Final = (
    *(f"search-{name}" for name in _REDIS_SEARCH.split()),
    *(f"search.{name}" for name in _VALKEY_SEARCH.split()),
    *("ts-chunk-size-bytes", "ts-encoding", "ts-num-threads", "vset-force-single-threaded-execution"),
)
"""These change no complete result, so any value is ignored."""

FIXED: Final = {
    "bf-error-rate": "0.01",
    "bf-expansion-factor": "2",
    "bf-initial-size": "100",
    "cf-bucket-size": "2",
    "cf-expansion-factor": "1",
    "cf-initial-size": "1024",
    "cf-max-expansions": "32",
    "cf-max-iterations": "20",
    "search-min-phonetic-term-len": "3",
    "search-min-prefix": "2",
    "search-min-stem-len": "4",
    "search-multi-text-slop": "100",
    "ts-compaction-policy": "",
    "ts-duplicate-policy": "block",
    "ts-ignore-max-time-diff": "0",
    "ts-ignore-max-val-diff": "0",
    "ts-retention-policy": "0",
}
"""These change results, so only Redis's default is accepted."""


class _Word(String):
    def parse(self, args: Sequence[str], current: Any) -> str:
        return args[0].lower()


REDIS_MODULES: Final[tuple[Directive, ...]] = (
    *(String(name, "", Flags.HIDDEN | Flags.IGNORED) for name in TUNING),
    *(_Word(name, default, Flags.HIDDEN | Flags.REJECTED) for name, default in FIXED.items()),
)
