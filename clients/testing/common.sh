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
