"""Follows the manual from members with volumes to instances with a store."""

import os
import subprocess
import unittest
from pathlib import Path

from load import Load
from manual import UPGRADE, recipe, shell, start_cluster
from postgres import Postgres
from support import CommandError, run, until

USE_STORE = f"{UPGRADE} --set store.secretName=accede-store"
ROLLOUT = "kubectl rollout status deployment/accede"
STOPPED = "kubectl wait --for=delete pod -l app.kubernetes.io/instance=accede --timeout=2m"
DROP = 'psql "$STORE_URL" -c "DROP TABLE accede_log, accede_log_snapshot, accede_log_instance"'


class StoreRecipes(unittest.TestCase):
    def test_the_manual(self) -> None:
        self.node = start_cluster()
        database = Postgres("accede")
        self.addCleanup(database.stop)
        os.environ["STORE_URL"] = database.url
        try:
            recipe("Install", 1)
            self.load = Load(self.node, "tls/ca.pem", Path("orders.token").read_text().strip())
            self.load.commit()
            self.move()
            self.update()
            self.recover()
            self.restore()
        except AssertionError, subprocess.TimeoutExpired:
            print(self.node.logs(), run("kubectl", "get", "pods,pvc,events"))
            raise

    def refuses(self, command: str, message: str) -> None:
        with self.assertRaisesRegex(CommandError, message):
            shell(command)

    def has_everything(self) -> None:
        until("two ready instances", lambda: len(self.node.endpoints()) == 2)
        self.load.commit()
        self.load.verify()

    def move(self) -> None:
        self.refuses(USE_STORE, "still running")
        self.refuses(f"{USE_STORE},replicas=0,move=true", "still running")
        recipe("Move from volumes to a store")
        # A job that fails must be repeatable, although it has retired the volume's log.
        shell(f"""
            kubectl create secret generic wrong --from-literal=url="${{STORE_URL}}_wrong"
            {UPGRADE} --set store.secretName=wrong,replicas=0,move=true
            kubectl wait --for=condition=Failed job/accede-move --timeout=2m
            kubectl delete job accede-move
        """)
        self.refuses(f"{UPGRADE} --set store.secretName=wrong", "data-accede-0 may hold")
        recipe("Keep the log in a database")
        recipe("Move from volumes to a store", 1)
        self.has_everything()
        self.refuses(f"{UPGRADE} --set store.secretName=", "has its log in a store")

    def update(self) -> None:
        old = set(self.node.endpoints())
        with self.load:
            shell(f"{UPGRADE} --set settings.retention=1h; {ROLLOUT}")
            until("the old instances to stop", lambda: all(pod.exits for pod in old))
        self.assertEqual([pod.exits for pod in old], [[0], [0]])
        self.has_everything()

    def recover(self) -> None:
        shell(f"""
            {UPGRADE} --set replicas=0; {STOPPED}
            pg_dump "$STORE_URL" >dump.sql; {DROP}; psql "$STORE_URL" -f dump.sql
            {UPGRADE}
        """)
        status = "kubectl exec deployment/accede -- /accede cluster status 2>&1 || true"
        until("the need to recover", lambda: "cluster recover" in shell(status))
        self.assertEqual(self.node.endpoints(), [])
        recipe("Keep the log in a database", 1)
        self.has_everything()

    def restore(self) -> None:
        shell(f"""
            kubectl exec deployment/accede -- /accede backup - >accede.snap
            {UPGRADE} --set replicas=0; {STOPPED}; {DROP}
            {UPGRADE}
        """)
        until("the refusal of an empty store", lambda: "cluster_id" in self.node.logs())
        shell(f"""
            {UPGRADE} --set replicas=0,restore=true
            kubectl wait --for=jsonpath='{{.status.ready}}'=1 job/accede-restore --timeout=2m
            kubectl attach -i job/accede-restore <accede.snap
            kubectl wait --for=condition=Complete job/accede-restore --timeout=2m
            {UPGRADE}; {ROLLOUT}
        """)
        self.has_everything()
