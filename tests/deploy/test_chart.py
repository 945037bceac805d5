"""The Helm chart: in step with the plain manifests, and accepted by Helm and a real API server."""

import json
import re
import shlex
import shutil
import tarfile

import pytest
import yaml

from tests.conformance.etcdctl import environment
from tests.conformance.kubernetes import open_kubernetes
from tests.conformance.processes import attempt, background, output_of
from tests.deploy.platforms import CHART, render_chart, row, yaml_in
from tests.deploy.playing import DEPLOY, PAGES, pod_of, recipe
from tests.support.etcd_server import etcd
from zraft import __version__
from zraft.cluster.provision.hosts_file import new_entries, write_keys

pytestmark = [pytest.mark.slow, pytest.mark.needs("helm")]
PLAIN = DEPLOY / "kubernetes"
JOBS = "/apis/batch/v1/namespaces/default/jobs"
GRACE_S = 30  # between SIGTERM and SIGKILL, by default
NOON = "2020-01-01T12:00:00Z"


def by_kind(objects):
    return {one["kind"]: one for one in objects}


def without_instance(objects):
    """Remove the label that keeps two releases in one namespace apart."""
    return json.loads(json.dumps(objects).replace(', "app.kubernetes.io/instance": "zraft"', ""))


def test_the_chart_passes_lint_and_has_this_version():
    output_of(["helm", "lint", "--strict", CHART])
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == __version__


def test_the_chart_is_the_plain_manifests_with_their_overlay():
    files = yaml.safe_load((PLAIN / "kustomization.yaml").read_text())["resources"]
    plain = by_kind(yaml.safe_load((PLAIN / name).read_text()) for name in files)
    pod = plain["StatefulSet"]["spec"]["template"]["spec"]
    overlay = pod_of(DEPLOY / "kubernetes-hosts/hosts-secret.yaml")
    only_hosts = [{"key": "hosts.toml", "path": "hosts.toml"}]
    overlay["volumes"][0]["secret"] |= {"secretName": "zraft-keys", "items": only_hosts}
    pod["volumes"] += overlay["volumes"]
    (container,), (added,) = pod["containers"], overlay["containers"]
    container["image"] += f":{__version__}"
    container["volumeMounts"] += added["volumeMounts"]
    container["env"][2:2] = [
        *added["env"],
        {"name": "ZRAFT_MACHINE_OBJECTS", "value": ""},
        {"name": "ZRAFT_BUILD_TAG", "value": container["image"]},
    ]

    chart = by_kind(without_instance(render_chart()))
    assert {kind: chart[kind] for kind in plain} == plain
    job = json.loads((PLAIN / "job-pod.json").read_text())["spec"]
    assert job["securityContext"] == pod["securityContext"]
    assert job["containers"][0]["securityContext"] == container["securityContext"]


def test_jobs_of_this_namespace_reach_all_ports_and_do_not_count_as_hosts():
    chart = by_kind(render_chart(name="shop"))
    _hosts, admitted = chart["NetworkPolicy"]["spec"]["ingress"][0]["from"]
    for job in chart["Job"], chart["CronJob"]["spec"]["jobTemplate"]:
        labels = job["spec"]["template"]["metadata"]["labels"]
        assert admitted == {"podSelector": {"matchLabels": labels}}
        assert not chart["Service"]["spec"]["selector"].items() <= labels.items()


def test_values_reach_the_hosts_and_the_jobs_as_they_were_written(tmp_path):
    values = tmp_path / "values.yaml"
    values.write_text("{hold: false, env: {A: 1000000000, B: false, ZRAFT_BUILD_TAG: 'é: \"1\"'}}")
    pods = [one["spec"].get("template") for one in render_chart("-f", values)]
    containers = [pod["spec"]["containers"][0] for pod in pods if pod]
    assert {one["args"][-1] for one in containers[1:]} == {"--check", "--finish"}
    for container in containers:
        env = {one["name"]: one.get("value") for one in container["env"]}
        assert (env["A"], env["B"], env["ZRAFT_BUILD_TAG"]) == ("1000000000", "false", 'é: "1"')


def test_the_first_hook_ends_before_the_timeout_of_the_guide():
    def deadline_s(*flags):
        (job,) = (one for one in render_chart(*flags) if one["metadata"]["name"] == "zraft-prepare")
        return job["spec"]["activeDeadlineSeconds"]

    (minutes,) = {*re.findall(r"--wait --timeout (\d+)m", PAGES["helm"])}
    assert deadline_s() + GRACE_S < int(minutes) * 60
    assert deadline_s("--set-json", "prepareDeadlineSeconds=2000000") == 2_000_000


def test_values_that_an_older_chart_lacked_have_their_defaults():
    assert render_chart("--set", "httpAddress=null,prepareDeadlineSeconds=null") == render_chart()


@pytest.mark.parametrize(
    "wrong",
    ["imgae=x", "objects={bank}", "backup.keepDays=0", "hold=no", "httpAddress=0.0.0.0:80"],
)
def test_the_schema_refuses_a_wrong_value(wrong):
    done = attempt(["helm", "template", CHART, "--set", wrong])
    assert done.returncode
    assert "schema" in done.stderr


def test_a_packed_chart_has_no_keys(tmp_path):
    chart = shutil.copytree(CHART, tmp_path / "zraft")
    write_keys(new_entries(["a.test"]), "default", chart / "any-name")
    output_of(["helm", "package", chart], cwd=tmp_path)
    with tarfile.open(tmp_path / f"zraft-{__version__}.tgz") as archive:
        assert [
            one.name for one in archive if b"secret = " in archive.extractfile(one).read()
        ] == []


