"""Global transactions for Python services on PostgreSQL, through `accede proxy`.

The integrations are submodules: `django`, `sqlalchemy`, `psycopg` and `asyncpg` for databases,
`wsgi`, `asgi` and `grpc` for servers, and `requests`, `httpx`, `aiohttp` and `grpc` for clients.
`testing` and `django.testing` run a service's tests.
"""

from ._action import Action
from ._action_handlers import Call
from ._actions import Actions
from ._blocks import local, use_xid
from ._commit_hooks import after_commit, after_rollback
from ._context import carry, current_xid, roll_back_only, safe_to_repeat
from ._coordinator import Coordinator, Outcome, outcome
from ._errors import (
    AccedeError,
    ActionError,
    BeginError,
    CannotBeginError,
    InProgressError,
    InvalidXidError,
    KeyReusedError,
    LockLostError,
    LockTimeoutError,
    MessageError,
    OutcomeUnknownError,
    PoolTimeoutError,
    RefusedError,
    RolledBackError,
    TooManyHooksError,
    UsageError,
    VerificationError,
)
from ._headers import outgoing_headers
from ._held_lock import HeldLock
from ._lock import lock
from ._retry import retry
from ._saga import Step, run_saga, run_saga_async
from ._transaction import Transaction, transaction
from ._verifier import Message, Verifier

__all__ = [
    "AccedeError",
    "Action",
    "ActionError",
    "Actions",
    "BeginError",
    "Call",
    "CannotBeginError",
    "Coordinator",
    "HeldLock",
    "InProgressError",
    "InvalidXidError",
    "KeyReusedError",
    "LockLostError",
    "LockTimeoutError",
    "Message",
    "MessageError",
    "Outcome",
    "OutcomeUnknownError",
    "PoolTimeoutError",
    "RefusedError",
    "RolledBackError",
    "Step",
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
    "lock",
    "outcome",
    "outgoing_headers",
    "retry",
    "roll_back_only",
    "run_saga",
    "run_saga_async",
    "safe_to_repeat",
    "transaction",
    "use_xid",
]
