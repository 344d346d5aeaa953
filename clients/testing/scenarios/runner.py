"""Plays the scenarios against one service, and exits with 1 if any fails."""

import argparse
import importlib
import os
import re
import sys
import tempfile
import traceback
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

import rush
from servers import Servers
from vocabulary import SCENARIOS
from world import World

_MAX_FAILURES = 5


def import_scenarios(mode: str) -> None:
    """Imports all modules in this folder."""
    modules = {file.stem for file in Path(__file__).parent.glob("*.py")}
    reads = "reads" if mode == "held" else "searches"
    # The table is last, because it ends by killing a coordinator and the proxy.
    for module in [reads, *sorted(modules - {"reads", "runner", "searches", "table"}), "table"]:
        importlib.import_module(module)


def play(world: World, scenarios: Mapping[str, Callable[[World], None]], only: str) -> int:
    """Returns the number of failures."""
    chosen = {name: scenario for name, scenario in scenarios.items() if re.search(only, name)}
    if not chosen:
        sys.exit(f"no scenario's name matches {only!r}")
    failures = 0
    for name, scenario in chosen.items():
        logged = world.servers.service_logs()
        try:
            world.reset()
            scenario(world)
        except Exception as error:
            failures += 1
            details = [traceback.format_exc(), getattr(error, "stderr", None) or ""]
            for service, log in world.servers.service_logs().items():
                details += [f"{service}.log:", log.removeprefix(logged[service])[-3000:]]
            print(f"FAILED {name}", *details, sep="\n", flush=True)
            if failures == _MAX_FAILURES:
                return failures
    print(f"{len(chosen) - failures} of {len(chosen)} scenarios passed")
    return failures


def start(servers: Servers, command: Sequence[str], replicas: int) -> None:
    try:
        servers.start(command, replicas)
    except Exception:
        for log in servers.home.glob("*.log"):
            print(f"{log.name}:", servers.log(log.stem)[-3000:], sep="\n")
        raise


def play_with_package(arguments: argparse.Namespace, home: Path, exits: ExitStack) -> int:
    import_scenarios(arguments.mode)
    servers = Servers(home, exits, arguments.mode, arguments.mysql)
    start(servers, arguments.command, replicas=2 if arguments.rush else 1)
    scenarios = rush.LARGE if arguments.rush else SCENARIOS
    if arguments.skip:
        scenarios = {
            name: it for name, it in scenarios.items() if not re.search(arguments.skip, name)
        }
    return play(World(servers, arguments.async_hooks), scenarios, arguments.only)


def play_with_rust(arguments: argparse.Namespace, home: Path, exits: ExitStack) -> int:
    import_scenarios("at")
    # Not at the top, because its imports would change the order of the scenarios.
    from rust import plan
    from rust.stage import RustServers, RustWorld

    servers = RustServers(home, exits, arguments.rust)
    start(servers, arguments.command, replicas=1)
    world = RustWorld(servers)
    scenarios = plan.with_package(world, arguments.grpc) if arguments.command else plan.alone(world)
    return play(world, scenarios, arguments.only)


def main() -> None:
    parser = argparse.ArgumentParser(prog="play")
    parser.add_argument("--only", default="", help="play the scenarios whose names match this")
    parser.add_argument("--skip", help="leave out those that cannot occur in the language")
    parser.add_argument("--mode", choices=["at", "held"], default="at", help="the proxy's mode")
    parser.add_argument("--mysql", action="store_true", help="use MySQL or MariaDB, in AT mode")
    parser.add_argument("--rush", action="store_true", help="send 100 orders to two replicas")
    parser.add_argument("--async-hooks", action="store_true", help="hooks start as tasks")
    parser.add_argument(
        "--rust",
        default=os.environ.get("ACCEDE_TEST_RUST_SERVICE"),
        help="the Rust service, which plays alone or with the command's service",
    )
    parser.add_argument("--grpc", action="store_true", help="the command's service has gRPC too")
    parser.add_argument("command", nargs=argparse.REMAINDER, help="starts the service")
    arguments = parser.parse_args()
    if not arguments.command and not arguments.rust:
        parser.error("give the command that starts a service, or --rust")
    if arguments.rush and arguments.rust:
        parser.error("--rush is only for the packages")
    if arguments.mysql and (arguments.rust or arguments.rush or arguments.mode == "held"):
        parser.error("--mysql cannot be combined with --rust, --rush or --mode held")
    with ExitStack() as exits:
        home = Path(exits.enter_context(tempfile.TemporaryDirectory(prefix="accede-scenarios-")))
        failures = (play_with_rust if arguments.rust else play_with_package)(arguments, home, exits)
        sys.exit(1 if failures else 0)


if __name__ == "__main__":
    main()
