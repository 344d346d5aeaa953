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
        ("_action_handlers", "Call"),
        ("_fence", "Fence"),
        ("_coordinator", "Coordinator"),
        ("_member", "Member"),
        ("_credentials", "Credentials"),
        ("_coordinator", "Outcome"),
        ("_saga", "Step"),
        ("_verifier", "Message"),
        ("_verifier", "Verifier"),
    ],
)
def test_pickles_name_a_class_as_earlier_releases_do(module, name):
    # A new process has not imported the package yet, like a worker that has just started.
    program = "import pickle, sys; pickle.dump(pickle.load(sys.stdin.buffer), sys.stdout.buffer, 0)"
    reference = f"caccede.{module}\n{name}\n".encode()
    again = subprocess.check_output([sys.executable, "-c", program], input=reference + b".")
    assert again.startswith(reference)


def test_an_errors_pickle_names_the_module_that_earlier_releases_have():
    assert b"caccede._errors\nBeginError\n" in pickle.dumps(accede.BeginError(), protocol=0)
