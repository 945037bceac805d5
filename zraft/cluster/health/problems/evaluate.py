"""The one function that turns facts into problems.

Each check reports all that it finds. A finding that another one explains is then set aside as an
*effect*, so that one cause gives one problem.
"""

from typing import NamedTuple, get_args

from msgspec import Struct

from zraft.advice import Text
from zraft.cluster.health.problems import consensus, hosts, state
from zraft.cluster.health.problems.codes import CODES, Problem, Severity, State
from zraft.cluster.health.problems.facts import Facts, Finding
from zraft.cluster.health.voters import stop_warning
from zraft.text import join_and


class Unchecked(Struct, frozen=True):
    """A check that could not run on nodes that answer."""

    check: str
    nodes: list[str]
    why: str

    def __str__(self) -> str:
        """Return it as a sentence."""
        return f"{self.check} of {join_and(self.nodes)} not checked: {self.why}"


class Health(NamedTuple):
    """The state of a cluster, and its problems."""

    state: State
    problems: list[Problem[Text]]  # the most severe first
    effects: list[Problem[Text]]
    unchecked: list[Unchecked]


def evaluate(facts: Facts) -> Health:
    """Return the health of a cluster."""
    checks = (*consensus.CHECKS, *hosts.CHECKS, *state.CHECKS)
    found = [one for check in checks for one in check(facts)]
    found.sort(key=lambda one: get_args(Severity).index(CODES[one.code].severity))
    effects = [one for one in found if any(_explains(cause, one) for cause in found)]
    return Health(
        min((CODES[one.code].state for one in found), key=get_args(State).index, default="ok"),
        [_problem(one, facts) for one in found if one not in effects],
        [_problem(one, facts) for one in effects],
        _unchecked(facts),
    )


def _explains(cause: Finding, effect: Finding) -> bool:
    if effect.code not in (cause.explains or CODES[cause.code].explains).split():
        return False
    return not cause.nodes or not {*cause.nodes}.isdisjoint(effect.nodes)


def _problem(finding: Finding, facts: Facts) -> Problem[Text]:
    """Return a finding with its advice."""
    kind, nodes = CODES[finding.code], sorted(finding.nodes)
    host = facts.hosts.get(min(nodes, default=""), "")
    advice = finding.advice or kind.advice_for(nodes, host)
    warning = _stop_warning(finding, facts)
    return Problem(
        code=finding.code,
        severity=kind.severity,
        subject=finding.subject or ",".join(nodes) or "cluster",
        nodes=nodes,
        text=finding.text,
        advice=f"{warning}; " + advice if warning else advice,
    )


def _stop_warning(finding: Finding, facts: Facts) -> str:
    if finding.stops is not None:
        return stop_warning(finding.stops, facts.statuses)
    if not CODES[finding.code].stops:
        return ""
    if finding.nodes:
        return stop_warning(finding.nodes, facts.statuses)
    # Advice for the whole cluster stops one node at a time.
    needed = [] if facts.quorum.spare else facts.quorum.group
    warnings = (stop_warning([name], facts.statuses, in_turn=True) for name in needed)
    return next(filter(None, warnings), "")


def _unchecked(facts: Facts) -> list[Unchecked]:
    rows = [facts.rows[name] for name, status in facts.statuses.items() if status]
    what = "disk space and " + ("gateways" if any(row.etcd for row in rows) else "processes")
    names = [row.name for row in rows if row.state == "unknown"]
    return [Unchecked(what, names, "no report from a supervisor")] if names else []
