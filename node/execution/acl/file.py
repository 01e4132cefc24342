"""The text of an ACL file, as editors save it."""

from collections.abc import Iterator


def read_lines(content: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the number and the stripped text of each line that is neither blank nor a comment."""
    text = content.decode("utf-8-sig", "surrogateescape").encode("utf-8", "surrogateescape")
    for number, line in enumerate(text.splitlines(), 1):
        if (line := line.strip(b" \t")) and not line.startswith(b"#"):
            yield number, line
