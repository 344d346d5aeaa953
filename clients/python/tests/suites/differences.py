"""The tests whose results may differ through the proxy, each with its reason."""

ASYNCPG = {
    "test_execute.TestExecuteMany.test_executemany_server_failure_during_writes": (
        "a race: asyncpg must see the server's error before it has sent 4 MB, but reads only when "
        "its writes block, and the sockets of a second hop can take all of it"
    ),
}

DJANGO = {}

QUERY_AFTER_DISCARDED_WRITES = [
    "AtomicErrorsTests.test_atomic_prevents_queries_in_broken_transaction_after_client_close",
    "AtomicMergeTests.test_merged_outer_rollback",
    "AtomicTests.test_alternate_decorator_syntax_rollback",
    "AtomicTests.test_decorator_syntax_rollback",
    "AtomicTests.test_force_rollback",
    "AtomicTests.test_merged_commit_rollback",
    "AtomicTests.test_merged_rollback_commit",
    "AtomicTests.test_merged_rollback_rollback",
    "AtomicTests.test_nested_rollback_commit",
    "AtomicTests.test_nested_rollback_rollback",
    "AtomicTests.test_reuse_rollback_commit",
    "AtomicTests.test_reuse_rollback_rollback",
    "AtomicTests.test_rollback",
    "NonAutocommitTests.test_orm_query_after_error_and_rollback",
]

DJANGO_HELD = {
    **dict.fromkeys(
        (f"transactions.tests.{name}" for name in QUERY_AFTER_DISCARDED_WRITES),
        "discarded writes roll the global transaction back, so no query follows",
    ),
    "get_or_create.tests.GetOrCreateTransactionTests.test_get_or_create_integrityerror": (
        "a COMMIT that fails with its writes rolls the global transaction back, so no query follows"
    ),
    "transactions.tests.AtomicTests.test_failure_on_exit_transaction": (
        "atomic() hides the loss of its writes, which rolls the global transaction back"
    ),
    "get_or_create.tests.UpdateOrCreateTransactionTests.test_creation_in_transaction": (
        "one thread waits for another's INSERT after its own SELECT FOR UPDATE, but the local "
        "transactions of one XID take turns, and one that has run a locking read keeps its turn"
    ),
}

DJANGO_MYSQL = {}

MYSQL_DRIVERS = {}


def name_of(test):
    """A subtest goes by the name of its test."""
    return getattr(test, "test_case", test).id()


def report(found, listed):
    """Prints the differences, and returns how many of them are not listed."""
    for name, details in sorted(found.items()):
        print(f"listed: {name}: {listed[name]}" if name in listed else f"FAIL: {name}\n{details}")
    return len(found.keys() - listed.keys())
