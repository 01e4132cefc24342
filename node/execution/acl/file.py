"""The text of an ACL file, as editors save it."""

from collections.abc import Iterator

from ...config.text import split_lines


def read_lines(content: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the number and the stripped text of each line that is neither blank nor a comment."""
    for number, line in enumerate(split_lines(content), 1):
        if (line := line.strip(b" \t")) and not line.startswith(b"#"):
            yield number, line
