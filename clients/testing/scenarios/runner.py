"""Plays the scenarios against one service, and exits with 1 if any fails."""

from __future__ import annotations

import argparse
import importlib
import re
import sys
import tempfile
import traceback
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from pathlib import Path

import rush
from servers import Servers
from vocabulary import SCENARIOS
from world import World

_MAX_FAILURES = 5
# The table is last, because it ends by killing a coordinator.
_MODULES = ["actions", "callbacks", "failed_calls", "keys", "locks", "sagas", "table"]


def play(world: World, scenarios: Mapping[str, Callable[[World], None]], only: str) -> int:
    """Returns the number of failures."""
    chosen = {name: scenario for name, scenario in scenarios.items() if re.search(only, name)}
    if not chosen:
        sys.exit(f"no scenario's name matches {only!r}")
    failures = 0
    for name, scenario in chosen.items():
        logged = len(world.servers.log("service"))
        try:
            world.reset()
            scenario(world)
        except Exception as error:
            failures += 1
            details = [traceback.format_exc(), getattr(error, "stderr", None) or ""]
            log = world.servers.log("service")[logged:][-3000:]
            print(f"FAILED {name}", *details, "The service's log:", log, sep="\n", flush=True)
            if failures == _MAX_FAILURES:
                return failures
    print(f"{len(chosen) - failures} of {len(chosen)} scenarios passed")
    return failures


def main() -> None:
    parser = argparse.ArgumentParser(prog="play")
    parser.add_argument("--only", default="", help="play the scenarios whose names match this")
    parser.add_argument("--mode", choices=["at", "held"], default="at", help="the proxy's mode")
    parser.add_argument("--checks", choices=["all", "warn"], default="all", help="ACCEDE_CHECKS")
    parser.add_argument("--rush", action="store_true", help="send 100 orders to two replicas")
    parser.add_argument("command", nargs=argparse.REMAINDER, help="starts the service")
    arguments = parser.parse_args()
    for module in ["reads", *_MODULES] if arguments.mode == "held" else _MODULES:
        importlib.import_module(module)
    with ExitStack() as exits:
        home = Path(exits.enter_context(tempfile.TemporaryDirectory(prefix="accede-scenarios-")))
        servers = Servers(home, exits, arguments.mode, arguments.checks)
        try:
            servers.start(arguments.command, replicas=2 if arguments.rush else 1)
        except Exception:
            for log in home.glob("*.log"):
                print(f"{log.name}:", servers.log(log.stem)[-3000:], sep="\n")
            raise
        scenarios = rush.LARGE if arguments.rush else SCENARIOS
        sys.exit(1 if play(World(servers), scenarios, arguments.only) else 0)


if __name__ == "__main__":
    main()
