"""What this process tells the coordinator about itself, for `accede status`."""

from __future__ import annotations

import os
import socket
import sys
import time
from pathlib import Path
from urllib.parse import urlencode

from .._context.checks import has_level

VERSION = "0.2.0"
_MAX_NAME_CHARACTERS = 100

_loaded = time.monotonic()
try:
    _directory = Path.cwd().name
except OSError:
    _directory = ""


def describe_process() -> str:
    """The value of the header `accede-process`."""
    name = os.environ.get("OTEL_SERVICE_NAME") or f"{_directory}/{_program()}".lstrip("/")
    fields = {
        "library": "python",
        "version": VERSION,
        "safety": int(has_level()),
        "name": name[:_MAX_NAME_CHARACTERS],
        "host": socket.gethostname(),
        "pid": os.getpid(),
        "uptime_ms": int((time.monotonic() - _loaded) * 1000),
    }
    return urlencode(fields, errors="replace")


def _program() -> str:
    script = Path(next(iter(sys.argv), ""))
    # `python -m PACKAGE` runs this file.
    return (script.parent.name if script.name == "__main__.py" else script.name) or "python"
