import pickle
import subprocess
import sys

import pytest

import accede


@pytest.mark.parametrize(
    ("module", "name"),
    [
        ("_errors", "RolledBackError"),
        ("_response", "ResponseAbortedError"),
        ("_coordinator", "Outcome"),
        ("_saga", "Step"),
        ("_verifier", "Message"),
    ],
)
def test_a_class_in_an_earlier_releases_pickle_loads_in_a_new_process(module, name):
    program = "import pickle, sys; print(pickle.load(sys.stdin.buffer).__name__)"
    reference = f"caccede.{module}\n{name}\n.".encode()
    printed = subprocess.check_output([sys.executable, "-c", program], input=reference)
    assert printed.decode().strip() == name


def test_an_errors_pickle_names_the_module_that_earlier_releases_have():
    assert b"caccede._errors\nBeginError\n" in pickle.dumps(accede.BeginError(), protocol=0)
