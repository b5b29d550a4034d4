"""summary.py RESULTS SECONDS EXIT_CODE: prints the end of a run: slowest tests, steps, what was left out, and failures."""

import re
import sys
from pathlib import Path
from typing import NamedTuple

SLOWEST_TESTS = 20
LINES_OF_A_FAILURE = 40
LINES_OF_A_PANIC = 6
MAX_LINE_LENGTH = 400

# A result of `cargo test` with `--report-time`, and one of a client, a guide or the history test.
UNIT_TEST = re.compile(r"^test (?P<name>\S+) .*\.\.\. (?P<result>ok|FAILED) <(?P<seconds>[\d.]+)s>", re.MULTILINE)
SCRIPT_TEST = re.compile(r"^(?P<result>ok|FAILED): (?P<name>.+?) \((?P<seconds>\d+) s\)", re.MULTILINE)


class Timed(NamedTuple):
    """A step or a test."""

    name: str
    passed: bool
    seconds: float
    # Tests that share a process have none.
    processor_seconds: float | None


def read(path: Path) -> str:
    return path.read_text(errors="replace") if path.exists() else ""


def recorded(path: Path) -> list[Timed]:
    rows = []
    for line in read(path).splitlines():
        name, code, *times = line.split("\t")
        # A step that a signal has ended may have no times.
        seconds, user, system = map(float, times) if len(times) == 3 else (0.0, 0.0, 0.0)
        rows.append(Timed(name, code == "0", seconds, user + system))
    return rows


def tests_in(log: str) -> list[Timed]:
    matches = [*UNIT_TEST.finditer(log), *SCRIPT_TEST.finditer(log)]
    return [Timed(match["name"], match["result"] == "ok", float(match["seconds"]), None) for match in matches]


def print_table(title: str, rows: list[Timed]) -> None:
    if not rows:
        return
    print(f"\nseconds  processor  {title}")
    for row in rows:
        processor = "" if row.processor_seconds is None else f"{row.processor_seconds:.0f}"
        print(f"{row.seconds:7.0f}  {processor:>9}  {row.name}{'' if row.passed else '  FAILED'}")


def print_failure(log: Path) -> None:
    """Repeats why a step has failed. Only the end of the output may be kept, so the panics come last."""
    lines = read(log).splitlines()
    panics = []
    for number, line in enumerate(lines):
        if " panicked at " in line:
            panics += lines[number : number + LINES_OF_A_PANIC]

    print(f"\nFrom {log}:")
    for line in lines[-LINES_OF_A_FAILURE:] + panics:
        print(f"  {line[:MAX_LINE_LENGTH]}")


def print_summary(results: Path, seconds: int, exit_code: int) -> None:
    steps = recorded(results / "steps.tsv")
    failed = [step.name for step in steps if not step.passed]
    logs = "\n".join(read(log) for log in sorted(results.glob("*.log")))
    tests = recorded(results / "tests.tsv") + tests_in(logs)
    tests.sort(key=lambda test: test.seconds, reverse=True)

    print("\n==== summary")
    print_table("slowest tests", tests[:SLOWEST_TESTS])
    print_table("step", steps)
    for name in failed:
        print_failure(results / f"{name}.log")

    print()
    for note in re.findall(r"^NOTE: .*", logs, re.MULTILINE):
        print(note)
    print(read(results / "left-out"), end="")

    duration = f"{seconds // 60} min {seconds % 60} s"
    if failed:
        print(f"CI failed after {duration}: {', '.join(failed)}")
    elif exit_code != 0:
        print(f"CI was interrupted after {duration}")
    else:
        print(f"CI passed in {duration}")


if __name__ == "__main__":
    print_summary(Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3]))
