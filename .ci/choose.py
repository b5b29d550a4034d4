"""choose.py COMMIT RESULTS: chooses the checks for the files that differ from a commit, and writes them into a folder."""

import json
import os
import re
import subprocess
import sys
import textwrap
from collections.abc import Iterable
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from functools import cache
from pathlib import Path
from typing import NamedTuple

from quick_rules import EXTRA_RULES, RULES, Rule

ROOT = Path(__file__).resolve().parents[1]
SCENARIOS = ROOT / "tests/tests/scenarios"
FAULTS = ROOT / "tests/tests/faults"
STEPS = [
    "format", "links", "build", "scripts", "plugins", "lint", "package", "compose", "guides", "tests",
    "authoring", "templates", "clients", "history", "system",
]


class Package(NamedTuple):
    name: str
    folder: Path
    dependencies: set[str]


@dataclass
class Choice:
    steps: set[str] = field(default_factory=lambda: {"format", "links"})
    packages: set[str] = field(default_factory=set)
    modules: set[str] = field(default_factory=set)
    clients: set[str] = field(default_factory=set)

    def add(self, rule: Rule) -> None:
        self.steps |= matching(STEPS, rule.steps)
        self.packages |= matching((package.name for package in packages()), rule.packages)
        self.modules |= matching(test_modules(), rule.modules)
        if matching(["clients"], rule.steps):
            self.clients.add(rule.clients)


def matching(names: Iterable[str], patterns: str) -> set[str]:
    return {name for name in names for pattern in patterns.split() if fnmatchcase(name, pattern)}


@cache
def packages() -> list[Package]:
    """The packages that `cargo test` tests."""
    command = ["cargo", "metadata", "--no-deps", "--format-version=1"]
    workspace = json.loads(subprocess.check_output(command, cwd=ROOT))
    found = []
    for package in workspace["packages"]:
        if package["id"] in workspace["workspace_default_members"]:
            dependencies = {dependency["name"] for dependency in package["dependencies"]}
            found.append(Package(package["name"], Path(package["manifest_path"]).parent, dependencies))
    return found


def packages_with(file: Path) -> set[str]:
    """The innermost package that contains a file, and all that depend on it."""
    around = [package for package in packages() if file.is_relative_to(package.folder)]
    if not around:
        return set()

    names = {max(around, key=lambda package: package.folder).name}
    while more := {package.name for package in packages() if package.dependencies & names} - names:
        names |= more
    return names


@cache
def test_modules() -> dict[str, Path]:
    """The modules of system tests, without those that only help."""
    modules = {}
    for folder in (SCENARIOS, FAULTS):
        for file in folder.rglob("*.rs"):
            if re.search(r"#\[(tokio::)?test", source(file)):
                name = "::".join(file.relative_to(folder).with_suffix("").parts)
                modules[name.removesuffix("::mod")] = file
    return modules


@cache
def source(file: Path) -> str:
    return file.read_text(errors="replace")


def mention_of(file: Path) -> str:
    """A pattern for how a test names a file: as a module, as a plugin, or by its path."""
    name = file.relative_to(ROOT)
    if file.is_relative_to(SCENARIOS) or file.is_relative_to(FAULTS):
        module = file.parent.name if file.stem == "mod" else file.stem
        return rf"\b{re.escape(module)}::"
    if name.parts[0] == "plugins":
        return rf"\b{re.escape(name.parts[1])}\b"
    return rf'{re.escape(str(name))}"'


def modules_that_use(file: Path) -> set[str]:
    """The modules that are this file, are in a folder with it, or mention it, also through other files."""
    candidates = {*SCENARIOS.rglob("*.rs"), *FAULTS.rglob("*.rs")}
    users = {file}
    pending = [file]
    while pending:
        mention = re.compile(mention_of(pending.pop()))
        found = {other for other in candidates - users if mention.search(source(other))}
        users |= found
        # Only helpers pass it on. Names of tests such as `sync::` are too common for that.
        pending += found - set(test_modules().values())

    users |= {other for other in candidates if other.parent == file.parent != SCENARIOS}
    return {name for name, module in test_modules().items() if module in users}


def choose(paths: list[str]) -> Choice:
    choice = Choice()
    for path in paths:
        choice.add(next(rule for rule in RULES if matching([path], rule.files)))
        for rule in EXTRA_RULES:
            if matching([path], rule.files):
                choice.add(rule)
        choice.packages |= packages_with(ROOT / path)
        choice.modules |= modules_that_use(ROOT / path)

    if choice.packages:
        choice.steps.add("tests")
        # Without this one, Cargo would resolve other features, and compile dependencies again.
        choice.packages.add("nostr-gateway")
    if choice.modules:
        choice.steps.add("system")
    # These do not call Cargo, and would test the programs of an earlier run.
    if choice.steps & {"package", "compose", "guides", "history"}:
        choice.steps.add("build")
    return choice


def left_out(choice: Choice) -> str:
    lists = {"steps": set(STEPS) - choice.steps}
    if "tests" in choice.steps:
        lists["unit tests of"] = {package.name for package in packages()} - choice.packages
    if "system" in choice.steps:
        lists["system tests of"] = test_modules().keys() - choice.modules
    if "" not in choice.clients:
        lists["clients other than"] = choice.clients

    lines = [f"Left out: {what} {', '.join(sorted(names))}" for what, names in lists.items() if names]
    wrapped = [textwrap.fill(line, 120, subsequent_indent="  ", break_on_hyphens=False) for line in lines]
    return "\n".join(wrapped or ["Left out: nothing"]) + "\n"


def changed_since(commit: str) -> list[str]:
    """Also the files that are not committed, and both names of a moved one."""
    changed = subprocess.check_output(["git", "diff", "-z", "--name-only", "--no-renames", commit, "--"], cwd=ROOT)
    new = subprocess.check_output(["git", "ls-files", "-z", "--others", "--exclude-standard"], cwd=ROOT)
    return os.fsdecode(changed + new).split("\0")[:-1]


def main(commit: str, results: Path) -> None:
    paths = changed_since(commit)
    choice = choose(paths)
    print(f"Files that differ from {commit[:8]}: {len(paths)}")
    print(f"Chosen steps: {', '.join(step for step in STEPS if step in choice.steps)}")

    (results / "left-out").write_text(left_out(choice))
    (results / "chosen-steps").write_text("\n".join(choice.steps))
    (results / "chosen-packages").write_text(" ".join(f"--package={name}" for name in sorted(choice.packages)))
    (results / "chosen-modules").write_text("|".join(sorted(choice.modules)))
    (results / "chosen-clients").write_text("" if "" in choice.clients else " ".join(choice.clients))


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
