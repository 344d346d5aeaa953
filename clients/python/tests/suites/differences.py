"""The tests whose results may differ through the proxy, each with its reason."""

ASYNCPG = {}

DJANGO = {}


def name_of(test):
    """A subtest goes by the name of its test."""
    return getattr(test, "test_case", test).id()


def report(found, listed):
    """Prints the differences, and returns how many are unlisted or no longer occur."""
    for name, details in sorted(found.items()):
        print(
            f"listed: {name}: {listed[name]}" if name in listed else f"DIFFERS: {name}\n{details}"
        )
    for name in sorted(listed.keys() - found.keys()):
        print(f"NO LONGER DIFFERS: {name}; remove it from {__file__}")
    return len(found.keys() ^ listed.keys())
