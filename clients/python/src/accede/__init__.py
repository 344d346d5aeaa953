"""Global transactions for Python services on PostgreSQL, through `accede proxy`.

The integrations are submodules: `django`, `sqlalchemy`, `psycopg` and `asyncpg` for databases,
`wsgi`, `asgi` and `grpc` for servers, and `requests`, `httpx`, `aiohttp` and `grpc` for clients.
`testing` and `django.testing` run a service's tests.
"""

from importlib import import_module as _import_module

from ._actions.action import Action
from ._actions.handlers import Call
from ._actions.registry import Actions
from ._actions.saga import Step, run_saga, run_saga_async
from ._actions.verifier import Message, Verifier
from ._calls.headers import outgoing_headers
from ._context.scope import carry, current_xid, roll_back_only, safe_to_repeat
from ._context.threads import isolate_new_threads as _isolate_new_threads
from ._coordinator.client import Coordinator, Outcome, outcome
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
from ._pickles import register_former_modules as _register_former_modules
from ._transactions.blocks import job, local, use_xid
from ._transactions.commit_hooks import after_commit, after_rollback
from ._transactions.held_lock import HeldLock
from ._transactions.lock import lock
from ._transactions.retry import retry
from ._transactions.transaction import Transaction, transaction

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
    "job",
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

_register_former_modules()
_isolate_new_threads()
# These hook other libraries. With `-X lazy_imports=all`, a statement would not run them in time.
_import_module("._runners", __name__)
_import_module("._transactions.routes", __name__)
_import_module("._calls.exception_handlers", __name__)
_import_module("._calls.plain_calls", __name__)
