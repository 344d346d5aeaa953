"""Lints and renders the chart."""

import base64
import os
import re
import tempfile
import unittest

import yaml

from support import (
    ACCEDE,
    CERT_MANAGER,
    CHART,
    CUSTOMIZED,
    INSECURE,
    MONITORED,
    PACKAGING,
    RECOVER,
    ROOT,
    CommandError,
    helm,
    render,
    run,
)


def pod(objects):
    return objects["StatefulSet/accede"]["spec"]["template"]["spec"]


def variables(objects):
    return {each["name"]: each.get("value") for each in pod(objects)["containers"][0]["env"]}


def ports(rule):
    return {port["port"] for port in rule["ports"]}


class Chart(unittest.TestCase):
    def test_lint(self):
        for values in [{}, CERT_MANAGER | MONITORED | CUSTOMIZED, INSECURE | RECOVER]:
            helm("lint", "--strict", CHART, values=values)

    def test_versions_are_those_of_the_binary(self):
        version = run(ACCEDE, "--version").split()[1]
        self.assertEqual(pod(render({}))["containers"][0]["image"], f"registry/accede:{version}")
        for file in [PACKAGING / "helm/proxy-sidecar.yaml", ROOT / "docs/operations/kubernetes.md"]:
            self.assertEqual(set(re.findall(r"/accede:([\d.]+)", file.read_text())), {version})

    def test_sizes(self):
        for members in [1, 3, 5]:
            objects = render({"members": members})
            names = [f"accede-{n}.accede-members.shop.svc.cluster.local" for n in range(members)]
            listed = ",".join(names) if members > 1 else None
            self.assertEqual(variables(objects).get("ACCEDE_MEMBERS"), listed)
            self.assertEqual(objects["StatefulSet/accede"]["spec"]["replicas"], members)
            self.assertEqual("PodDisruptionBudget/accede" in objects, members > 1)

    def test_only_insecure_turns_tls_off(self):
        for values, scheme in [({}, "HTTPS"), (CERT_MANAGER, "HTTPS"), (INSECURE, "HTTP")]:
            objects = render(values)
            self.assertEqual("ACCEDE_INSECURE" in variables(objects), scheme == "HTTP")
            for probe in ["startupProbe", "livenessProbe", "readinessProbe"]:
                self.assertEqual(pod(objects)["containers"][0][probe]["httpGet"]["scheme"], scheme)

    def test_the_image_does_not_serve_without_tls(self):
        text = (PACKAGING / "Containerfile").read_text()
        image = dict(pair.split("=") for pair in re.search("^ENV (.*)", text, re.M)[1].split())
        self.assertNotRegex(text, "(?m)^[^#].*insecure")
        with self.assertRaisesRegex(CommandError, "insecure"):
            run(ACCEDE, "check-config", env=image)

    def test_clients_follow_the_members_own_line(self):
        data = render({"clients": ["a view", "b decide"]})["Secret/accede-clients"]["data"]
        lines = b"accede.shop.svc operate\na view\nb decide\n"
        self.assertEqual(base64.b64decode(data["clients"]), lines)

    def test_the_network_policy_keeps_the_peer_port_to_members(self):
        objects = render(MONITORED | CUSTOMIZED)
        members, clients, scrapers = objects["NetworkPolicy/accede"]["spec"]["ingress"]
        self.assertEqual(ports(members), {7700, 7701, 8091})
        self.assertEqual(ports(clients), {7700, 8091})
        self.assertEqual(ports(scrapers), {7700})
        self.assertEqual(ports(objects["Service/accede"]["spec"]), {7700, 8091})
        labels = objects["StatefulSet/accede"]["spec"]["template"]["metadata"]["labels"]
        self.assertLess(members["from"][0]["podSelector"]["matchLabels"].items(), labels.items())

    def test_no_clients_admits_nobody(self):
        policy = render({"networkPolicy": {"clients": []}})["NetworkPolicy/accede"]
        self.assertEqual(len(policy["spec"]["ingress"]), 1)

    def test_optional_objects_can_be_left_out(self):
        objects = render(
            INSECURE | {"networkPolicy": {"enabled": False}, "disruptionBudget": False}
        )
        self.assertEqual({each["kind"] for each in objects.values()}, {"Service", "StatefulSet"})

    def test_the_monitor_selects_each_member_once(self):
        objects = render(MONITORED)
        wanted = objects["ServiceMonitor/accede"]["spec"]["selector"]["matchLabels"].items()
        found = [
            key for key, each in objects.items() if wanted <= each["metadata"]["labels"].items()
        ]
        self.assertEqual(found, ["Service/accede-members"])

    def test_the_packaged_chart_has_the_manuals_alerts(self):
        with tempfile.TemporaryDirectory() as directory:
            package = run("helm", "package", CHART, "--destination", directory).split()[-1]
            text = helm("template", package, "--show-only=templates/alerts.yaml", values=MONITORED)
        rules = (ROOT / "docs/operations/alerts.yml").read_text()
        self.assertEqual(yaml.safe_load(text)["spec"], yaml.safe_load(rules))

    def test_the_daemon_accepts_the_settings(self):
        given = variables(render(INSECURE | CUSTOMIZED))
        given["ACCEDE_NAME"] = given["ACCEDE_NAME"].replace("$(POD_NAME)", "accede-0")
        del given["POD_NAME"]
        self.assertEqual(given["ACCEDE_SNAPSHOT_ENTRIES"], "1000000")
        self.assertEqual(given["ACCEDE_SAGA_CALLBACKS"], "https://a/ https://b/")
        self.assertNotIn("ACCEDE_LOG_FORMAT", given)
        run(ACCEDE, "check-config", env=os.environ | given)

    def test_placement(self):
        required = "requiredDuringSchedulingIgnoredDuringExecution"
        self.assertIn(required, pod(render({}))["affinity"]["podAntiAffinity"])
        spec = pod(render(CUSTOMIZED))
        self.assertNotIn(required, spec["affinity"]["podAntiAffinity"])
        for key in [
            "nodeSelector",
            "tolerations",
            "topologySpreadConstraints",
            "priorityClassName",
        ]:
            self.assertEqual(spec[key], CUSTOMIZED[key])

    def test_recovery_stops_the_members(self):
        objects = render(RECOVER)
        self.assertEqual(objects["StatefulSet/accede"]["spec"]["replicas"], 0)
        job = objects["Job/accede-recover"]["spec"]["template"]["spec"]
        self.assertEqual(job["containers"][0]["args"][-1], '--reason=a: "b", #c')
        self.assertEqual(job["volumes"][0]["persistentVolumeClaim"]["claimName"], "data-accede-0")

    def test_the_schema_refuses_bad_values(self):
        for values, named in [
            ({"members": 2}, "members"),
            ({"members": "3"}, "members"),
            ({"replicaCount": 3}, "replicaCount"),
            ({"replicas": -1}, "replicas"),
            ({"insecure": "false"}, "insecure"),
            ({"image": {"repository": "registry/accede:1"}}, "repository"),
            ({"tls": {"secret": "tls"}}, "secret"),
            ({"tls": {"certManager": {"issuerRef": {"kind": "Issuer"}}}}, "issuerRef"),
            ({"clients": ["no-role"]}, "clients"),
            ({"settings": {"insecure": True}}, "insecure"),
            ({"settings": {"logFormat": "text"}}, "logFormat"),
            ({"settings": {"seata_listen": "8091"}}, "seata_listen"),
            ({"storage": {"size": "10GB"}}, "size"),
            ({"antiAffinity": "hard"}, "antiAffinity"),
            ({"podLabels": {"a": True}}, "podLabels"),
            ({"replicas": 0, "recover": {"member": 0}}, "recover"),
        ]:
            with self.subTest(values), self.assertRaisesRegex(CommandError, f"(?s)schema.*{named}"):
                render(values)

    def test_contradictions_are_refused(self):
        for values, message in [
            ({"image": {}}, "image.repository is not set"),
            ({"tls": {}}, "exactly one"),
            ({"tls": CERT_MANAGER["tls"] | {"secretName": "tls"}}, "exactly one"),
            ({"insecure": True}, "remove either"),
            (INSECURE | {"clients": ["a view"]}, "remove either"),
            ({"replicas": 5}, "greater than members"),
            ({"serviceMonitor": {"enabled": True}}, "tokenSecret"),
            (MONITORED | {"networkPolicy": {}}, "would block Prometheus"),
            (RECOVER | {"replicas": 3}, "all members stopped"),
            (RECOVER | {"recover": RECOVER["recover"] | {"member": 3}}, "not a member"),
        ]:
            with self.subTest(values), self.assertRaisesRegex(CommandError, message):
                render(values)

    def test_release_names(self):
        self.assertIn("StatefulSet/true-accede", render({}, "true"))
        for release, message in [("a" * 53, "128 bytes"), ("1st", "letter"), ("a.b", "no dots")]:
            with self.subTest(release), self.assertRaisesRegex(CommandError, message):
                render({}, release)
