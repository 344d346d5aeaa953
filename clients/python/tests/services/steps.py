"""What the two services of clients/testing/scenarios share."""

import os

import accede

PORT = int(os.environ["PORT"])
DATABASE_URL = os.environ["DATABASE_URL"]
VERIFIER = accede.Verifier(os.environ["WEBHOOK_SECRET"])
ADD = "UPDATE account SET balance = balance + {amount} WHERE id = {id}"


def error_name(error):
    if isinstance(error, accede.RolledBackError):
        return f"RolledBackError:{error.code}"
    if isinstance(error, accede.AccedeError):
        return type(error).__name__
    while error:
        if code := getattr(error, "sqlstate", None):
            return code
        error = error.__cause__
    return "failed"


def filler(size):
    for start in range(0, size, 65536):
        yield b"." * min(65536, size - start)
