"""Prints the commands of a guide as a shell script in which each has the line number that it has in the guide."""

import re
import shlex
import sys
from collections.abc import Iterator
from pathlib import Path

import markdown_lines


def commands(guide: Path) -> Iterator[str]:
    is_skipped = False
    for line in markdown_lines.read(guide):
        command = ""
        if line.is_fence:
            if line.language in ("bash", "shell", "console"):
                sys.exit(f"{guide}:{line.number}: mark commands as `sh`, or they are not run")
            is_skipped = is_skipped and line.language is not None
        elif line.language is not None:
            command = line.text if line.language == "sh" and not is_skipped else ""
        elif test := re.fullmatch(r"\s*<!-- test: (.+) -->\s*", line.text):
            # Without `eval`, `bash -e` would ignore the failure of `! a` and of `a && b`.
            command = f"eval {shlex.quote(test[1])}"
        elif re.fullmatch(r"\s*<!-- not run: .+ -->\s*", line.text):
            is_skipped = True
        elif re.match(r"\s*<!--\s*(test|not run)", line.text):
            sys.exit(f"{guide}:{line.number}: expected `<!-- test: SHELL -->` or `<!-- not run: REASON -->` on one line")
        elif is_skipped and line.text.strip():
            sys.exit(f"{guide}:{line.number}: expected a block after `not run`")
        yield command


if __name__ == "__main__":
    script = "\n".join(commands(Path(sys.argv[1])))
    if not script.strip():
        sys.exit(f"{sys.argv[1]}: nothing to run")
    print(script)
