"""Global transactions for Python services on PostgreSQL, through `accede proxy`.

The integrations are submodules: `django`, `sqlalchemy`, `psycopg` and `asyncpg` for databases,
`wsgi`, `asgi` and `grpc` for servers, and `requests`, `httpx`, `aiohttp` and `grpc` for clients.
"""

from ._blocks import local, use_xid
from ._commit_hooks import after_commit, after_rollback
from ._context import carry, current_xid, roll_back_only
from ._coordinator import Coordinator, Outcome, outcome
from ._errors import (
    AccedeError,
    BeginError,
    CannotBeginError,
    InvalidXidError,
    MessageError,
    OutcomeUnknownError,
    RolledBackError,
    TooManyHooksError,
    UsageError,
    VerificationError,
)
from ._headers import outgoing_headers
from ._retry import retry
from ._transaction import Transaction, transaction
from ._verifier import Message, Verifier

__all__ = [
    "AccedeError",
    "BeginError",
    "CannotBeginError",
    "Coordinator",
    "InvalidXidError",
    "Message",
    "MessageError",
    "Outcome",
    "OutcomeUnknownError",
    "RolledBackError",
    "TooManyHooksError",
    "Transaction",
    "UsageError",
    "VerificationError",
    "Verifier",
    "after_commit",
    "after_rollback",
    "carry",
    "current_xid",
    "local",
    "outcome",
    "outgoing_headers",
    "retry",
    "roll_back_only",
    "transaction",
    "use_xid",
]
