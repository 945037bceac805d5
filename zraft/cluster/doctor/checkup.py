"""The check of `zraft doctor` that asks a running cluster, and lists its problems."""

import contextlib
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import Literal, NamedTuple

from msgspec.structs import asdict

from zraft.advice import Advisor, Text, suggest
from zraft.cluster.connect.view import ClusterView, survey
from zraft.cluster.health.failures import can_replace
from zraft.cluster.health.problems.codes import CODES, Problem
from zraft.cluster.health.problems.evaluate import evaluate
from zraft.cluster.health.problems.facts import Facts
from zraft.cluster.health.quorum import Electorate, Statuses
from zraft.errors import ZraftError
from zraft.topology.paths import read_cluster

Verdict = Literal["ok", "warn", "error"]


class ClusterProblem(Problem[str], frozen=True, kw_only=True):
    """A problem, and the cluster that has it."""

    cluster: str


class Check(NamedTuple):
    """The result of one check: its name, verdict, finding (`says`) and advice."""

    name: str
    verdict: Verdict
    says: str
    try_: Text = ""
    problem: ClusterProblem | None = None


def check_progress(link: Path, environ: Mapping[str, str]) -> list[Check]:
    """Ask the nodes of the cluster in the directory `link`, on all its hosts."""
    try:
        with _opened(link, environ) as view:
            facts = survey(view)
    except ZraftError as error:
        return [_warning(link.name, f"progress not checked: {error.what}")]
    return [*cluster_checks(facts)]


def cluster_checks(facts: Facts) -> Iterator[Check]:
    """Yield a check for each problem and for what could not be checked, and one for the quorum."""
    health, quorum, cluster = evaluate(facts), facts.quorum, facts.cluster
    name = f"cluster {cluster}"
    # An error sets the exit code, whatever has caused it.
    errors = [one for one in health.effects if CODES[one.code].doctor == "error"]
    for problem in (*health.problems, *errors):
        one = ClusterProblem(cluster=cluster, **asdict(problem.rendered(Advisor(cluster))))
        verdict = CODES[one.code].doctor
        yield Check(name, verdict, one.text, one.advice, one)
    yield from (_warning(cluster, str(one)) for one in health.unchecked)
    if not facts.answers:
        yield _warning(cluster, "progress not checked: no node answers")
    if quorum.verdict == "ok":
        count = len(quorum.group)
        says = f"{count} of {quorum.voters} voters make progress, {quorum.spare} more may fail"
        if all(one.severity != "critical" for one in health.problems):
            yield Check(name, "ok" if count == quorum.voters else "warn", says)


def _warning(cluster: str, says: str) -> Check:
    try_ = suggest("cluster status", cluster=cluster)
    return Check(f"cluster {cluster}", "warn", says, try_)


def refusal_advice(
    link: Path, environ: Mapping[str, str], node: str, whole: Collection[str]
) -> Text:
    """Return what to do about a node that will not start. This host's nodes in `whole` would."""
    statuses: Statuses = {}
    with contextlib.suppress(ZraftError):  # then no quorum is known
        statuses = _ask(link, environ)
    replace = suggest("node replace", node)
    if can_replace(node, statuses):
        return replace
    if Electorate.newest(statuses).is_quorum(whole):
        return suggest("cluster up") + ", then " + replace
    return "start the other nodes; if no majority is left: " + suggest("doctor", link, cluster="")


def _ask(link: Path, environ: Mapping[str, str]) -> Statuses:
    with _opened(link, environ) as view:
        return view.statuses()


def _opened(link: Path, environ: Mapping[str, str]) -> contextlib.closing[ClusterView]:
    return contextlib.closing(ClusterView(link, read_cluster(link, look_up=True), environ))
