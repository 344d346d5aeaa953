"""What this process tells the coordinator about itself, for `accede status`."""

import os
import socket
import sys
import time
from pathlib import Path
from urllib.parse import urlencode

VERSION = "0.2.0"
_MAX_NAME_CHARACTERS = 100

opt_outs: set[str] = set()
"""The options in use that are less safe than their defaults, as the application writes them."""

_loaded = time.monotonic()
try:
    _directory = Path.cwd().name
except OSError:
    _directory = ""


def note_client(strict: bool) -> None:
    if not strict:
        opt_outs.add("strict=False")


def describe_process() -> str:
    """The value of the header `accede-process`."""
    name = os.environ.get("OTEL_SERVICE_NAME") or f"{_directory}/{_program()}".lstrip("/")
    fields = {
        "library": "python",
        "version": VERSION,
        "safety": int(not opt_outs),
        "name": name[:_MAX_NAME_CHARACTERS],
        "host": socket.gethostname(),
        "pid": os.getpid(),
        "uptime_ms": int((time.monotonic() - _loaded) * 1000),
    }
    if opt_outs:
        fields["opted_out"] = ",".join(sorted(opt_outs))
    return urlencode(fields, errors="replace")


def _program() -> str:
    script = Path(next(iter(sys.argv), ""))
    # `python -m PACKAGE` runs this file.
    return (script.parent.name if script.name == "__main__.py" else script.name) or "python"
