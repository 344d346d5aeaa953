"""Lints and renders the chart."""

import base64
import os
import re
import shutil
import tempfile
import unittest
from pathlib import Path

import yaml

from support import (
    ACCEDE,
    BASE,
    CERT_MANAGER,
    CHART,
    CUSTOMIZED,
    DIGEST,
    INSECURE,
    MONITORED,
    MOVE,
    PACKAGING,
    RECOVER,
    RESTORE,
    ROOT,
    SERVICE,
    STORE,
    CommandError,
    helm,
    render,
    run,
)

# Immutable in a StatefulSet, so it must stay as released.
SELECTOR = {
    "app.kubernetes.io/name": "accede",
    "app.kubernetes.io/instance": "accede",
    "app.kubernetes.io/component": "coordinator",
}


def pod(objects):
    workload = objects.get("StatefulSet/accede") or objects["Deployment/accede"]
    return workload["spec"]["template"]["spec"]


def variables(objects):
    return {each["name"]: each.get("value") for each in pod(objects)["containers"][0]["env"]}


def ports(rule):
    return {port["port"] for port in rule["ports"]}


class Chart(unittest.TestCase):
    def test_lint(self):
        for values in [{}, CERT_MANAGER | MONITORED | CUSTOMIZED, INSECURE | RECOVER, RESTORE]:
            helm("lint", "--strict", CHART, values=values)
        for values in [INSECURE, CUSTOMIZED | MOVE]:
            helm("lint", "--strict", CHART, values=STORE | values)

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
            "schedulerName",
            "dnsConfig",
            "hostAliases",
            "initContainers",
        ]:
            self.assertEqual(spec[key], CUSTOMIZED[key])
        self.assertEqual(spec["affinity"]["nodeAffinity"], CUSTOMIZED["affinity"]["nodeAffinity"])
        own = {"podAntiAffinity": {}}
        self.assertEqual(pod(render({"affinity": own}))["affinity"], own)

    def test_common_metadata_is_everywhere_but_in_selectors_and_claims(self) -> None:
        objects = render(CERT_MANAGER | MONITORED | CUSTOMIZED | RESTORE)
        members, job = objects["StatefulSet/accede"], objects["Job/accede-restore"]
        for each in [*objects.values(), members["spec"]["template"], job["spec"]["template"]]:
            labels = each["metadata"]["labels"]
            self.assertEqual(labels["owner"], "payments")
            self.assertNotEqual(labels["app.kubernetes.io/component"], "other")
            self.assertEqual(each["metadata"]["annotations"]["contact"], "on-call")
        self.assertEqual(members["metadata"]["annotations"]["accede/members"], "3")
        self.assertEqual(members["spec"]["selector"]["matchLabels"], SELECTOR)
        self.assertEqual(members["spec"]["volumeClaimTemplates"][0]["metadata"], {"name": "data"})
        service = objects["Service/accede"]
        self.assertEqual(service["spec"]["selector"], SELECTOR)
        for key, value in CUSTOMIZED["service"].items():
            if key in service["metadata"]:
                self.assertLess(value.items(), service["metadata"][key].items())
            else:
                self.assertEqual(service["spec"][key], value)

    def test_the_usual_values_reach_the_pod(self) -> None:
        objects = render(CUSTOMIZED)
        spec = pod(objects)
        container, beside = spec["containers"]
        self.assertEqual([beside], CUSTOMIZED["extraContainers"])
        self.assertEqual(spec["imagePullSecrets"], [{"name": "pull"}, {"name": "second"}])
        self.assertEqual(container["envFrom"], CUSTOMIZED["extraEnvFrom"])
        self.assertEqual(variables(objects)["ACCEDE_RETENTION"], "1h")
        restricted = pod(render({}))["containers"][0]["securityContext"]
        self.assertEqual(container["securityContext"], restricted | CUSTOMIZED["securityContext"])
        self.assertEqual(spec["serviceAccountName"], "accede")
        self.assertIs(spec["automountServiceAccountToken"], True)
        self.assertEqual(objects["ServiceAccount/accede"]["metadata"]["annotations"]["role"], "r")
        objects = render({"serviceAccount": {"name": "existing"}})
        self.assertEqual(pod(objects)["serviceAccountName"], "existing")
        self.assertNotIn("ServiceAccount/existing", objects)

    def test_image_names(self) -> None:
        for image, mirror, name in [
            ({"repository": "accede", "digest": DIGEST}, "", f"accede@{DIGEST}"),
            ({"repository": "a/accede", "registry": "r:5000"}, "", "r:5000/a/accede:1"),
            ({"repository": "a/accede", "registry": "r:5000"}, "m.io/", "m.io/a/accede:1"),
            ({"repository": "r.io/accede"}, "m.io", "r.io/accede:1"),
        ]:
            objects = render({"image": image | {"tag": "1"}, "global": {"imageRegistry": mirror}})
            self.assertEqual(pod(objects)["containers"][0]["image"], name)

    def test_a_subchart_follows_the_global_values(self) -> None:
        with tempfile.TemporaryDirectory() as parent:
            shutil.copytree(CHART, Path(parent, "charts/accede"))
            Path(parent, "Chart.yaml").write_text("{apiVersion: v2, name: shop, version: 1.0.0}")
            shared = {"imageRegistry": "m.io", "imagePullSecrets": ["pull"], "other": 1}
            values = {"accede": BASE, "global": shared}
            only = "--show-only=charts/accede/templates/statefulset.yaml"
            text = helm("template", "accede", parent, only, values=values)
        spec = yaml.safe_load(text)["spec"]["template"]["spec"]
        self.assertEqual(spec["imagePullSecrets"], [{"name": "pull"}])
        self.assertRegex(spec["containers"][0]["image"], "^m.io/registry/accede:")

    def test_overridden_names_leave_the_selector(self) -> None:
        for values, name in [
            ({"nameOverride": "tc"}, "accede-tc"),
            ({"fullnameOverride": "tc"}, "tc"),
        ]:
            objects = render(values)
            self.assertTrue(all(key.split("/")[1].startswith(name) for key in objects))
            spec = objects[f"StatefulSet/{name}"]["spec"]
            self.assertEqual(spec["selector"]["matchLabels"], SELECTOR)
            self.assertEqual(spec["serviceName"], f"{name}-members")

    def test_optional_values_may_be_missing_as_with_reuse_values(self) -> None:
        schema = yaml.safe_load((CHART / "values.schema.json").read_text())
        optional = schema["properties"].keys() - {*schema["required"], "enabled"}
        optional -= {"resources", "podSecurityContext", "disruptionBudget"}
        self.assertEqual(render(dict.fromkeys(optional)), render({}))

    def test_on_delete_drops_the_rolling_update(self) -> None:
        spec = render({"updateStrategy": {"type": "OnDelete"}})["StatefulSet/accede"]["spec"]
        self.assertEqual(spec["updateStrategy"], {"type": "OnDelete", "rollingUpdate": None})

    def test_a_restore_fills_a_claim_that_the_first_member_then_uses(self) -> None:
        objects = render(CUSTOMIZED | RESTORE)
        claim = objects["PersistentVolumeClaim/data-accede-0"]
        [template] = objects["StatefulSet/accede"]["spec"]["volumeClaimTemplates"]
        self.assertEqual(claim["spec"], template["spec"])
        self.assertEqual(claim["metadata"]["annotations"]["helm.sh/resource-policy"], "keep")
        job = objects["Job/accede-restore"]["spec"]["template"]["spec"]
        self.assertEqual(job["volumes"][0]["persistentVolumeClaim"]["claimName"], "data-accede-0")
        self.assertTrue(job["containers"][0]["stdin"] and job["containers"][0]["stdinOnce"])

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
            ({"image": {"repository": "accede", "digest": "latest"}}, "digest"),
            ({"extraEnv": {"A": "b"}}, "extraEnv"),
            ({"updateStrategy": {"rollingUpdate": {"maxUnavailable": 2}}}, "rollingUpdate"),
            ({"tls": {"secret": "tls"}}, "secret"),
            ({"tls": {"certManager": {"issuerRef": {"kind": "Issuer"}}}}, "issuerRef"),
            ({"clients": ["no-role"]}, "clients"),
            ({"settings": {"insecure": True}}, "insecure"),
            ({"settings": {"logFormat": "text"}}, "logFormat"),
            ({"settings": {"seata_listen": "8091"}}, "seata_listen"),
            ({"settings": {"store": "postgres://app:secret@db/accede"}}, "store"),
            ({"store": {"url": "postgres://app:secret@db/accede"}}, "url"),
            ({"store": {"failover": "auto"}}, "failover"),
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
            ({"settings": {"dtm_listen": "0.0.0.0:36789"}}, "insecure_compat_ports=true"),
            ({"extraEnv": [{"name": "ACCEDE_INSECURE"}]}, "the chart manages"),
            ({"extraEnv": [{"name": "ACCEDE_SEATA_LISTEN"}]}, "only the ports in settings"),
            ({"extraEnv": [{"name": "ACCEDE_LOG_FORMAT"}]}, "both extraEnv and settings"),
            ({"restore": True}, "all members stopped"),
            (RECOVER | RESTORE, "no recover job"),
            ({"replicas": 5}, "greater than members"),
            ({"serviceMonitor": {"enabled": True}}, "tokenSecret"),
            (MONITORED | {"networkPolicy": {}}, "would block Prometheus"),
            (RECOVER | {"replicas": 3}, "all members stopped"),
            (RECOVER | {"recover": RECOVER["recover"] | {"member": 3}}, "not a member"),
            ({"extraEnv": [{"name": "ACCEDE_STORE"}]}, "the chart manages"),
            (MOVE, "set store.secretName"),
            (STORE | {"move": True}, "all members stopped"),
            (STORE | MOVE | RESTORE, "no restore job"),
            (STORE | RECOVER, "kubectl exec deployment/accede"),
            (STORE | {"updateStrategy": {"type": "OnDelete"}}, "must be RollingUpdate"),
            (STORE | {"extraEnv": [{"name": "ACCEDE_ADVERTISE"}]}, "to settings"),
        ]:
            with self.subTest(values), self.assertRaisesRegex(CommandError, message):
                render(values)

    def test_release_names(self):
        self.assertIn("StatefulSet/true-accede", render({}, "true"))
        for release, message in [("a" * 53, "128 bytes"), ("1st", "letter"), ("a.b", "no dots")]:
            with self.subTest(release), self.assertRaisesRegex(CommandError, message):
                render({}, release)


