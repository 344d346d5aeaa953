"""Shows that the check can fail, and that the provider does not cover for the checkout."""

import json
import unittest
from dataclasses import replace

from .books import Order, Row, Traces, disagreement
from .postgres_relay import label
from .provider import Payment, Provider
from .report import Report
from .server import Request
from .sessions import Session

_ORDER = Order("order-1", "tea", 4200, "test")
_CAPTURED = Payment("pay_1", "order-1", 4200, "captured")
_AUTHORIZED = replace(_CAPTURED, id="pay_2", state="authorized")
_VOIDED = replace(_CAPTURED, id="pay_3", state="voided")
_WHOLE = Traces(Row("tea", 4200, "pay_1"), 1, [_VOIDED, _CAPTURED], 1)
_NOTHING = Traces(None, 0, [_VOIDED], 0)


class Books(unittest.TestCase):
    def test_a_whole_order_or_none_agrees(self) -> None:
        assert disagreement(replace(_ORDER, acknowledged={"pay_1"}), _WHOLE) is None
        assert disagreement(_ORDER, _NOTHING) is None

    def test_any_missing_or_surplus_part_disagrees(self) -> None:
        for traces in [
            replace(_WHOLE, row=None),
            replace(_WHOLE, row=Row("tea", 4200, "pay_3")),
            replace(_WHOLE, row=Row("tea", 1, "pay_1")),
            replace(_WHOLE, payments=[]),
            replace(_WHOLE, payments=[replace(_CAPTURED, state="authorized")]),
            replace(_WHOLE, payments=[_CAPTURED, _AUTHORIZED]),
            *(replace(_WHOLE, units_taken=units) for units in (0, 2)),
            *(replace(_WHOLE, emails=emails) for emails in (0, 2)),
            *(replace(_NOTHING, payments=[payment]) for payment in (_AUTHORIZED, _CAPTURED)),
            *(replace(_NOTHING, units_taken=units) for units in (-1, 1)),
            replace(_NOTHING, emails=1),
        ]:
            assert disagreement(_ORDER, traces), traces

    def test_an_acknowledged_order_that_is_missing_or_has_another_payment_disagrees(self) -> None:
        for traces in (_NOTHING, _WHOLE):
            assert disagreement(replace(_ORDER, acknowledged={"pay_3"}), traces), traces


class Ledger(unittest.TestCase):
    def setUp(self) -> None:
        self.provider = Provider()

    def call(self, *paths: str) -> list[int]:
        body = json.dumps({"reference": "a", "order": "order-1", "cents": 4200}).encode()
        return [self.provider.handle(Request(path, {}, body)).status for path in paths]

    def test_an_authorization_after_its_void_stays_on_the_card(self) -> None:
        assert self.call("/void", "/authorize") == [200, 200]
        assert self.provider.payments("order-1") == [replace(_CAPTURED, state="authorized")]

    def test_repeated_calls_take_effect_once(self) -> None:
        assert self.call(*["/authorize", "/capture", "/email"] * 2) == [200] * 6
        assert self.provider.payments("order-1") == [_CAPTURED]
        assert self.provider.emails("order-1") == 1

    def test_a_capture_of_nothing_or_after_a_void_is_refused_and_recorded(self) -> None:
        assert self.call("/capture", "/authorize", "/void", "/capture") == [404, 200, 200, 409]
        assert len(self.provider.refusals) == 2


class Labels(unittest.TestCase):
    def test_a_commit_has_one_label_on_new_and_used_connections(self) -> None:
        commit = "EXECUTE record(1); COMMIT"
        assert label(commit) == "COMMIT"
        assert label(f"PREPARE record AS INSERT INTO undo_log VALUES ($1); {commit}") == "COMMIT"

    def test_an_order_to_confirm_is_matched_with_its_report(self) -> None:
        session, branch = Session(), "09 4d00000000000000 1002"
        session.of_service(bytes.fromhex("120b 11 0100000000000000 1a00"))
        order = session.of_coordinator(bytes.fromhex(f"3a0f {branch} 2003 2801"))
        assert order.begins is not None
        assert (order.begins.label, order.key) == ("confirm", ("000000000000004d", 2))
        assert session.of_service(bytes.fromhex(f"420b {branch}")).key == order.key


class Reports(unittest.TestCase):
    def test_an_inapplicable_scenario_neither_passes_nor_fails(self) -> None:
        report = Report("at", ["one", "two"], ["rust"])
        report.columns[0].run("one", lambda: None)
        report.columns[0].inapplicable.add("two")
        assert report.all_passed()
        assert "not applicable" in report.text()
        assert "1 of 1 passed" in report.text()

    def test_a_scenario_that_has_not_run_fails_the_report(self) -> None:
        report = Report("at", ["one", "two"], ["go"])
        report.columns[0].run("one", lambda: None)
        merged = json.loads(report.json({"scenarios": 8, "passed": 8, "invariants_hold": True}))
        assert (merged["scenarios"], merged["passed"], merged["invariants_hold"]) == (10, 9, False)
        assert not report.all_passed()
