"""Celery's tasks use billiard's pools, because its workers cannot start those of the library."""

import billiard
from writing import write

import accede

if __name__ == "__main__":
    with accede.job(), billiard.Pool(1) as pool:
        assert pool.apply(write)
        with accede.transaction("test"):
            assert not pool.apply(write)