class Store(unittest.TestCase):
    def test_a_store_makes_a_deployment_of_any_size_without_claims(self) -> None:
        for replicas, size in [(None, 3), (1, 1), (2, 2), (8, 8)]:
            objects = render(STORE | {"replicas": replicas})
            spec = objects["Deployment/accede"]["spec"]
            self.assertEqual(spec["replicas"], size)
            self.assertEqual(spec["strategy"]["rollingUpdate"]["maxUnavailable"], 0)
            self.assertEqual("PodDisruptionBudget/accede" in objects, size > 1)
            self.assertNotRegex(str(objects), "StatefulSet|Claim|/data|ACCEDE_MEMBERS")

    def test_the_services_and_the_network_policy_are_those_of_members(self) -> None:
        members, instances = render(MONITORED | CUSTOMIZED), render(MONITORED | CUSTOMIZED | STORE)
        template = instances.pop("Deployment/accede")["spec"]["template"]
        self.assertEqual(
            template["metadata"], members.pop("StatefulSet/accede")["spec"]["template"]["metadata"]
        )
        self.assertEqual(instances, members)

    def test_the_values_reach_the_instances(self) -> None:
        store = {"secretName": "db", "key": "uri", "failover": "continue"}
        objects = render({"store": store, "settings": {"advertise": "tc.example.com"}})
        env = pod(objects)["containers"][0]["env"]
        self.assertEqual(len(env), len(variables(objects)))
        source = {"secretKeyRef": {"name": "db", "key": "uri"}}
        self.assertIn({"name": "ACCEDE_STORE", "valueFrom": source}, env)
        self.assertEqual(variables(objects)["ACCEDE_STORE_FAILOVER"], "continue")
        self.assertEqual(variables(objects)["ACCEDE_ADVERTISE"], "tc.example.com")

    def test_the_loopback_alias_joins_a_given_one(self) -> None:
        other = {"ip": "10.0.0.1", "hostnames": ["stock"]}
        given = [{"ip": "127.0.0.1", "hostnames": ["db"]}, other]
        aliases = pod(render(STORE | {"hostAliases": given}))["hostAliases"]
        self.assertEqual(aliases, [other, {"ip": "127.0.0.1", "hostnames": ["db", SERVICE]}])

    def test_jobs_get_what_the_instances_need_to_reach_the_database(self) -> None:
        for name, values in [("restore", RESTORE), ("move", MOVE)]:
            objects = render(STORE | CUSTOMIZED | values)
            self.assertNotIn("PersistentVolumeClaim/data-accede-0", objects)
            job = objects[f"Job/accede-{name}"]["spec"]["template"]["spec"]
            [container] = job["containers"]
            self.assertEqual(container["env"][0]["name"], "ACCEDE_STORE")
            for given, found in [
                ("extraEnv", container["env"]),
                ("extraEnvFrom", container["envFrom"]),
                ("extraVolumeMounts", container["volumeMounts"]),
                ("extraVolumes", job["volumes"]),
                ("initContainers", job["initContainers"]),
                ("hostAliases", job["hostAliases"]),
            ]:
                self.assertIn(CUSTOMIZED[given][0], found)
