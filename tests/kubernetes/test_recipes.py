"""Follows the manual for members with volumes."""

import os
import subprocess
import unittest
from pathlib import Path

import yaml

from load import Load
from manual import UPGRADE, recipe, shell, start_cluster
from node import WORK
from postgres import Postgres
from support import (
    CERT_MANAGER,
    CUSTOMIZED,
    INSECURE,
    MONITORED,
    MOVE,
    RECOVER,
    RESTORE,
    STORE,
    CommandError,
    render,
    run,
    until,
)

# Their operators' definitions are not installed.
CUSTOM_KINDS = {"Certificate", "ServiceMonitor", "PrometheusRule"}
ROLLOUT = "kubectl rollout status statefulset/accede"


class Recipes(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.node = start_cluster()

    def test_the_api_server_accepts_each_option(self):
        sizes = [{"members": members} for members in [1, 3, 5]]
        for values in [
            *sizes,
            INSECURE,
            CERT_MANAGER | MONITORED,
            CUSTOMIZED,
            CUSTOMIZED | RECOVER,
            CUSTOMIZED | RESTORE,
            STORE | INSECURE,
            STORE | CUSTOMIZED | RESTORE,
            STORE | CUSTOMIZED | MOVE,
        ]:
            objects = render(values, "trial").values()
            text = yaml.dump_all(each for each in objects if each["kind"] not in CUSTOM_KINDS)
            strictly = ["--dry-run=server", "--validate=strict", "--warnings-as-errors"]
            with self.subTest(values):
                run("kubectl", "create", *strictly, "-f-", input=text)

    def test_the_manual(self):
        try:
            self.assertIn("3 of 3", recipe("Install", 1))
            self.load = Load(self.node, "tls/ca.pem", Path("orders.token").read_text().strip())
            self.restart_and_replace_a_disk()
            self.correct_a_setting()
            self.upgrade_while_the_first_member_is_down()
            self.resize()
            self.recover()
            self.back_up_and_restore()
            self.use_the_sidecar()
            self.grow_a_single_node()
        except AssertionError, subprocess.TimeoutExpired:
            print(self.node.logs(), run("kubectl", "get", "pods,pvc,events"))
            raise

    def has_voters(self, count):
        self.assertIn(
            f"{count} of {count}", shell("kubectl exec accede-0 -- /accede cluster status")
        )
        self.load.verify()

    def restart_and_replace_a_disk(self):
        with self.load:
            recipe("Upgrade or restart")
            recipe("Upgrade or restart", 1)
            old = self.node.pods["accede-1"].volumes["data-accede-1"]
            recipe("Replace a disk")
            self.assertNotEqual(self.node.pods["accede-1"].volumes["data-accede-1"], old)
        self.has_voters(3)

    def correct_a_setting(self):
        with self.load:
            shell(f"{UPGRADE} --set settings.retention=soon")
            log = WORK / "accede-2/log"
            until("the refusal", lambda: log.exists() and "soon" in log.read_text())
            with self.assertRaisesRegex(CommandError, "not ready: accede-2\\."):
                shell(UPGRADE)
            recipe("Upgrade while a member is down")
        self.has_voters(3)
        with self.assertRaisesRegex(CommandError, "set fullnameOverride=accede"):
            shell(f"{UPGRADE} --set fullnameOverride=other")

    def upgrade_while_the_first_member_is_down(self) -> None:
        manually = f"{UPGRADE} --set updateStrategy.type=OnDelete"
        others = [self.node.pods[name] for name in ["accede-1", "accede-2"]]
        with self.load:
            shell(f"""
                {manually} --set settings.retention=soon
                kubectl delete pod accede-0
                kubectl wait --for=create pod/accede-0
            """)
            with self.assertRaisesRegex(CommandError, "not ready: accede-0\\."):
                shell(f"{UPGRADE} --set settings.retention=1h")
            shell(f"""
                {manually} --set settings.retention=1h
                kubectl delete pod accede-0
                kubectl wait --for=create pod/accede-0
                kubectl wait --for=condition=Ready pod/accede-0 --timeout=2m
            """)
            self.assertFalse(any(pod.terminating.is_set() for pod in others))
            shell(f"{UPGRADE}; {ROLLOUT}")
        self.has_voters(3)

    def resize(self):
        for members, message in [(5, "--set replicas=3"), (1, "cannot shrink")]:
            with self.assertRaisesRegex(CommandError, message):
                shell(f"{UPGRADE} --set members={members}")
        with self.load:
            recipe("Change the number of members")
        self.has_voters(5)
        with self.assertRaisesRegex(CommandError, "still vote"):
            shell(f"{UPGRADE} --set members=3")
        recipe("Change the number of members", 1)
        self.has_voters(3)

    def recover(self):
        shell("kubectl delete pvc data-accede-{1,2} --wait=false; kubectl delete pod accede-{1,2}")
        until("the loss of the quorum", lambda: not self.node.endpoints())
        self.assertIn("continues from", recipe("Recover from the loss of a majority"))
        recipe("Recover from the loss of a majority", 1)
        self.load.commit()
        self.has_voters(3)

    def back_up_and_restore(self) -> None:
        recipe("Back up and restore")
        later = self.load.call("Begin", {"name": "later", "timeoutMs": 60000})
        self.load.call("Commit", later)
        recipe("Back up and restore", 1)
        recipe("Back up and restore", 2)
        self.has_voters(3)
        _, outcome = self.load.send("GetOutcome", later)
        self.assertNotEqual(outcome.get("decision"), "DECISION_COMMIT")

    def use_the_sidecar(self):
        database = Postgres("orders")
        self.addCleanup(database.stop)
        os.environ.update(PASSWORD="secret", DATABASE_URL=database.url)
        shell("""
            psql "$DATABASE_URL" -c 'CREATE TABLE orders (id int PRIMARY KEY)'
            accede schema create "$DATABASE_URL"
        """)
        recipe("The proxy as a sidecar")
        pods = [pod for name, pod in self.node.pods.items() if name.startswith("orders")]
        for row, method in enumerate(["Commit", "RollBack"]):
            begun = self.load.call("Begin", {"name": "order", "timeoutMs": 60000})
            # The second replica finds the row only by way of the first one's proxy.
            writes = [f"INSERT INTO orders VALUES ({row})", "UPDATE orders SET id = id + 10"]
            for pod, write in zip(pods, writes, strict=True):
                url = pod.environment(pod.spec["containers"][0])["DATABASE_URL"]
                psql = ["ip", "netns", "exec", pod.network, "psql", "-vON_ERROR_STOP=1", url]
                run(*psql, input=f"SET accede.xid = '{int(begun['xid']):016x}';\n{write};")
            self.load.call(method, begun)
        self.assertEqual(shell('psql "$DATABASE_URL" -Atc "TABLE orders"'), "10\n")
        run("kubectl", "delete", "deployment", "orders")

    def grow_a_single_node(self):
        shell(f"""
            command helm uninstall accede
            kubectl delete pvc --all
            helm install accede "$CHART" -f values.yaml --set members=1
            {ROLLOUT}
        """)
        self.load.committed.clear()
        self.load.commit()
        shell(f"{UPGRADE} --set replicas=1; {ROLLOUT}; {UPGRADE}; {ROLLOUT}")
        self.has_voters(3)
