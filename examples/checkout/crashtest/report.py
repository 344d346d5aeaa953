"""Collects the results, and prints them as a table or in the JSON format of the shop's demo."""

import json
import subprocess
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

_MAX_REASONS = 5


@dataclass
class Result:
    seconds: float = 0
    note: str = ""
    reasons: list[str] = field(default_factory=list)

    def reason(self) -> str | None:
        more = len(self.reasons) - _MAX_REASONS
        lines = self.reasons[:_MAX_REASONS] + ([f"and {more} more"] if more > 0 else [])
        return "\n".join(lines) or None

    def __str__(self) -> str:
        return "FAILED" if self.reasons else f"passed: {self.note}" if self.note else "passed"


class Results:
    """One language's results, by scenario."""

    def __init__(self, language: str) -> None:
        self.language = language
        self.by_name: dict[str, Result] = {}
        self.inapplicable: set[str] = set()
        """The scenarios that cannot occur in this language, which count in no total."""

    def run(self, name: str, scenario: Callable[[], str | None]) -> None:
        """Records the scenario's note, or its error."""
        began = time.monotonic()
        note = self.attempt(name, scenario)
        result = self.by_name.setdefault(name, Result())
        result.seconds += time.monotonic() - began
        result.note = note or ""

    def attempt(self, name: str, work: Callable[[], str | None]) -> str | None:
        """Records only an error."""
        try:
            return work()
        except subprocess.CalledProcessError as error:
            self.fail(name, f"{error}\n{(error.stderr or error.stdout or '')[-3000:]}")
        except (AssertionError, TimeoutError, RuntimeError) as error:
            self.fail(name, str(error))
        except Exception as error:
            self.fail(name, repr(error))
        return None

    def fail(self, name: str, reason: str) -> None:
        self.by_name.setdefault(name, Result()).reasons.append(reason)

    def cell(self, name: str) -> str:
        if name in self.inapplicable:
            return "not applicable"
        return str(self.by_name.get(name, "not run"))

    def all_passed(self) -> bool:
        return not any(result.reasons for result in self.by_name.values())


class Report:
    def __init__(self, mode: str, scenarios: Sequence[str], languages: Sequence[str]) -> None:
        self._mode, self._scenarios = mode, scenarios
        self.columns = [Results(language) for language in languages]

    def all_passed(self) -> bool:
        is_complete = self._passed() == self._total()
        return is_complete and all(column.all_passed() for column in self.columns)

    def text(self) -> str:
        rows = [["scenario", *(column.language for column in self.columns)]]
        for name in self._scenarios:
            rows.append([name, *(column.cell(name) for column in self.columns)])
        lines = _table(rows)
        for name, result in self._details():
            if result.reasons:
                lines.append(f"FAILED {name}, reason: {result.reason()}")
        total = f"{self._passed()} of {self._total()} passed"
        agree = "card, rows and email agree for every order"
        verdict = agree if self.all_passed() else f"could not confirm that {agree}"
        return "\n".join([*lines, f"{total} in mode {self._mode}: {verdict}"])

    def json(self, earlier: dict[str, Any]) -> str:
        """Adds these results to an earlier report, which may be empty."""
        details = [
            {
                "name": name,
                "passed": not result.reasons,
                "seconds": round(result.seconds, 2),
                "reason": result.reason(),
            }
            for name, result in self._details()
        ]
        report = {
            "database": "postgres",
            "mode": self._mode,
            "scenarios": earlier.get("scenarios", 0) + self._total(),
            "passed": earlier.get("passed", 0) + self._passed(),
            "invariants_hold": earlier.get("invariants_hold", True) and self.all_passed(),
            "details": [*earlier.get("details", []), *details],
        }
        return json.dumps(report, separators=(",", ":"))

    def _details(self) -> list[tuple[str, Result]]:
        return [
            (f"checkout/{column.language}/{name}", result)
            for column in self.columns
            for name, result in list(column.by_name.items())
        ]

    def _total(self) -> int:
        return sum(len(self._scenarios) - len(column.inapplicable) for column in self.columns)

    def _passed(self) -> int:
        results = (c.by_name.get(name) for c in self.columns for name in self._scenarios)
        return sum(result is not None and not result.reasons for result in results)


def _table(rows: list[list[str]]) -> list[str]:
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]

    def rule(left: str, line: str, cross: str, right: str) -> str:
        return left + cross.join(line * (width + 2) for width in widths) + right

    head, *body = (
        "│ " + " ┆ ".join(map(str.ljust, row, widths, strict=True)) + " │" for row in rows
    )
    return [rule(*"┌─┬┐"), head, rule(*"╞═╪╡"), *body, rule(*"└─┴┘")]
