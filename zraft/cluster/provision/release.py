"""The jobs of a release under Compose or Kubernetes: `cluster deploy --check`, and the others.

The same jobs run at a cluster's first start, when no host may answer yet.
"""

from collections.abc import Mapping
from functools import partial

from zraft import clock
from zraft.cluster.code.holding import DeployEvent, Progress
from zraft.cluster.code.image_deploy import CheckResult, ImageDeploy, PrepareResult, StepResult
from zraft.cluster.code.preflight import REPLICAS_VARIABLE
from zraft.cluster.connect.named_file import may_be_first_start
from zraft.cluster.control import Cluster
from zraft.cluster.lifecycle.environments import check_versions
from zraft.errors import Unavailable
from zraft.transport.deadlines import Deadline

REOPEN_MS = 1_000
SILENCE_MS = 10_000  # after which a cluster with new keys counts as not created yet
UNCHECKED = "no host answers or accepts this key, so nothing was checked or held"


def run_step(
    step: str, name: str, environ: Mapping[str, str], timeout_ms: int, progress: Progress
) -> StepResult:
    """Run "check", "prepare" or "finish" on the cluster `name`. Raises as `ImageDeploy`."""
    deadline = Deadline(timeout_ms)
    patience = deadline if step == "finish" else Deadline(min(SILENCE_MS, deadline.left_ms))
    try:
        cluster = _open_when_up(name, environ, patience)
    except Unavailable:
        if step == "finish" or not may_be_first_start(environ):
            raise
        progress(DeployEvent(kind="warning", message=UNCHECKED))
        if REPLICAS_VARIABLE in environ:  # the chart has been installed before
            advice = "if the first install has failed, repeat it after: helm uninstall RELEASE"
            progress(DeployEvent(kind="warning", message=advice))
        kind = CheckResult if step == "check" else PrepareResult
        result = kind(warnings=[UNCHECKED], elapsed_ms=deadline.elapsed_ms)
        result.is_first_start = True
        return result
    deploy = partial(cluster.deploy, progress=progress)
    if step == "finish":
        image = ImageDeploy(cluster, environ, deadline.step_ms, progress)
        return image.finish(lambda: deploy(timeout_ms=deadline.step_ms).restarted)
    check_versions(cluster)  # or commands are held for containers that cannot start
    image = ImageDeploy(cluster, environ, timeout_ms, progress)
    if step == "check":
        return image.check()
    return image.prepare(lambda: deploy(hold_only=True, timeout_ms=timeout_ms).repaired)


def _open_when_up(name: str, environ: Mapping[str, str], deadline: Deadline) -> Cluster:
    """Wait for a host, if the access file is older than its cluster and so cannot open it alone."""
    while True:
        try:
            return Cluster.open(name, environ)
        except Unavailable:
            if deadline.over:
                raise
            clock.pause(REOPEN_MS)
