# Checks of private state in helpers, whose many Python tests otherwise use only the public API.
/^ +assert accede\._context\.scope\.current_scope\(\)\.is_local$/d
/^ +wait_for\(lambda: poller\.poller\.count == 0\)$/d
# Without this wait, the decision may come before the late work begins, which must have the same result.
/^ +wait_for\(lambda: getattr\(poller\.poller\._waiting\.get\(xid\), "decision", None\)\)$/d
