# shellcheck shell=bash
# What with-proxy and the packages' test scripts share.

# scram_iterations 1|1000|4096: stores the password of the role app, "secret", with so many iterations. An unoptimized
# proxy takes about a third of a second for each login with 4,096, but some drivers refuse fewer.
scram_iterations() {
    # PostgreSQL 15 has no setting for this, but accepts a finished verifier.
    local -A keys=(
        [1]='QBAyZL2I9Z9i7HdM7eBkSd/vQ2rd2wBtQvUHLI3oYac=:SWJhqTFjdJy0Zmdgm1/00dhymoWV816kq1cwsqTIqc0='
        [1000]='LYT5gyx0S3dPe6vJZvMbjwGIHWubBx3x0/BbYZkinbY=:VIEf2+gxfMHpeUiBeJ5Z4j0gsjGoaRzMNU73rsXTf8M='
        [4096]='zPfGUhHnEGadvmhULxHN5LPpF1cKE6qcCFfvSLsC5l4=:NizXIJzeqd+J5nZ85/pTPB9Fh1U7CmkbKpJQBqjFqz8='
    )
    psql --no-psqlrc --quiet "$ACCEDE_TEST_DIRECT_URL" \
        --command "ALTER ROLE app PASSWORD 'SCRAM-SHA-256\$$1:YWNjZWRlLXRlc3Qtc2FsdA==\$${keys[$1]}'"
}

# Whether the tests are those of a release, which are not linted. The script `released` sets this variable.
is_released() { [ -n "${ACCEDE_TEST_FAILURES:-}" ]; }

# Prints the names of the failed tests in the output of play, go test, pytest, node --test or JUnit.
# The names of JUnit's parameterized tests may have a URL, whose port varies between runs.
failed_tests() {
    sed -nE -e '/^  JUnit Jupiter:/s/(127\.0\.0\.1):[0-9]+/\1:PORT/g' \
        -e '/^FAILED tests\//s/ - .*//' -e 's/^(FAILED|ERROR) (tests\/.*)/\2/p' -e 's/^FAILED (.*)/\1/p' \
        -e 's/^--- FAIL: ([^ ]+).*/\1/p' -e 's/^ *✖ (.*) \([0-9.]+ms\).*/\1/p' -e 's/^  JUnit Jupiter:(.*)/\1/p' "$1"
}

# run_tests COMMAND…: a release's failures are only recorded, so that `released` can compare them with its list.
# A command that has not run all of its tests still fails.
run_tests() {
    if ! is_released; then "$@"; return; fi
    local log=$ACCEDE_TEST_FAILURES.log status=0
    "$@" | tee "$log" || status=$?
    [ "$status" != 0 ] || return 0
    if [ "$status" != 1 ] || grep -qE '^(panic|fatal error): ' "$log"; then return "$status"; fi
    failed_tests "$log" | grep . >>"$ACCEDE_TEST_FAILURES"
}