def end_job(kubernetes, job, *, fails):
    """Report the end of a job. There is no kubelet, so its pod never runs."""
    kinds = ("FailureTarget", "Failed") if fails else ("SuccessCriteriaMet", "Complete")
    job["status"] = {
        "startTime": NOON,
        "completionTime": None if fails else NOON,
        "conditions": [{"type": kind, "status": "True"} for kind in kinds],
    }
    kubernetes.call("PUT", f"{JOBS}/{job['metadata']['name']}/status", job)


@pytest.mark.thorough
@pytest.mark.needs("kubernetes", "etcd", "openssl")
def test_a_real_api_server_takes_the_chart_and_helm_runs_its_hooks(tmp_path):
    environ = environment() | {"KUBECONFIG": str(tmp_path / "kubeconfig"), "HOME": str(tmp_path)}
    environ = {name: value for name, value in environ.items() if not name.startswith("HELM_")}
    (tmp_path / "values.yaml").write_text(yaml.dump(yaml_in("Install the chart")))
    (tmp_path / "configs").symlink_to(DEPLOY.parent)

    def helm(line, *, fails=False, hooks_pass=False):
        """Return each hook's flag and tag, with the tag that the hosts had meanwhile."""
        hooks = []

        def has_ended():
            for job in kubernetes.call("GET", JOBS)["items"]:
                if not job["status"]:
                    (container,) = job["spec"]["template"]["spec"]["containers"]
                    hooks.append((container["args"][-1], container["image"][-3:], hosts_tag()))
                    end_job(kubernetes, job, fails=fails and not hooks_pass)
            return not running.is_running

        words = shlex.split(line.replace(" --wait", ""))  # no pod becomes ready
        with background(words, tmp_path / "helm.log", cwd=tmp_path, env=environ) as running:
            running.wait_for("it ends", has_ended)
            assert running.process.returncode == int(fails), running.output()
            assert "PodSecurity" not in running.output()
        return hooks

    def kill_in_first_hook(line):
        """Return the revision that is left."""
        kubernetes.kubectl("delete", "jobs", "--all")
        words = shlex.split(line)
        with background(words, tmp_path / "killed.log", cwd=tmp_path, env=environ) as running:
            running.wait_for("its hook exists", lambda: kubernetes.call("GET", JOBS)["items"])
            running.process.kill()
        end_job(kubernetes, *kubernetes.call("GET", JOBS)["items"], fails=False)
        return json.loads(output_of(["helm", "history", "zraft", "-o", "json"], env=environ))[-1]

    def hosts_tag():
        hosts = kubernetes.call("GET", "/apis/apps/v1/namespaces/default/statefulsets/zraft")
        return hosts["spec"]["template"]["spec"]["containers"][0]["image"][-3:]

    with etcd() as store, open_kubernetes(store.url, tmp_path) as kubernetes:
        strict = [f"pod-security.kubernetes.io/{mode}=restricted" for mode in ("enforce", "warn")]
        kubernetes.kubectl("label", "namespace/default", *strict)
        write_keys(new_entries(["a.test"]), "default", tmp_path / "keys")
        _keys, *set_up, release = recipe("Install the chart")
        for line in set_up:
            output_of(shlex.split(line), cwd=tmp_path, env=environ)
        upgrade, (roll_back,) = f"{release} --set image=bank:2.0", recipe("Roll back", "helm")

        assert helm(release) == [("--finish", "1.0", "1.0")]
        assert helm(upgrade, fails=True) == [("--prepare", "2.0", "1.0")]
        assert helm(upgrade) == [("--prepare", "2.0", "1.0"), ("--finish", "2.0", "2.0")]
        assert helm(roll_back, fails=True) == [("--prepare", "1.0", "2.0")]
        assert helm(upgrade, fails=True) == []
        assert row("A rollback was refused").message in (tmp_path / "helm.log").read_text()
        helm("helm rollback zraft 3")  # the revision that runs
        assert helm(f"{upgrade} --set restore=true") == []
        assert helm(roll_back) == [("--prepare", "1.0", "2.0"), ("--finish", "1.0", "1.0")]

        kubernetes.kubectl("scale", "statefulset/zraft", "--replicas", "5")
        scaled = row("`kubectl scale`")
        assert helm(upgrade, fails=True, hooks_pass=True) == [("--prepare", "2.0", "1.0")]
        assert scaled.message in (tmp_path / "helm.log").read_text()
        assert helm(f"{upgrade} {scaled.code[-1]}")[-1] == ("--finish", "2.0", "2.0")

        left = kill_in_first_hook(release)
        assert left["status"] == "pending-upgrade"
        (tmp_path / "helm.log").unlink()
        assert helm(release, fails=True) == []
        assert row("Helm was killed").message in (tmp_path / "helm.log").read_text()
        hooks = helm(f"helm rollback zraft {left['revision']}")
        assert hooks == [("--prepare", "1.0", "2.0"), ("--finish", "1.0", "1.0")]
        helm(upgrade)

        check_run_job(kubernetes, tmp_path, environ)


def check_run_job(kubernetes, directory, environ):
    """The script for the plain manifests makes one container, with the command and the key."""
    words = [PLAIN / "run-job", "bank:2.0", "cluster", "deploy", "--prepare"]
    path = "/api/v1/namespaces/default/pods/zraft-job"
    with background(words, directory / "job.log", env=environ) as job:
        job.wait_for("its pod exists", lambda: kubernetes.request("GET", path)[0] == 200)
        (container,) = kubernetes.call("GET", path)["spec"]["containers"]
    assert (container["image"], container["args"]) == ("bank:2.0", ["zraft", *words[2:]])
    assert container["env"][0]["name"] == "ZRAFT_ACCESS_FILE"
