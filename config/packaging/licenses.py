#!/usr/bin/env python3
"""Prints the license notices of the crates in the gateway and in the shipped plugins.

    licenses.py [TARGET]    for a program that is built for another target, like aarch64-unknown-linux-gnu

`cargo metadata` merges the features of a workspace, so the list may have a few crates more than the programs.
"""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
NOTICE = re.compile(r"((un)?licen[cs]e|copying|copyright|notice)([-_.].*)?", re.IGNORECASE)
RULE = "=" * 80


def dependencies(workspace: Path, platform: str, folders: list[Path]) -> Iterator[dict]:
    """The crates of others that the packages in these folders link, directly or not."""
    command = ["cargo", "metadata", "--format-version=1", "--locked", f"--filter-platform={platform}"]
    metadata = json.loads(subprocess.check_output(command, cwd=workspace))
    packages = {package["id"]: package for package in metadata["packages"]}
    edges = {node["id"]: node["deps"] for node in metadata["resolve"]["nodes"]}
    pending = [key for key, package in packages.items() if Path(package["manifest_path"]).parent in folders]
    if len(pending) != len(folders):
        sys.exit(f"not all of these are packages: {folders}")
    seen = set()
    while pending:
        key = pending.pop()
        if key not in seen:
            seen.add(key)
            pending += [edge["pkg"] for edge in edges[key] if any(not use["kind"] for use in edge["dep_kinds"])]
            if packages[key]["source"]:
                yield packages[key]


def notices(crate: dict) -> set[str]:
    """The texts of a crate, with those of the C libraries in it."""
    folder = Path(crate["manifest_path"]).parent
    files = [
        file
        for file in folder.rglob("*")
        if (NOTICE.fullmatch(file.name) or file.parent.name.lower() == "licenses") and file.suffix != ".rs"
    ]
    files += [folder / crate["license_file"]] if crate["license_file"] else []
    return {file.read_text("utf-8", "replace").strip() for file in files if file.is_file()}


def main() -> None:
    target = sys.argv[1] if len(sys.argv) > 1 else "host-tuple"
    plugins = [manifest.parent for manifest in ROOT.glob("plugins/*/plugin.toml")]
    found = [
        *dependencies(ROOT, target, [ROOT / "gateway"]),
        *dependencies(ROOT / "plugins", "wasm32-unknown-unknown", plugins),
    ]
    lines = [
        "nostr-gateway and its plugins contain Rust's standard library (MIT OR Apache-2.0) and these crates.",
        "The source of each is at https://crates.io/crates/NAME/VERSION. Their notices follow the list.",
        "",
    ]
    users: dict[str, list[str]] = {}
    for name, crate in sorted({f"{crate['name']} {crate['version']}": crate for crate in found}.items()):
        texts = notices(crate)
        if not texts and not crate["license"]:
            sys.exit(f"{name} has no license")
        lines.append(f"{name}: {crate['license'] or 'see its notice'}")
        if not texts:
            authors = ", ".join(crate["authors"]) or f"the authors of {crate['repository'] or name}"
            lines.append(f"    by {authors}; published without a notice")
        for text in sorted(texts):
            users.setdefault(text, []).append(name)
    for text, names in users.items():
        lines += ["", RULE, *names, RULE, "", text]
    sys.stdout.buffer.write("\n".join([*lines, ""]).encode())


main()
