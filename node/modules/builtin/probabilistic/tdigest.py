"""Merging t-digests (Dunning and Ertl, 2019) and the TDIGEST.* commands."""

import struct
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable
from functools import partial
from math import ceil, floor, inf, isfinite, isinf, nan, pi, sqrt
from typing import Annotated, Any, Final, Self

from pyredis_cluster.node.modules.api import OK, CommandError, Counted, Key, Status, Value, WritableKey

from .base import (
    INT64_MAX,
    OVERHEAD_BYTES,
    float_parser,
    info_reply,
    integer_parser,
    module,
    pack_arrays,
    require,
    unpack_arrays,
    validate,
)

Centroid = tuple[float, int]
"""The mean and the number of some neighboring observations."""

DEFAULT_COMPRESSION: Final = 100
COMPRESSION_MAX: Final = 10_000
MERGE_CENTROIDS_MAX: Final = 1_000_000

_HEADER: Final = struct.Struct("<IIIQ")
_MISSING: Final = "ERR T-Digest: key does not exist"
_NO_RANK: Final = -2


def compress(centroids: list[Centroid], compression: int) -> list[Centroid]:
    """Sort centroids and merge neighbors, leaving about `compression` of them.

    A centroid at the quantile q may hold a share of `pi * sqrt(q * (1 - q)) / compression`. That is 0 at both ends, so
    the first and last means are the exact minimum and maximum.
    """
    if not centroids:
        return []
    total = sum(weight for _, weight in centroids)
    (mean, weight), *others = sorted(centroids)
    merged, start = [], 0
    for next_mean, next_weight in others:
        joint = weight + next_weight
        stop = start + joint
        if joint * compression <= pi * sqrt(min(start * (total - start), stop * (total - stop))):
            mean, weight = _interpolate(mean, next_mean, next_weight / joint), joint
        else:
            merged.append((mean, weight))
            mean, weight, start = next_mean, next_weight, start + weight
    return [*merged, (mean, weight)]


def _position(fraction: float, total: int) -> float:
    """Return `fraction * total` without the rounding error that would put 0.55 * 100 past the 55th observation."""
    nearest = round(fraction * total)
    return nearest if nearest / total == fraction else fraction * total


def _interpolate(low: float, high: float, fraction: float) -> float:
    """Return a value from `low` to `high`, which never decreases as `fraction` grows, despite rounding."""
    if low < 0 < high:  # Their difference could overflow.
        return low * (1 - fraction) + high * fraction
    return min(low + (high - low) * fraction, high)


class Distribution:
    """The piecewise linear function between values and positions, which run from 0 to the number of observations.

    A single observation spans one position exactly. A larger centroid has its mean at its middle.
    """

    __slots__ = ("positions", "total", "values")

    def __init__(self, centroids: list[Centroid]) -> None:
        self.positions, self.values = array("d", [0]), array("d", [centroids[0][0]])
        start = 0
        for mean, weight in centroids:
            for position in (start, start + 1) if weight == 1 else ((2 * start + weight) / 2,):
                self.positions.append(position)
                self.values.append(mean)
            start += weight
        self.positions.append(start)
        self.values.append(centroids[-1][0])
        self.total = start

    def value_at(self, position: float) -> float:
        after = bisect_right(self.positions, position)
        if after == len(self.positions):
            return self.values[-1]
        start, stop = self.positions[after - 1 : after + 1]
        return _interpolate(self.values[after - 1], self.values[after], (position - start) / (stop - start))

    def position_of(self, value: float) -> float:
        """Estimate the number of smaller observations plus half the number of equal ones."""
        first, after = bisect_left(self.values, value), bisect_right(self.values, value)
        if first < after:
            return (self.positions[first] + self.positions[after - 1]) / 2
        if after in (0, len(self.values)):
            return self.total if after else 0
        low, high = self.values[after - 1 : after + 1]
        if isinf(high - low):
            low, high, value = low / 2, high / 2, value / 2
        return _interpolate(self.positions[after - 1], self.positions[after], (value - low) / (high - low))

    def quantile(self, fraction: float) -> float:
        return self.value_at(_position(fraction, self.total))

    def cdf(self, value: float) -> float:
        return self.position_of(value) / self.total

    def rank(self, value: float) -> int:
        return -1 if value < self.values[0] else self._round(self.position_of(value))

    def reverse_rank(self, value: float) -> int:
        return -1 if value > self.values[-1] else self._round(self.total - self.position_of(value))

    def _round(self, position: float) -> int:
        return min(ceil(position - 0.5), self.total)

    def by_rank(self, rank: int) -> float:
        return self.value_at(rank + 0.5) if rank < self.total else inf

    def by_reverse_rank(self, rank: int) -> float:
        return self.by_rank(self.total - 1 - rank) if rank < self.total else -inf


