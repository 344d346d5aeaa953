"""The command line of the crash test."""

import argparse
import fcntl
import json
import os
import shutil
import signal
import sys
import tempfile
import threading
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from processes import Processes

from .checkout import Setup
from .play import SCENARIOS, play
from .report import Report, Results
from .servers import DAEMON, TARGET, forget_own_settings, start_postgres
from .service import build, has_agent

_LANGUAGES = ["python", "node", "go", "java", "rust"]
# A held session lasts for a minute at most.
_TIMEOUTS = range(2, 61)


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="./dev demo --checkout",
        description="Runs a checkout that charges a card and sends an email, kills it between any "
        "two steps, and checks that card, rows and email agree.",
        epilog="Exit status: 0 all passed, 1 something failed, 2 usage error.",
        allow_abbrev=False,
    )
    add = parser.add_argument
    add("--mode", choices=["at", "held"], default="at", help="the proxy's mode (default: at)")
    add("--language", choices=_LANGUAGES, action="append", help="run only this; may be repeated")
    add("--all-kills", action="store_true", help="kill before and after every statement and call")
    timeout = "of an order (default: 10, which Rust always has)"
    add("--timeout", type=int, default=10, metavar="SECONDS", help=timeout)
    add("--verbose", action="store_true", help="print each kill")
    add("--json", action="store_true", help="print the result as JSON on the last line of stdout")
    # The shop's JSON, which `./dev demo --polyglot` passes on so that it prints one result.
    add("--after", type=json.loads, default={}, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.timeout not in _TIMEOUTS:
        parser.error(f"--timeout must be between {_TIMEOUTS[0]} and {_TIMEOUTS[-1]} seconds")
    able = [each for each in _LANGUAGES if options.mode == "at" or not has_agent(each)]
    if unable := set(options.language or []).difference(able):
        parser.error(f"{unable.pop()} has no proxy, and runs only with --mode at")
    options.language = [each for each in able if each in (options.language or able)]
    return options


def say(text: str) -> None:
    sys.stderr.write(f"{text}\n")


def for_each_language(report: Report, stage: str, work: Callable[[Results], None]) -> None:
    """Runs the work concurrently, for the languages that have not failed yet."""
    threads = [
        # Daemons, so that an interrupted run need not wait for them.
        threading.Thread(target=each.attempt, args=(stage, partial(work, each)), daemon=True)
        for each in report.columns
        if each.all_passed()
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


def run(options: argparse.Namespace, report: Report, work: Path, exits: ExitStack) -> None:
    if not os.access(DAEMON, os.X_OK):
        raise RuntimeError(f"{DAEMON} was not found; run ./dev demo --checkout, which builds it")
    work.mkdir(parents=True, exist_ok=True)
    # Two runs must not rebuild the services under each other.
    fcntl.flock(exits.enter_context((work / "lock").open("w")), fcntl.LOCK_EX)
    say("building the checkout …")
    for_each_language(report, "build", lambda each: build(each.language, work / each.language))

    # Not under target/: when root runs this, PostgreSQL's user must be able to reach its files.
    home = Path(tempfile.mkdtemp(prefix="accede-checkout-"))
    exits.callback(shutil.rmtree, home, ignore_errors=True)
    home.chmod(0o711)
    exits.callback(keep_logs, home, work / "logs")
    processes = Processes(home, exits)
    setup = Setup(processes, start_postgres(processes), work, options.mode, options.timeout)

    def play_language(results: Results) -> None:
        def trace(text: str) -> None:
            if options.verbose:
                say(f"{results.language}: {text}")

        play(setup, results, options.all_kills, trace)

    say("placing orders and killing the services …")
    for_each_language(report, "start", play_language)


def keep_logs(home: Path, folder: Path) -> None:
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    for log in home.glob("*.log"):
        shutil.copy(log, folder)


def main() -> int:
    options = parse()
    work = Path(os.environ.get("ACCEDE_TEST_WORK", TARGET / "checkout")).absolute()
    forget_own_settings()
    for name in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(name, signal.default_int_handler)
    report = Report(options.mode, SCENARIOS, options.language)
    first = report.columns[0]
    with ExitStack() as exits:
        try:
            first.attempt("start", partial(run, options, report, work, exits))
        except KeyboardInterrupt:
            first.fail("interrupted", "all processes were stopped")
        # Before the servers stop, which would fail the scenarios that are still running.
        passed, text, line = report.all_passed(), report.text(), report.json(options.after)
    print(text, file=sys.stderr if options.json else sys.stdout, flush=True)
    if not passed:
        say(f"the logs are in {work / 'logs'}")
    if options.json:
        print(line)
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
