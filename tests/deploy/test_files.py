"""The deployment files say what the code says: ports, paths, names; and their tools accept them."""

import math
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.deploy.playing import GUIDE
from zraft import __version__
from zraft.cluster.connect.supervisors.launch import HELLO_TIMEOUT_MS
from zraft.cluster.connect.view import TABLE_TIMEOUT_MS
from zraft.cluster.provision.service import unit_for
from zraft.config import load_config
from zraft.topology.addresses import FIRST_PORT, PORTS_PER_CLUSTER, WEB_PORT, NodeAddress

DEPLOY = Path(__file__).parents[2] / "configs" / "deploy"
KUBERNETES = DEPLOY / "kubernetes"
SCHEMA = Path(__file__).with_name("kubernetes-1.32.json")

NODE = NodeAddress("10.0.0.1", FIRST_PORT, 0)
HTTP = FIRST_PORT + WEB_PORT
LAST = FIRST_PORT + PORTS_PER_CLUSTER - 1


def read(name: str) -> Any:
    """Return a file of the Kubernetes directory."""
    return yaml.safe_load((KUBERNETES / name).read_text())


def check(*arguments: str | Path) -> None:
    """Have files checked by their schema."""
    command = [Path(sys.executable).with_name("check-jsonschema"), *arguments]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout


def containerfile() -> dict[str, str]:
    """Return the environment that the image sets."""
    text = (DEPLOY / "Containerfile").read_text().replace("\\\n", " ")
    return dict(
        pair.split("=") for line in re.findall(r"^ENV (.+)", text, re.M) for pair in line.split()
    )


@pytest.fixture(scope="module")
def pod() -> Any:
    """Return what a pod of the StatefulSet is made of."""
    return read("statefulset.yaml")["spec"]["template"]["spec"]


@pytest.mark.slow
def test_files_obey_their_schemas() -> None:
    """Unknown keys are errors: a misspelt one would do nothing."""
    files = set(KUBERNETES.glob("*.yaml")) - {KUBERNETES / "kustomization.yaml"}
    assert {file.name for file in files} == set(read("kustomization.yaml")["resources"])
    check("--schemafile", SCHEMA, *files)
    check("--builtin-schema", "vendor.compose-spec", *DEPLOY.rglob("compose.yaml"))


@pytest.mark.slow
def test_a_misspelt_key_is_an_error(tmp_path: Path) -> None:
    """Else the test above would test nothing."""
    text = (KUBERNETES / "disruption-budget.yaml").read_text()
    wrong = tmp_path / "wrong.yaml"
    wrong.write_text(text.replace("minAvailable", "minAvailible"))
    with pytest.raises(AssertionError, match="minAvailible"):
        check("--schemafile", SCHEMA, wrong)


def test_ports_are_those_of_the_first_node(pod: Any) -> None:
    """A pod is a host with one node."""
    (container,) = pod["containers"]
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    assert ports == {
        "supervisor": FIRST_PORT,
        "control": NODE.port("ctl"),
        "client": NODE.port("client"),
        "peer": NODE.port("peer"),
        "bulk": NODE.port("bulk"),
        "http": HTTP,
    }
    for port in read("service.yaml")["spec"]["ports"]:
        assert port["port"] == ports[port["name"]]


def test_the_network_is_open_where_it_must_be() -> None:
    """All ports among hosts, two for clients, one for HTTP monitors."""
    hosts, clients, everybody = read("network-policy.yaml")["spec"]["ingress"]
    assert hosts["ports"] == [{"port": FIRST_PORT, "endPort": LAST}]
    assert clients["ports"] == [{"port": NODE.port("ctl")}, {"port": NODE.port("client")}]
    assert everybody == {"ports": [{"port": HTTP}]}


def test_probes_ask_what_the_host_answers(pod: Any, tmp_path: Path) -> None:
    """Whether a pod must be restarted does not depend on a leader."""
    (container,) = pod["containers"]
    asked = {kind: container[f"{kind}Probe"]["httpGet"] for kind in ("liveness", "readiness")}
    assert {probe["port"] for probe in asked.values()} == {"http"}
    assert asked["liveness"]["path"] == "/live"
    assert asked["readiness"]["path"] == "/ready"


def test_pods_have_names_that_resolve_in_every_namespace(pod):
    """The policy admits clients of other namespaces, and they connect to the names in the log."""
    (container,) = pod["containers"]
    fields = {
        one["name"]: one["valueFrom"]["fieldRef"]["fieldPath"]
        for one in container["env"]
        if "valueFrom" in one
    }
    name = container["args"][container["args"].index("--host") + 1]
    service = read("service.yaml")["metadata"]["name"]
    expanded = re.sub(r"\$\((\w+)\)", lambda found: f"<{fields[found[1]]}>", name)
    assert expanded == f"<metadata.name>.{service}.<metadata.namespace>.svc"