@module.value_type("PyTDigest")
class TDigest(Value):
    """Sorted centroids, and a buffer of the observations that have not been merged into them.

    A read must not merge the buffer, because replicas do not see reads. It uses a merged copy instead.
    """

    __slots__ = ("_distribution", "buffer", "compression", "compressions", "means", "total", "weights")

    def __init__(self, compression: int) -> None:
        self.compression = compression
        self.compressions = 0
        self.total = 0
        self.means, self.weights, self.buffer = array("d"), array("Q"), array("d")
        self._distribution: Distribution | None = None

    @property
    def capacity(self) -> int:
        """The number of centroids and buffered observations at which they are compressed."""
        return 6 * self.compression + 10

    def centroids(self) -> list[Centroid]:
        """Return the centroids and the buffered observations, unsorted."""
        return [*zip(self.means, self.weights, strict=True), *[(value, 1) for value in self.buffer]]

    def distribution(self) -> Distribution | None:
        """Return the distribution, or None if there are no observations."""
        if self._distribution is None and self.total:
            self._distribution = Distribution(compress(self.centroids(), self.compression))
        return self._distribution

    def add(self, values: list[float]) -> None:
        self.buffer.extend(values)
        self.total += len(values)
        self._distribution = None
        if len(self.means) + len(self.buffer) >= self.capacity:
            self.replace(self.centroids())

    def replace(self, centroids: list[Centroid]) -> None:
        """Replace all observations."""
        centroids = compress(centroids, self.compression)
        self.means = array("d", [mean for mean, _ in centroids])
        self.weights = array("Q", [weight for _, weight in centroids])
        self.buffer = array("d")
        self.total = sum(self.weights)
        self.compressions = min(self.compressions + 1, INT64_MAX)
        self._distribution = None

    def trimmed_mean(self, low: float, high: float) -> float:
        """Estimate the mean of the observations between two quantiles."""
        from fractions import Fraction  # Its sums cannot overflow.

        if not self.total:
            return nan
        first = min(floor(_position(low, self.total)), self.total - 1)
        stop = min(max(ceil(_position(high, self.total)), first + 1), self.total)
        result, start = Fraction(), 0
        for mean, weight in compress(self.centroids(), self.compression):
            result += Fraction(mean) * max(0, min(start + weight, stop) - max(start, first))
            start += weight
        return float(result / (stop - first))

    def to_bytes(self) -> bytes:
        header = _HEADER.pack(self.compression, len(self.means), len(self.buffer), self.compressions)
        return header + pack_arrays(self.means, self.weights, self.buffer)

    @classmethod
    def from_bytes(cls, data: bytes) -> Self:
        compression, merged, buffered, compressions = _HEADER.unpack_from(data)
        validate(0 < compression <= COMPRESSION_MAX and compressions <= INT64_MAX, "parameters")
        validate(merged + buffered <= cls(COMPRESSION_MAX).capacity, "size")
        (means, weights, buffer), rest = unpack_arrays(
            data, _HEADER.size, ("d", merged), ("Q", merged), ("d", buffered)
        )
        digest = cls(compression)
        digest.means, digest.weights, digest.buffer = means, weights, buffer
        digest.total, digest.compressions = sum(weights) + buffered, compressions
        validate(not rest and all(map(isfinite, means + buffer)) and sorted(means) == means.tolist(), "values")
        validate(0 not in weights and digest.total <= INT64_MAX, "weights")
        return digest

    def size_bytes(self) -> int:
        return OVERHEAD_BYTES + 8 * (len(self.means) + len(self.weights) + len(self.buffer))


Compression = Annotated[
    int,
    integer_parser(
        1,
        COMPRESSION_MAX,
        "ERR T-Digest: error parsing compression parameter",
        f"ERR T-Digest: compression parameter needs to be a positive integer of at most {COMPRESSION_MAX}",
    ),
]
Observation = Annotated[
    float,
    float_parser(
        isfinite, "ERR T-Digest: error parsing val parameter", "ERR T-Digest: val parameter needs to be a finite number"
    ),
]
Threshold = Annotated[float, float_parser(lambda value: True, "ERR T-Digest: error parsing value")]
Quantile = Annotated[
    float,
    float_parser(
        lambda value: 0 <= value <= 1,
        "ERR T-Digest: error parsing quantile",
        "ERR T-Digest: quantile should be in [0,1]",
    ),
]
Rank = Annotated[
    int, integer_parser(0, INT64_MAX, "ERR T-Digest: error parsing rank", "ERR T-Digest: rank needs to be non negative")
]

command = partial(module.command, category="tdigest", in_place=True)


def _check_total(total: int) -> None:
    if total > INT64_MAX:
        raise CommandError("T-Digest: overflow detected")


def _estimate[T](key: Key[TDigest], method: Callable[[Distribution, Any], T], args: list[Any], if_empty: T) -> list[T]:
    distribution = require(key, _MISSING).distribution()
    return [if_empty if distribution is None else method(distribution, arg) for arg in args]


