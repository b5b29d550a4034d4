"""coverage.py LCOV: prints the share of product lines that the tests reach, and the largest places that they miss."""

import re
import sys
from collections import defaultdict
from pathlib import Path
from typing import NamedTuple

LARGEST_PLACES = 30

# Modules that only tests compile.
TEST_FILE = re.compile(r"/(\w*tests|simulator|reference|fuzz\w*|vectors|test_events)(/|\.rs$)")
# At the top level of a file. Rustfmt ends the module with a brace in the first column.
TEST_MODULE = re.compile(r"^#\[cfg\((all\()?test\b.*\n(#\[.*\n)*(pub\S* )?mod \w+ \{\n(.*\n)*?\}", re.MULTILINE)

# For each line with code, whether it has run.
Lines = dict[int, bool]


class Place(NamedTuple):
    """Lines that have not run, with none between them that has."""

    size: int
    file: str
    first: int
    last: int


def read_lcov(text: str, root: Path) -> dict[str, Lines]:
    """Returns the lines of each file of the product, without those of its tests."""
    files = {}
    for record in text.split("SF:")[1:]:
        path = Path(record.partition("\n")[0]).resolve()
        if not path.is_relative_to(root / "gateway"):
            continue

        name = str(path.relative_to(root))
        if TEST_FILE.search(name):
            continue

        tests = test_lines(path.read_text())
        counts = re.findall(r"^DA:(\d+),(\d+)", record, re.MULTILINE)
        files[name] = {int(line): count != "0" for line, count in counts if int(line) not in tests}
    return files


def test_lines(source: str) -> set[int]:
    lines: set[int] = set()
    for module in TEST_MODULE.finditer(source):
        first = source.count("\n", 0, module.start()) + 1
        lines.update(range(first, first + module[0].count("\n") + 1))
    return lines


def missed_places(file: str, lines: Lines) -> list[Place]:
    runs: list[list[int]] = [[]]
    for line, has_run in sorted(lines.items()):
        if has_run:
            runs.append([])
        else:
            runs[-1].append(line)
    return [Place(len(run), file, run[0], run[-1]) for run in runs if run]


def print_crates(files: dict[str, Lines]) -> None:
    crates: dict[str, list[bool]] = defaultdict(list)
    for file, lines in sorted(files.items()):
        folder = "/".join(file.split("/")[:2])
        crates[folder].extend(lines.values())
    crates["all"] = [has_run for lines in files.values() for has_run in lines.values()]

    print(f"{'crate':24}{'lines':>8}{'reached':>10}")
    for name, results in crates.items():
        print(f"{name:24}{len(results):8}{sum(results) / len(results):10.1%}")


def print_places(files: dict[str, Lines]) -> None:
    places = [place for file, lines in files.items() for place in missed_places(file, lines)]

    print("\nthe largest places that no test reaches, with their lines of code:")
    for place in sorted(places, reverse=True)[:LARGEST_PLACES]:
        print(f"{place.size:5}  {place.file}:{place.first}-{place.last}")


if __name__ == "__main__":
    product = read_lcov(Path(sys.argv[1]).read_text(), Path.cwd())
    print_crates(product)
    print_places(product)
