"""Checks the manifests of raft-kv and raft-meta, and runs them with real processes, each pod in its own network namespace.

It follows what the manifest says of names, start order, probes, variables and volumes, by the rules of Kubernetes: a pod has
its name only while it is ready, unless its service publishes all; and without the policy Parallel, a pod starts only when the
one before it is ready. Of an image, only the variables and the command are played. Users, the network policy and the disruption
budget are not.

Usage: python3 manifest.py                                                    only the rules for pod templates
       unshare --map-root-user --net --mount python3 manifest.py PROGRAMS     the play, with raft-kv and raft-meta of this directory
"""

import base64
import copy
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml

Resource = dict[str, Any]
Manifest = dict[tuple[str, str], Resource]

ROOT = Path(__file__).parent.parent
KV = ROOT / "docs/operating"
META = ROOT / "raft-meta/deploy"
IMAGES = {"raft-kv": KV / "Dockerfile", "raft-meta": META / "Dockerfile"}
NETWORK = "10.77.0"
DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def run(line: str) -> None:
    subprocess.run(line, shell=True, check=True, capture_output=True)


def read(*files: Path) -> Manifest:
    found = [resource for file in files for resource in yaml.safe_load_all(file.read_text())]
    return {(resource["kind"], resource["metadata"]["name"]): resource for resource in found}


def instruction(image: str, name: str) -> str:
    """What follows the last instruction `name` in the Dockerfile of the image."""
    text = IMAGES[image.split("/")[-1].split(":")[0]].read_text()
    return str(["", *re.findall(rf"^{name} (.*)", text, re.MULTILINE)][-1])


def faults(pod: Resource) -> list[str]:
    """The rules that a pod breaks. Those of the Pod Security level `restricted` are a little stricter here than in Kubernetes."""
    own = pod.get("securityContext", {})
    kinds = {kind for volume in pod.get("volumes", []) for kind in volume} - {"name"}
    rules = [
        ("shares nothing with the host", not any(pod.get(key) for key in ["hostNetwork", "hostPID", "hostIPC"])),
        ("has only harmless volumes", kinds <= {"configMap", "emptyDir", "persistentVolumeClaim", "projected", "secret"}),
        ("does not run as root", own.get("runAsNonRoot") is True),
        ("has a seccomp profile", own.get("seccompProfile") == {"type": "RuntimeDefault"}),
        ("asks for nothing else", own.keys() <= {"runAsNonRoot", "seccompProfile", "fsGroup", "fsGroupChangePolicy"}),
    ]
    unprivileged = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
    for container in pod["containers"] + pod.get("initContainers", []):
        rules += [
            ("drops all privileges", container.get("securityContext") == unprivileged),
            ("takes no port of the host", not any("hostPort" in port for port in container.get("ports", []))),
            # The kubelet cannot tell from a name that the user is not root.
            ("has a user with a number", bool(re.match(r"[1-9]\d*(:|$)", instruction(container["image"], "USER")))),
            ("requests processor and memory", container.get("resources", {}).get("requests", {}).keys() >= {"cpu", "memory"}),
            ("names a release of its image", bool(re.search(r":\d[\w.-]*$", container["image"]))),
        ]
    return [rule for rule, holds in rules if not holds]


def check_templates() -> None:
    for (kind, name), resource in read(*sorted(KV.glob("*.yml")), *sorted(META.glob("*.yml"))).items():
        spec = resource.get("spec", {})
        if kind == "CronJob":
            spec = spec["jobTemplate"]["spec"]
            assert "activeDeadlineSeconds" in spec, f"{kind} {name} has no deadline"
        if "template" in spec:
            broken = faults(spec["template"]["spec"])
            assert not broken, f"the pod of {kind} {name} breaks these rules: {broken}"
            print(f"manifest: the pod of {kind} {name} is restricted: ok")


