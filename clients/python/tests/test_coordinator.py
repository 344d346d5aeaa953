import os
import socket
import subprocess
import sys
import threading

import pytest
from support import COORDINATOR, AbortError, ended, http_server, relay

import accede

SECURE = os.environ["ACCEDE_TEST_SECURE_COORDINATOR"]
CA, TOKEN = os.environ["ACCEDE_TEST_CA_FILE"], os.environ["ACCEDE_TEST_TOKEN"]


def commit(coordinator):
    with accede.transaction("test", coordinator=coordinator) as xid:
        pass
    assert coordinator.outcome(xid) == "committed"


@pytest.fixture
def unserved():
    """A port that is ours but refuses connections, until the test calls `listen`."""
    with socket.socket() as port:
        port.bind(("127.0.0.1", 0))
        yield port, f"127.0.0.1:{port.getsockname()[1]}"


def test_failover_from_a_member_that_is_down(unserved):
    commit(accede.Coordinator(f"{unserved[1]}, {COORDINATOR}/"))


def test_failover_from_a_member_that_hangs(unserved):
    unserved[0].listen()
    commit(accede.Coordinator([unserved[1], COORDINATOR]))


@pytest.mark.parametrize(
    ("status", "body"),
    [(503, {"refusal": "NOT_LEADER"}), (502, "Bad Gateway"), (200, "Welcome"), (200, {})],
)
def test_failover_from_a_response_that_is_no_use(status, body):
    with http_server(lambda *request: (status, {}, body)) as other:
        commit(accede.Coordinator([other, COORDINATOR]))


def test_without_a_coordinator_the_work_does_not_run(unserved, impatient):
    impatient("Begin")
    work = accede.transaction("test", coordinator=accede.Coordinator(unserved[1]))(pytest.fail)
    with pytest.raises(accede.CannotBeginError, match=unserved[1]):
        work()


def test_the_last_attempts_timeout_does_not_hide_the_cause(monkeypatch):
    monkeypatch.setitem(accede._coordinator.client._PATIENCE, "Begin", 2.0)
    responses = [(503, {}, {"message": "the disk is full"})]
    over = threading.Event()

    def respond_once(*request):
        if responses:
            return responses.pop()
        over.wait()
        return None

    with http_server(respond_once) as address:
        try:
            with pytest.raises(accede.CannotBeginError, match="the disk is full"):
                commit(accede.Coordinator(address))
        finally:
            over.set()


def test_a_commit_is_repeated_until_there_is_a_decision():
    open_still = (200, {}, {"xid": "1", "status": "STATUS_DELEGATED"})
    responses = [open_still, (503, {}, {"refusal": "UNKNOWN_OUTCOME"}), None]

    def interfere(method, forward):
        real = forward()
        return responses.pop() if method == "Commit" and responses else real

    with relay(interfere) as coordinator:
        commit(coordinator)
    assert not responses


def test_the_decision_counts_not_the_status():
    def interfere(method, forward):
        status, headers, outcome = forward()
        return status, headers, {**outcome, "status": "STATUS_STUCK"}

    with relay(interfere) as coordinator:
        commit(coordinator)


def test_a_commit_without_a_response_is_unknown(impatient):
    impatient("Commit")

    def interfere(method, forward):
        real = forward()
        return None if method == "Commit" else real

    with relay(interfere) as coordinator:
        with pytest.raises(accede.OutcomeUnknownError) as raised:
            commit(coordinator)
        assert ended(raised.value.xid)[0] == "COMMITTED"


def test_a_lost_rollback_does_not_hide_the_error(impatient, caplog):
    impatient("RollBack")
    with (
        relay(lambda method, forward: None if method == "RollBack" else forward()) as coordinator,
        pytest.raises(AbortError),
        accede.transaction("test", coordinator=coordinator) as xid,
    ):
        raise AbortError
    assert f"{xid} will roll back at its timeout" in caplog.text


def test_a_token_file_is_read_again(tmp_path):
    file = tmp_path / "token"
    file.write_text("wrong-secret\n")
    coordinator = accede.Coordinator(SECURE, ca=CA, token_file=file)
    with pytest.raises(accede.CannotBeginError, match="401") as raised:
        commit(coordinator)
    assert "wrong-secret" not in str(raised.value)
    file.write_text(f"{TOKEN}\r\n", "utf-8-sig")
    commit(coordinator)
    file.write_text(TOKEN, "utf-16")
    with pytest.raises(accede.CannotBeginError, match="as UTF-8"):
        commit(coordinator)


def test_an_unknown_certificate_authority_is_refused(monkeypatch):
    monkeypatch.setitem(accede._coordinator.client._PATIENCE, "Begin", 2)
    with pytest.raises(accede.CannotBeginError, match="certificate verify failed"):
        commit(accede.Coordinator(SECURE, token=TOKEN))


@pytest.mark.parametrize(
    ("credentials", "problem"),
    [
        ({"token": "secret\nsecret"}, "one line"),
        ({"token_file": "secret"}, "cannot read"),
        ({"ca": "secret"}, "CA file"),
        ({"certificate": CA}, "set both"),
        ({"certificate": CA, "key": "secret"}, "certificate and key"),
    ],
)
def test_unusable_credentials_are_named_but_not_shown(credentials, problem):
    with pytest.raises(accede.CannotBeginError, match=problem) as raised:
        commit(accede.Coordinator(SECURE, **{"ca": CA, **credentials}))
    assert "secret" not in str(raised.value)


@pytest.mark.parametrize(
    "address", ["", "host", "ftp://host:1", "http://host:1/path", "host:port", "a:secret@host:1"]
)
def test_invalid_addresses(address):
    with pytest.raises(ValueError, match="use an address such as") as raised:
        accede.Coordinator(address)
    assert "secret" not in str(raised.value)


def test_a_token_needs_tls_beyond_loopback():
    with pytest.raises(ValueError, match="without TLS"):
        accede.Coordinator("http://coordinator.invalid:7700", token=TOKEN)


FORKS = """
import os, accede

def commit():
    with accede.transaction("test") as xid:
        os.write(1, f"{xid}\\n".encode())

commit()
child = os.fork()
for _ in range(20):
    commit()
assert not child or os.wait()[1] == 0
"""


def test_settings_from_the_environment_in_a_process_that_forks(unserved):
    environment = {
        "ACCEDE_COORDINATOR": SECURE,
        "ACCEDE_CLIENT_CA": CA,
        "ACCEDE_CLIENT_TOKEN": TOKEN,
        "https_proxy": f"http://{unserved[1]}",
    }
    xids = subprocess.check_output([sys.executable, "-c", FORKS], env=environment, timeout=60)
    assert len(set(xids.split())) == 41


def test_the_only_try_of_a_rollback_avoids_a_connection_that_was_closed_while_idle():
    coordinator = accede.Coordinator()
    xid = coordinator.begin("test")
    [(idle, _, _)] = coordinator._members[0]._idle
    idle.sock.shutdown(socket.SHUT_RDWR)
    coordinator._roll_back_promptly(xid, "a request wrote, and then failed")
    assert coordinator.outcome(xid) is accede.Outcome.ROLLED_BACK
