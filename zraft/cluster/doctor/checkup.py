"""The check of `zraft doctor` that asks a running cluster, and lists its problems."""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import Literal

import msgspec

from zraft.advice import Advisor, Text, suggest
from zraft.cluster.connect.view import ClusterView, survey
from zraft.cluster.health.failures import (
    can_replace,
)
from zraft.cluster.health.problems.codes import CODES, Problem
from zraft.cluster.health.problems.evaluate import evaluate
from zraft.cluster.health.problems.facts import Facts
from zraft.cluster.health.quorum import Electorate, Statuses
from zraft.errors import ZraftError
from zraft.topology.paths import read_cluster

Verdict = Literal["ok", "warn", "error"]


class Check(msgspec.Struct, frozen=True, kw_only=True):
    """The result of one check: its name, verdict, finding (`says`) and advice."""

    name: str
    verdict: Verdict
    says: str
    try_: Text = msgspec.field(default="", name="try")
    problem: Problem[str] | None = None


def check_progress(link: Path, environ: Mapping[str, str]) -> list[Check]:
    """Ask the nodes of the cluster in the directory `link`, on all its hosts."""
    try:
        file = read_cluster(link, look_up=True)
        with contextlib.closing(ClusterView(link, file, environ)) as view:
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
        one = problem.rendered(Advisor(cluster))
        verdict = CODES[one.code].doctor
        yield Check(name=name, verdict=verdict, says=one.text, try_=one.advice, problem=one)
    yield from (_warning(cluster, str(one)) for one in health.unchecked)
    if not facts.answers:
        yield _warning(cluster, "progress not checked: no node answers")
    if quorum.verdict == "ok":
        count = len(quorum.group)
        says = f"{count} of {quorum.voters} voters make progress, {quorum.spare} more may fail"
        if all(one.severity != "critical" for one in health.problems):
            yield Check(name=name, verdict="ok" if count == quorum.voters else "warn", says=says)


def _warning(cluster: str, says: str) -> Check:
    try_ = suggest("cluster status", cluster=cluster)
    return Check(name=f"cluster {cluster}", verdict="warn", says=says, try_=try_)


def refusal_advice(
    link: Path, environ: Mapping[str, str], node: str, whole: Collection[str]
) -> Text:
    """Return what to do about a node that will not start. This host's nodes in `whole` would."""
    statuses: Statuses = {}
    with contextlib.suppress(ZraftError):  # then no quorum is known
        statuses = _ask(link, environ)
    replace = suggest("node replace", node, cluster=link.name)
    if can_replace(node, statuses):
        return replace
    if Electorate.newest(statuses).is_quorum(whole):
        return suggest("cluster up", cluster=link.name) + ", then " + replace
    return "start the other nodes; if no majority is left: " + suggest("doctor", link, cluster="")


def _ask(link: Path, environ: Mapping[str, str]) -> Statuses:
    file = read_cluster(link, look_up=True)
    with contextlib.closing(ClusterView(link, file, environ)) as view:
        return view.statuses()