@command("tdigest.create")
def create(key: WritableKey[TDigest], *, compression: Compression = DEFAULT_COMPRESSION) -> Status:
    """Creates an empty t-digest."""
    if key.get() is not None:
        raise CommandError("T-Digest: key already exists")
    key.set(TDigest(compression))
    return OK


@command("tdigest.reset", fast=True, allow_oom=True)
def reset(key: WritableKey[TDigest]) -> Status:
    """Removes all observations from a t-digest."""
    key.set(TDigest(require(key, _MISSING).compression))
    return OK


@command("tdigest.add")
def add(key: WritableKey[TDigest], value: list[Observation]) -> Status:
    """Adds observations to a t-digest."""
    digest = require(key, _MISSING)
    _check_total(digest.total + len(value))
    digest.add(value)
    key.set(digest)
    return OK


@command("tdigest.merge")
def merge(
    destination: WritableKey[TDigest],
    source: Counted[Key[TDigest]],
    *,
    compression: Compression | None = None,
    override: bool = False,
) -> Status:
    """Merges t-digests into one. Creates the destination if it doesn't exist."""
    existing = destination.get()
    digests = [require(key, _MISSING) for key in source]
    if existing is not None and not override:
        digests.append(existing)
        compression = compression or existing.compression
    _check_total(sum(digest.total for digest in digests))
    if sum(len(digest.means) + len(digest.buffer) for digest in digests) > MERGE_CENTROIDS_MAX:
        raise CommandError(f"T-Digest: the sources have more than {MERGE_CENTROIDS_MAX} nodes, merge fewer at a time")
    merged = TDigest(compression or max(digest.compression for digest in digests))
    merged.replace([centroid for digest in digests for centroid in digest.centroids()])
    destination.set(merged)
    return OK


@command("tdigest.min", fast=True)
def minimum(key: Key[TDigest]) -> float:
    """Returns the smallest observation in a t-digest."""
    return quantiles(key, [0])[0]


@command("tdigest.max", fast=True)
def maximum(key: Key[TDigest]) -> float:
    """Returns the largest observation in a t-digest."""
    return quantiles(key, [1])[0]


@command("tdigest.quantile", fast=True)
def quantiles(key: Key[TDigest], quantile: list[Quantile]) -> list[float]:
    """Estimates the value at each quantile of a t-digest."""
    return _estimate(key, Distribution.quantile, quantile, nan)


@command("tdigest.cdf", fast=True)
def cdf(key: Key[TDigest], value: list[Threshold]) -> list[float]:
    """Estimates the fraction of the observations that are below each value, counting equal ones half."""
    return _estimate(key, Distribution.cdf, value, nan)


@command("tdigest.rank", fast=True)
def ranks(key: Key[TDigest], value: list[Threshold]) -> list[int]:
    """Estimates the number of observations that are below each value, counting equal ones half."""
    return _estimate(key, Distribution.rank, value, _NO_RANK)


@command("tdigest.revrank", fast=True)
def reverse_ranks(key: Key[TDigest], value: list[Threshold]) -> list[int]:
    """Estimates the number of observations that are above each value, counting equal ones half."""
    return _estimate(key, Distribution.reverse_rank, value, _NO_RANK)


@command("tdigest.byrank", fast=True)
def by_rank(key: Key[TDigest], rank: list[Rank]) -> list[float]:
    """Estimates the observation with each rank, where 0 is the smallest."""
    return _estimate(key, Distribution.by_rank, rank, nan)


@command("tdigest.byrevrank", fast=True)
def by_reverse_rank(key: Key[TDigest], reverse_rank: list[Rank]) -> list[float]:
    """Estimates the observation with each reverse rank, where 0 is the largest."""
    return _estimate(key, Distribution.by_reverse_rank, reverse_rank, nan)


@command("tdigest.trimmed_mean")
def trimmed_mean(key: Key[TDigest], low_cut_quantile: Quantile, high_cut_quantile: Quantile) -> float:
    """Estimates the mean of the observations between two quantiles."""
    digest = require(key, _MISSING)
    if low_cut_quantile >= high_cut_quantile:
        raise CommandError("T-Digest: low_cut_percentile should be lower than high_cut_percentile")
    return digest.trimmed_mean(low_cut_quantile, high_cut_quantile)


@command("tdigest.info", fast=True)
def info(key: Key[TDigest]) -> dict[Status, Any]:
    """Returns information about a t-digest."""
    digest = require(key, _MISSING)
    return info_reply(
        {
            "Compression": digest.compression,
            "Capacity": digest.capacity,
            "Merged nodes": len(digest.means),
            "Unmerged nodes": len(digest.buffer),
            "Merged weight": digest.total - len(digest.buffer),
            "Unmerged weight": len(digest.buffer),
            "Observations": digest.total,
            "Total compressions": digest.compressions,
            "Memory usage": digest.size_bytes(),
        }
    )