def test_probes_wait_as_long_as_an_answer_may_take(pod):
    """The kubelet's default is one second, and the supervisor alone is given longer than that."""
    (container,) = pod["containers"]
    for kind in ("startup", "liveness", "readiness"):
        timeout_ms = 1000 * container[f"{kind}Probe"].get("timeoutSeconds", 1)
        assert timeout_ms > HELLO_TIMEOUT_MS + TABLE_TIMEOUT_MS


def test_evictions_leave_a_majority_of_any_number_of_replicas():
    percent = int(read("disruption-budget.yaml")["spec"]["minAvailable"].removesuffix("%"))
    for replicas in range(1, 10):
        assert math.ceil(replicas * percent / 100) == replicas // 2 + 1


def test_one_label_selects_the_pods() -> None:
    """Service, disruption budget and network policy mean the pods of the StatefulSet."""
    stateful_set = read("statefulset.yaml")["spec"]
    labels = stateful_set["template"]["metadata"]["labels"]
    assert stateful_set["selector"]["matchLabels"] == labels
    assert stateful_set["serviceName"] == read("service.yaml")["metadata"]["name"]
    assert read("service.yaml")["spec"]["selector"] == labels
    assert read("disruption-budget.yaml")["spec"]["selector"]["matchLabels"] == labels
    policy = read("network-policy.yaml")["spec"]
    assert policy["podSelector"]["matchLabels"] == labels
    admitted = labels, read("job-pod.json")["metadata"]["labels"]
    assert policy["ingress"][0]["from"] == [{"podSelector": {"matchLabels": a}} for a in admitted]


@pytest.mark.parametrize("name", ["Containerfile", "ansible/zraft.yaml"])
def test_an_installation_has_the_extras_of_all_commands(name: str) -> None:
    assert "[web,etcd,sqlite,s3]" in (DEPLOY / name).read_text()


def test_the_image_is_the_one_that_the_files_use(pod: Any) -> None:
    """One version, one user, one place for the data."""
    text = (DEPLOY / "Containerfile").read_text()
    compose = yaml.safe_load((DEPLOY / "compose.yaml").read_text())
    assert {service["image"] for service in compose["services"].values()} == {
        f"${{ZRAFT_IMAGE:-zraft:{__version__}}}"
    }
    assert f"\nFROM zraft:{__version__}\n" in (DEPLOY / "bank/Containerfile").read_text()
    assert {*re.findall(r"zraft[-:](\d+\.\d+\.\d+)", GUIDE)} == {__version__}
    assert read("kustomization.yaml")["images"][0]["newTag"] == __version__
    assert text.count(f"zraft-{__version__}-py3-none-any.whl") == 2

    user = pod["securityContext"]["runAsUser"]
    assert f"\nUSER {user}\n" in text
    assert pod["securityContext"]["fsGroup"] == user
    mounts = {mount["name"]: mount["mountPath"] for mount in pod["containers"][0]["volumeMounts"]}
    home = containerfile()["ZRAFT_HOME"]
    assert mounts["data"] == home
    for name, service in compose["services"].items():
        assert service["volumes"] == [f"{name}:{home}"]
        assert service["command"][-1] == name


def test_clusters_in_containers_refuse_faults() -> None:
    """`cluster up` takes settings from its environment, which is that of the image."""
    config, _ = load_config(None, containerfile(), {})
    assert config.testing.faults == "refused"


def test_both_units_say_the_same() -> None:
    """`zraft host install` writes the other one, for one's own account."""

    def service(text: str) -> dict[str, str]:
        lines = text.partition("[Service]\n")[2].partition("\n[")[0].splitlines()
        return dict(line.split("=", 1) for line in lines if line and line[0] != "#")

    text = (DEPLOY / "zraft.service").read_text().replace("/opt/zraft/bin/", "/bin/")
    ours = service(text)
    other = service(unit_for("default", Path("/bin/zraft"), {"HOME": "/"}).text)
    other.pop("Environment", None)  # where clusters are, which is not the same place
    assert {key: ours[key] for key in other} == {
        key: value.removesuffix(" -C default") for key, value in other.items()
    }


@pytest.mark.needs("systemd")
def test_systemd_understands_the_unit(tmp_path: Path) -> None:
    """It exits with 0 also for a misspelt key, but not without a word."""
    unit = tmp_path / "zraft.service"
    unit.write_text((DEPLOY / unit.name).read_text().replace("/opt/zraft/bin/zraft", "/bin/true"))
    done = subprocess.run(
        ["systemd-analyze", "verify", unit], capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")