@dataclass
class Pod:
    address: str
    process: subprocess.Popen[bytes]
    has_started: bool = False
    is_ready: bool = False

    def passes(self, probe: Resource) -> bool:
        url = f"http://{self.address}:{probe['httpGet']['port']}{probe['httpGet']['path']}"
        try:
            DIRECT.open(url, timeout=probe.get("timeoutSeconds", 1)).close()
        except OSError:
            return False
        return True

    def call(self, method: str, **texts: str) -> Resource:
        """Calls etcd's API in JSON."""
        body = json.dumps({name: base64.b64encode(text.encode()).decode() for name, text in texts.items()})
        with DIRECT.open(f"http://{self.address}:2379/v3/{method}", body.encode(), timeout=30) as answer:
            return dict(json.load(answer))

    def members_in_reach(self) -> int:
        """How many members answer this one, including itself."""
        with DIRECT.open(f"http://{self.address}:2380/node/v1/cluster", timeout=30) as answer:
            return len(json.load(answer))


class Cluster:
    """The controller of the StatefulSet, the kubelets and the name server."""

    last_address = 1

    def __init__(self, manifest: Manifest, root: Path, hosts: Path) -> None:
        self.manifest, self.root, self.hosts = manifest, root, hosts
        [self.name] = [name for kind, name in manifest if kind == "StatefulSet"]
        self.spec: Resource = manifest["StatefulSet", self.name]["spec"]
        self.pods: dict[int, Pod] = {}

    def start(self, name: str, spec: Resource, index: int = 0) -> Pod:
        """Starts the one container of a pod, at an address that no pod has had."""
        container = spec["containers"][0]
        # The secret is one directory for all, and a claim of the StatefulSet one for each pod.
        shared = {volume["name"] for volume in spec.get("volumes", [])}
        places = {
            mount["mountPath"]: self.root / (mount["name"] if mount["name"] in shared else f"{mount['name']}-{name}")
            for mount in container["volumeMounts"]
        }
        for place in places.values():
            place.mkdir(exist_ok=True)
        image = container["image"]
        variables = dict(pair.split("=", 1) for pair in instruction(image, "ENV").split())
        for source in container.get("envFrom", []):
            variables |= self.manifest.get(("ConfigMap", source["configMapRef"]["name"]), {}).get("data", {})
        fields = {"metadata.labels['apps.kubernetes.io/pod-index']": str(index), "metadata.name": name, "metadata.namespace": "play"}
        for variable in container.get("env", []):
            variables[variable["name"]] = variable.get("value") or fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]

        def filled(text: str) -> str:
            text = re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], text)
            return re.sub(rf"(?<![\w.])({'|'.join(places)})\b", lambda found: str(places[found[1]]), text)

        Cluster.last_address += 1
        address, link = f"{NETWORK}.{self.last_address}", f"pod{self.last_address}"
        inside = f"ip link set lo up && ip address add {address}/24 dev eth0 && ip link set eth0 up"
        script = f'ip link add eth0 type veth peer name {link} netns {os.getpid()} && {inside} && echo && read _ && exec "$@" >&2'
        program = container.get("command") or json.loads(instruction(image, "ENTRYPOINT"))
        command = [filled(word) for word in program + container.get("args", [])]
        environment = {key: filled(value) for key, value in variables.items()}
        with (self.root / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(
                ["unshare", "--net", "sh", "-c", script, "-", *command],
                env=environment | {"PATH": f"{Path(sys.argv[1]).resolve()}:{os.environ['PATH']}"},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
            )
        assert process.stdin and process.stdout and process.stdout.readline(), "the pod has no network"
        run(f"ip link set {link} master pods up")
        process.stdin.write(b"\n")
        process.stdin.close()
        return Pod(address, process)

    def step(self) -> None:
        template, first = self.spec["template"], self.spec.get("ordinals", {}).get("start", 0)
        for index in range(first, first + self.spec["replicas"]):
            if index not in self.pods:
                self.pods[index] = self.start(f"{self.name}-{index}", template["spec"], index)
            if self.spec.get("podManagementPolicy") != "Parallel" and not self.pods[index].is_ready:
                break
        container, names = template["spec"]["containers"][0], ["127.0.0.1 localhost"]
        headless, clients = self.spec["serviceName"], f"{self.name}-clients"
        for index, pod in self.pods.items():
            pod.has_started = pod.has_started or pod.passes(container["startupProbe"])
            assert pod.process.poll() is None, f"pod {index} has ended"
            assert not pod.has_started or any(pod.passes(container["livenessProbe"]) for _ in range(3)), f"pod {index} is killed"
            pod.is_ready = pod.has_started and pod.passes(container["readinessProbe"])
            for key, name in [(headless, f"{self.name}-{index}.{headless}"), (clients, clients)]:
                service = self.manifest["Service", key]["spec"]
                is_selected = service["selector"].items() <= template["metadata"]["labels"].items()
                if is_selected and (pod.is_ready or service.get("publishNotReadyAddresses")):
                    names.append(f"{pod.address} {name}")
        self.hosts.write_text("\n".join(names) + "\n")

    def gets_ready(self, seconds: float) -> bool:
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            self.step()
            if sum(pod.is_ready for pod in self.pods.values()) == self.spec["replicas"]:
                return True
            time.sleep(0.2)
        return False

    def delete(self, *indexes: int) -> None:
        for index in indexes:
            self.pods[index].process.terminate()
        for index in indexes:
            self.pods.pop(index).process.wait(self.spec["template"]["spec"]["terminationGracePeriodSeconds"])

    def lose_volumes(self, *indexes: int) -> None:
        """These pods start again on empty volumes, and must not serve. A member that is alone would form its cluster after 2 s."""
        self.delete(*indexes)
        for index in indexes:
            shutil.rmtree(self.root / f"data-{self.name}-{index}")
        end = time.monotonic() + 3
        while time.monotonic() < end or not all(self.pods[index].has_started for index in indexes):
            assert time.monotonic() < end + 90, f"the pods {indexes} do not answer their probes"
            self.step()
            assert not any(self.pods[index].is_ready for index in indexes), "a pod without its volume is ready"
            time.sleep(0.2)

    def job(self, *command: str) -> str:
        """Runs the pod of the CronJob, with its own command or with this one."""
        spec = copy.deepcopy(self.manifest["CronJob", f"{self.name}-backup"]["spec"]["jobTemplate"]["spec"]["template"]["spec"])
        if command:
            spec["containers"][0]["command"] = list(command)
        (self.root / "job.log").write_text("")
        code = self.start("job", spec).process.wait(60)
        printed = (self.root / "job.log").read_text()
        assert code == 0, printed
        return printed


def make_certificate(place: Path) -> None:
    """With the names that docs/deploying.md asks for."""
    place.mkdir()
    new = f"cd {place} && openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 30"
    run(f"{new} -subj /CN=ca -keyout ca.key -out ca.crt")
    names = ",".join(f"DNS:{name}" for name in [*(f"raft-kv-{index}.raft-kv" for index in (1, 2, 3)), "raft-kv-clients"])
    leaf = f"-addext basicConstraints=CA:FALSE -addext subjectAltName={names}"
    run(f"{new} -subj /CN=node -CA ca.crt -CAkey ca.key {leaf} -keyout tls.key -out tls.crt")


def serves(cluster: Cluster) -> None:
    make_certificate(cluster.root / "tls")
    assert cluster.gets_ready(90), "no cluster forms"
    cluster.job("raft-kv", "put", "city", "Oslo")
    for indexes in [(3,), (1, 2, 3)]:
        cluster.delete(*indexes)
        assert cluster.gets_ready(90), f"the pods {indexes} do not come back"
    assert cluster.job("raft-kv", "get", "city") == "Oslo\n"
    cluster.job()
    assert "The backup is intact" in cluster.job("sh", "-c", "raft-kv restore /backups/*.backup")
    has_tls = ("ConfigMap", "raft-kv-access") in cluster.manifest
    assert has_tls == ("only holders of a certificate" in (cluster.root / "raft-kv-1.log").read_text())


def serves_as_etcd(cluster: Cluster) -> None:
    assert cluster.gets_ready(90), "no cluster forms"
    cluster.pods[0].call("kv/put", key="city", value="Oslo")
    cluster.delete(0, 1, 2)
    assert cluster.gets_ready(90), "the pods do not come back"
    [first] = [member["ID"] for member in cluster.pods[1].call("cluster/member/list")["members"] if member["name"] == "raft-meta-0"]
    cluster.lose_volumes(0)
    # A member that does not answer is only removed, and the others may still be dialling the old pod.
    end = time.monotonic() + 90
    while cluster.pods[1].members_in_reach() < 3:
        assert time.monotonic() < end, "the other members do not reach the new pod"
        time.sleep(0.2)
    cluster.job("raft-meta", "member", "replace", first, "--endpoints=raft-meta-1.raft-meta:2380", "--timeout-ms=50000")
    assert cluster.gets_ready(90), "the pod that was replaced does not come back"
    assert cluster.pods[0].call("kv/range", key="city")["count"] == "1"
    cluster.job()
    assert "The backup is intact" in cluster.job("sh", "-c", "raft-meta restore /backups/*.backup")
    cluster.lose_volumes(1, 2)


def serves_alone(cluster: Cluster) -> None:
    """The image of raft-meta, with the one flag that docs/deploying.md asks for."""
    image = cluster.spec["template"]["spec"]["containers"][0]["image"]
    volumes = [{"name": "data", "mountPath": path} for path in instruction(image, "VOLUME").split()]
    container = {"image": image, "args": ["--listen-client-urls=http://0.0.0.0:2379"], "volumeMounts": volumes}
    pod = cluster.pods[0] = cluster.start("alone", {"containers": [container]})
    end = time.monotonic() + 90
    while not pod.passes({"httpGet": {"path": "/readyz", "port": 2379}}):
        assert pod.process.poll() is None and time.monotonic() < end, "it does not get ready"
        time.sleep(0.2)
    pod.call("kv/put", key="city", value="Oslo")
    assert any((cluster.root / "data-alone").iterdir()), "its data is not on the volume"


def stays_down(cluster: Cluster) -> None:
    assert not cluster.gets_ready(5), "a cluster has formed, so the play does not follow the rules"


def play(what: str, manifest: Manifest, story: Callable[[Cluster], None], hosts: Path) -> None:
    with tempfile.TemporaryDirectory() as root:
        cluster = Cluster(manifest, Path(root), hosts)
        try:
            story(cluster)
        except Exception:
            for log in Path(root).glob("*.log"):
                print(log.name, *log.read_text().splitlines()[-8:], sep="\n  ")
            raise
        finally:
            for pod in cluster.pods.values():
                pod.process.kill()
                pod.process.wait()
    print(f"manifest: {what}: ok")


def play_all() -> None:
    links = subprocess.run(["ip", "-oneline", "link", "show", "up"], check=True, capture_output=True).stdout
    assert not links, "this must run in new namespaces, as its usage says"
    run(f"ip link set lo up && ip link add pods type bridge && ip address add {NETWORK}.1/24 dev pods && ip link set pods up")
    with tempfile.NamedTemporaryFile() as file:
        hosts = Path(file.name)
        run(f"mount --bind {hosts} /etc/hosts")
        play("forms, restarts and is backed up", read(KV / "kubernetes.yml"), serves, hosts)
        play("the same with TLS", read(KV / "kubernetes.yml", KV / "kubernetes-tls.yml"), serves, hosts)
        for kind, setting in [("Service", "publishNotReadyAddresses"), ("StatefulSet", "podManagementPolicy")]:
            manifest = read(KV / "kubernetes.yml")
            del manifest[kind, "raft-kv"]["spec"][setting]
            play(f"does not form without {setting}", manifest, stays_down, hosts)
        meta = read(META / "kubernetes.yml")
        play("raft-meta forms, restarts, is backed up, and forms no second cluster", meta, serves_as_etcd, hosts)
        play("the image of raft-meta serves alone", meta, serves_alone, hosts)


if sys.argv[1:]:
    play_all()
else:
    check_templates()
