"""Counts what runs have exercised, because an operation without effect or a check without a case proves nothing."""

import json
import textwrap
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path


@dataclass
class Tally:
    """Each counter lists all its names, also those at zero."""

    # How often each operation has taken effect.
    operations: Counter[str] = field(default_factory=Counter)
    # How many messages each fault of the faulty relay has hit.
    faults: Counter[str] = field(default_factory=Counter)
    # How many cases each check has examined.
    checks: Counter[str] = field(default_factory=Counter)
    # The acknowledged events, by their exemption from the check for loss.
    exemptions: Counter[str] = field(default_factory=Counter)

    def save(self, file: Path) -> None:
        file.write_text(json.dumps(vars(self)))

    @staticmethod
    def load(file: Path) -> "Tally":
        return Tally(**{name: Counter(counts) for name, counts in json.loads(file.read_text()).items()})

    @staticmethod
    def sum(tallies: Iterable["Tally"]) -> "Tally":
        total = Tally()
        for tally in tallies:
            for name, counts in vars(tally).items():
                vars(total)[name].update(counts)
        return total

    def zeros(self) -> list[str]:
        return [name for counts in (self.operations, self.faults, self.checks) for name in counts if not counts[name]]

    def exempt_share(self) -> str:
        total = self.exemptions.total()
        return f"{total - self.exemptions['checked']} of {total} acknowledged events may be lost"

    def __str__(self) -> str:
        causes = ", ".join(f"{count} {cause}" for cause, count in self.exemptions.most_common() if cause != "checked")
        lines = [
            f"operations that took effect: {listed(self.operations)}",
            f"messages that faults hit: {listed(self.faults)}",
            f"cases of the checks: {listed(self.checks)}",
            f"{self.exempt_share()}: {causes or 'none'}",
        ]
        return "\n".join(textwrap.fill(line, 120, subsequent_indent="  ") for line in lines)


def listed(counts: Counter[str]) -> str:
    return " ".join(f"{name}={count}" for name, count in sorted(counts.items()))
