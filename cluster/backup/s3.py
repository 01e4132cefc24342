"""Objects in S3, with the part of `pathlib.Path`'s interface that backups use."""

import io
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from typing import Any, Literal

from ..admin.connections import PARALLEL_NODES_MAX
from ..errors import OperatorError

SCHEME = "s3://"
PART_BYTES = 16 << 20
"""The size of one transfer. S3 allows 10,000 parts in an object."""
READ_ATTEMPTS = 3


class S3Error(OperatorError):
    """A request has failed, which says nothing about the state of a backup."""


@dataclass(frozen=True, slots=True)
class S3Path:
    """An object, or a prefix that stands for a directory. Its methods and files raise S3Error."""

    client: Any = field(compare=False)
    bucket: str
    key: str

    @classmethod
    def from_url(cls, url: str) -> S3Path:
        """Parse `s3://BUCKET/PREFIX`. The endpoint and the credentials come from boto3's usual sources."""
        try:
            import boto3
            from botocore.config import Config
        except ImportError:
            raise S3Error("s3:// URLs need the 's3' extra: pip install 'pyredis-cluster[s3]'") from None
        bucket, _, key = url.removeprefix(SCHEME).partition("/")
        if "@" in bucket or "?" in url:
            raise S3Error("an s3:// URL takes no credentials or options. Use the AWS_* environment variables.")
        with _translate_errors(url):
            client = boto3.Session().client("s3", config=Config(max_pool_connections=PARALLEL_NODES_MAX))
        return cls(client, bucket, key.strip("/"))

    def __str__(self) -> str:
        return f"{SCHEME}{self.bucket}/{self.key}"

    def __truediv__(self, name: str) -> S3Path:
        return replace(self, key=f"{self.key}/{name}" if self.key else name)

    @property
    def name(self) -> str:
        return self.key.rpartition("/")[2]

    @property
    def parent(self) -> S3Path:
        return replace(self, key=self.key.rpartition("/")[0])

    def request(self, operation: str, **arguments: object) -> Any:
        """Call one of the client's methods on this object."""
        with _translate_errors(self):
            return getattr(self.client, operation)(Bucket=self.bucket, Key=self.key, **arguments)

    def iterdir(self) -> Iterator[S3Path]:
        prefix = (self / "").key
        return (self / name for key in self._list(prefix) if (name := key.removeprefix(prefix).rstrip("/")))

    def is_file(self) -> bool:
        return self.key in self._list(self.key)  # The reply to HEAD has no room for the reason of a failure.

    def _list(self, prefix: str) -> Iterator[str]:
        paginator = self.client.get_paginator("list_objects_v2")
        with _translate_errors(self):
            for page in paginator.paginate(Bucket=self.bucket, Prefix=prefix, Delimiter="/"):
                yield from (each["Key"] for each in page.get("Contents", ()))
                yield from (each["Prefix"] for each in page.get("CommonPrefixes", ()))

    def open(self, mode: Literal["rb"]) -> io.BufferedReader:
        return io.BufferedReader(_RangeReader(self), PART_BYTES)

    def read_bytes(self) -> bytes:
        with _translate_errors(self), closing(self.request("get_object")["Body"]) as body:
            return bytes(body.read())

    def write_bytes(self, data: bytes) -> None:
        self.request("put_object", Body=data)

    def upload(self, chunks: Iterable[bytes]) -> None:
        """Write the object part by part. It appears only once it is complete."""
        upload_id = self.request("create_multipart_upload")["UploadId"]
        try:
            parts = []
            for number, data in enumerate(_join_into_parts(chunks), 1):
                reply = self.request("upload_part", UploadId=upload_id, PartNumber=number, Body=data)
                parts.append({"PartNumber": number, "ETag": reply["ETag"]})
            self.request("complete_multipart_upload", UploadId=upload_id, MultipartUpload={"Parts": parts})
        except BaseException:
            with suppress(S3Error):
                self.request("abort_multipart_upload", UploadId=upload_id)
            raise

    def unlink(self) -> None:
        self.request("delete_object")


class _RangeReader(io.RawIOBase):
    """Reads one version of an object. Each read is a request, so a slow reader holds no connection open."""

    def __init__(self, path: S3Path) -> None:
        head = path.request("head_object")
        self._path = path
        self._size_bytes, self._etag = int(head["ContentLength"]), head["ETag"]
        self._position = 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        self._position = offset + {io.SEEK_SET: 0, io.SEEK_CUR: self._position, io.SEEK_END: self._size_bytes}[whence]
        return self._position

    def readinto(self, buffer: Any) -> int:
        stop = min(self._position + len(buffer), self._size_bytes)
        data = self._read_until(stop) if stop > self._position else b""
        buffer[: len(data)] = data
        self._position += len(data)
        return len(data)

    def _read_until(self, stop: int, attempts: int = READ_ATTEMPTS) -> bytes:
        reply = self._path.request("get_object", Range=f"bytes={self._position}-{stop - 1}", IfMatch=self._etag)
        try:
            with _translate_errors(self._path), closing(reply["Body"]) as body:
                return bytes(body.read())
        except S3Error:  # boto3 retries a request, but not the transfer of its reply.
            if attempts == 1:
                raise
        return self._read_until(stop, attempts - 1)


def _join_into_parts(chunks: Iterable[bytes]) -> Iterator[bytearray]:
    """Yield parts of exactly `PART_BYTES`, as some stores demand, and then the rest."""
    part = bytearray()
    for chunk in chunks:
        part += chunk
        while len(part) > PART_BYTES:
            rest = part[PART_BYTES:]
            del part[PART_BYTES:]
            yield part
            part = rest
    yield part


@contextmanager
def _translate_errors(location: object) -> Iterator[None]:
    from botocore.exceptions import BotoCoreError, ClientError
    from urllib3.exceptions import HTTPError

    try:
        yield
    except (BotoCoreError, ClientError, HTTPError, ValueError) as error:  # ValueError means an invalid endpoint.
        raise S3Error(f"{location}: {error}") from error
