"""mirror.py CLONE MIRROR: makes a lasting folder equal to the files of a clone, and writes only those that differ.

Cargo compiles a crate if one of its files is newer than its build. In a fresh clone all files are new, and a file that
was moved or unpacked may be old although it has changed. In the mirror, a file is new exactly if its content is.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path


def files_of(clone: Path) -> set[Path]:
    """What `git add --all` would commit."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = os.fsdecode(subprocess.check_output(command, cwd=clone)).split("\0")
    return {Path(name) for name in names if (clone / name).is_file()}


def remove_others(mirror: Path, files: set[Path]) -> None:
    """Removes what the clone does not have, also what an earlier run has left."""
    folders = {folder for file in files for folder in file.parents}

    # In this order, a folder comes after its content.
    for path in sorted(mirror.rglob("*"), reverse=True):
        name = path.relative_to(mirror)
        if path.is_symlink():
            path.unlink()
        elif path.is_dir():
            if name not in folders:
                path.rmdir()
        elif name not in files:
            path.unlink()


def update(clone: Path, mirror: Path) -> None:
    files = files_of(clone)
    mirror.mkdir(parents=True, exist_ok=True)
    remove_others(mirror, files)

    for name in files:
        content = (clone / name).read_bytes()
        copy = mirror / name
        if not copy.exists() or copy.read_bytes() != content:
            copy.parent.mkdir(parents=True, exist_ok=True)
            # The old file may be read-only.
            copy.unlink(missing_ok=True)
            copy.write_bytes(content)
        shutil.copymode(clone / name, copy)


if __name__ == "__main__":
    update(Path(sys.argv[1]), Path(sys.argv[2]))
