"""The checks of the store, the user's code, versions and settings."""

from collections.abc import Iterable, Iterator

from zraft.advice import suggest
from zraft.cluster.checks.settings import value_text
from zraft.cluster.health import objects, replicas
from zraft.cluster.health.conditions import settled_index
from zraft.cluster.health.failures import divergence_advice, has_diverged
from zraft.cluster.health.problems.facts import Facts, Finding
from zraft.inputs.units import format_ms
from zraft.protocol.node import DIVERGENCE_CAUSES
from zraft.protocol.supervisor import NodeRow
from zraft.text import join_and

MAX_BACKUP_AGE_MS = 26 * 3_600_000  # for daily backups
GRACE_MS = 5 * 60_000  # an idle cluster gets a record each minute, and hosts hear of one as often
FORGOTTEN_MS = 26 * 3_600_000  # it may have been ended on purpose; `backup-old` takes over


def _data(facts: Facts) -> Iterator[Finding]:
    store = replicas.store_usage(facts.answers)
    with_copy_bytes = store.counted_bytes + store.largest_database_bytes
    if store.nearly_full:
        text = f"the store is {100 * store.counted_bytes // store.max_bytes} % full"
        yield Finding("store-full" if store.full else "store-filling", [], text)
    elif with_copy_bytes > store.max_bytes * replicas.NEARLY_FULL:
        text = (
            "with a second copy of the largest SQLite database, the store would be"
            f" {100 * with_copy_bytes // store.max_bytes} % full"
        )
        yield Finding("database-large", [], text)
    ages_ms = [row.backup_age_ms for row in facts.rows.values() if row.backup_age_ms is not None]
    if ages_ms and min(ages_ms) > MAX_BACKUP_AGE_MS:
        yield Finding("backup-old", [], f"the last backup is {format_ms(min(ages_ms))} old")
    if age_ms := _old_copy_ms(facts.rows.values()):
        yield Finding("copy-old", [], f"the continuous copy is {format_ms(age_ms)} old")


def _divergence(facts: Facts) -> Iterator[Finding]:
    """Under writes, nodes seldom answer at the same index. But one that differs soon stops."""
    settled = [status for status in facts.answers if settled_index(status) == status.applied]
    state = replicas.compare_states(settled)
    if names := [name for name in facts.silent if has_diverged(facts.rows[name])]:
        yield Finding(
            "states-differ",
            names,
            f"{join_and(names)} stopped with a state that differs from that of the others",
            "cluster",
            advice=suggest("logs tail -e digest.*")
            + f" shows the entry; look for {DIVERGENCE_CAUSES};"
            " " + divergence_advice(names, facts.statuses, facts.rows),
            explains="node-down learner-down node-crashing",
            stops=[],
        )
    elif not state.equal:
        text = f"the nodes' states differ at index {state.index}"
        advice = "call any command of your classes: the nodes that differ then get a snapshot"
        has_classes = any(status.build for status in facts.answers)
        yield Finding("states-differ", [], text, advice=advice if has_classes else "", stops=[])


def _long_entries(facts: Facts) -> Iterator[Finding]:
    """Every node runs the same entries, so they are one cause."""
    if status := next(filter(objects.long_entry_text, facts.answers), None):
        code = "migration-running" if objects.is_migrating(status) else "command-running"
        yield Finding(code, [], f"{status.name} {objects.long_entry_text(status)}")


def _deploys(facts: Facts) -> Iterator[Finding]:
    answers = facts.answers
    builds = objects.nodes_by_build(answers)
    tags = {one.build: f" (tag {one.build_tag})" for one in answers if one.build_tag}
    groups = "; ".join(
        f"{build[:8]}{tags.get(build, '')} on {', '.join(names)}" for build, names in builds.items()
    )
    mixed = [f"the nodes run different builds of your code: {groups}"] if len(builds) > 1 else []
    yield from (Finding("builds-differ", [], text) for text in mixed)
    waiting = sorted({name for status in answers for name in status.waiting_classes})
    failures = objects.failed_migrations(answers)
    if (elapsed_ms := objects.held_ms(answers)) is not None:
        held = f"a deploy has held the classes' commands for {elapsed_ms // 1000}s"
        yield Finding("deploy-held", [], ", and ".join([held, *mixed]))
    elif waiting and not failures:  # after a failure, to start members would not help
        text = f"calls of {join_and(waiting)} wait for a migration that converts rows"
        needs = f"{join_and([*facts.silent]) if facts.silent else 'every member'} with the new code"
        yield Finding("migration-awaited", [], f"{text}; it needs {needs}")
    for state in objects.object_states(facts.statuses):
        if state.is_waiting:
            yield Finding("class-waiting", [], state.text)
    if (versions := replicas.class_versions(answers)) and versions.waits_for:
        yield Finding("class-waiting", [], f"the class has {versions.text}")
    yield from (Finding("migration-failed", [], one) for one in failures)
    for why in sorted({status.worker_problem for status in answers} - {""}):
        names = ", ".join(status.name for status in answers if status.worker_problem == why)
        text = f"no worker on {names}, so writes wait for long queries: {why}"
        yield Finding("worker-missing", [], text)


def _results(facts: Facts) -> Iterator[Finding]:
    if status := next((one for one in facts.answers if one.awaited_voters), None):
        text, advice = objects.awaited_text(status)
        yield Finding("voter-awaited", status.awaited_voters, text, advice=advice)
    for status in facts.answers:
        if status.odd_result:
            yield Finding("results-differ", [status.name], f"{status.name} {status.odd_result}")
        for text in status.code_warnings:
            yield Finding("results-unchecked", [status.name], f"{status.name} {text}")


def _versions(facts: Facts) -> Iterator[Finding]:
    answers = facts.answers
    if (level := replicas.levels(answers)).waits_for:
        older = join_and([f"{name} ({version})" for name, version in level.waits_for.items()])
        text = f"level {level.in_force}; upgrade {older} to reach level {level.newest}"
        yield Finding("versions-differ", [], f"the cluster stays at {text}")
    elif len({one.version for one in answers}) > 1:
        listed = join_and([f"{one.name} runs {one.version}" for one in answers])
        yield Finding("versions-differ", [], f"an upgrade is unfinished: {listed}")
    versions = {one.name: one.sqlite_version for one in answers if one.sqlite_version}
    if len({*versions.values()}) > 1:
        listed = ", ".join(f"{name} has {version}" for name, version in versions.items())
        text = f"the versions of SQLite differ, and so may results: {listed}"
        yield Finding("sqlite-differs", [], text)
    for one in replicas.compare_settings(answers).differ:
        groups = (f"{value_text(g.value)} on {' '.join(g.nodes)}" for g in one.values)
        yield Finding("settings-differ", [], f"{one.key} differs: {' · '.join(groups)}")


CHECKS = (_data, _divergence, _long_entries, _deploys, _results, _versions)


def _old_copy_ms(rows: Iterable[NodeRow]) -> int | None:
    """Return an overdue continuous copy's age. A host may have missed news, so the least counts."""
    copy = min((row.copy for row in rows if row.copy), key=lambda one: one.age_ms, default=None)
    if copy is not None and GRACE_MS + 2 * copy.every_ms < copy.age_ms <= FORGOTTEN_MS:
        return copy.age_ms
    return None
