# Checks of private state in helpers, whose many Python tests otherwise use only the public API.
/^ +assert accede\._context\.current_scope\(\)\.is_local$/d
/^ +wait_for\(lambda: _poller\.poller\.count == 0\)$/d
