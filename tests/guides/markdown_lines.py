"""Tells the lines of a Markdown file's fenced blocks from its prose."""

import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple


class Line(NamedTuple):
    number: int
    # In a block, without the indentation of its fence.
    text: str
    # Set in a block and on its opening fence.
    language: str | None = None
    is_fence: bool = False


def read(file: Path) -> Iterator[Line]:
    opening = None
    for number, text in enumerate(file.read_text("utf-8").split("\n"), 1):
        fence = re.fullmatch(r"(?P<indent> *)(?P<marks>`{3,}) *(?P<language>\w*)[^`]*", text)
        if opening is None:
            opening = fence
            yield Line(number, text, fence["language"] if fence else None, bool(fence))
        elif fence and fence["marks"].startswith(opening["marks"]) and not fence["language"]:
            opening = None
            yield Line(number, text, None, True)
        else:
            yield Line(number, text.removeprefix(opening["indent"]), opening["language"])
    if opening:
        sys.exit(f"{file}: a block is not closed")
