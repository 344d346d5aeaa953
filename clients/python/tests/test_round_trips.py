"""Limits the round trips to the database that the benchmark's Django requests take."""

import os
import runpy
from pathlib import Path

import pytest

trips = runpy.run_path(Path(__file__).parents[3] / "tests/bench/django-shop/trips.py")

# Without the proxy, a GET takes 11 trips. A POST takes 16 on PostgreSQL, and 17 on MariaDB,
# where an ordinary write needs a listing of the undo records before it and another after it.
LIMITS = {
    "get": {"held": 11, "at": 11, "mariadb": 11},
    "post": {"held": 17, "at": 16, "mariadb": 23},
    "post_other_table": {"held": 17, "at": 16, "mariadb": 23},
    "post_other_rows": {"held": 17, "at": 16, "mariadb": 26},
    "post_xid": {"held": 19, "at": 19, "mariadb": 24},
}
# On a busy machine, most requests overlap with the proxy's periodic work, or have a read
# that was slow lately and therefore brings no evidence.
MAX_REQUESTS = 300


@pytest.fixture(scope="module", params=["held", "at", "mariadb"])
def setup(request):
    if request.param == "mariadb" and os.environ.get("ACCEDE_TEST_SERVER") == "mysql":
        pytest.skip("MySQL has no RETURNING, so it needs other statements")
    return request.param


@pytest.fixture(scope="module")
def shop(setup):
    with trips["start_shop"](setup) as started:
        yield started


@pytest.mark.parametrize("workload", LIMITS)
def test_request_stays_within_its_round_trips(setup, shop, workload):
    limit = LIMITS[workload][setup]
    fewest = shop.fewest_trips(workload, MAX_REQUESTS, enough=limit)
    if len(fewest) > limit:
        statements = trips["describe"](fewest)
        pytest.fail(f"{len(fewest)} round trips, but the limit is {limit}:\n{statements}")
