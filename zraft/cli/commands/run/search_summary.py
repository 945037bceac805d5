"""The verdict of `zraft run --exhaustive`. It claims only what its runs have shown."""

from collections import Counter
from collections.abc import Iterator, Sequence

from zraft.advice import quoted
from zraft.cli.commands.run.summary import FENCING, name_of, replay_words, run_document, shortened
from zraft.cli.output import Output, plural
from zraft.faults.calls.kinds import key_text
from zraft.protocol.results import to_json
from zraft.testing.live.run.places import describe
from zraft.testing.live.run.results import Failure, Search, Trial, Verdict

WORDS: dict[Verdict, str] = {
    "survived": "survived",
    "failed": "failed",
    "unconfirmed": "failed without confirmation",
    "unreached": "could not be reached again",
    "untried": "not tried",
}


def write_verdict(
    out: Output, search: Search, program: Sequence[str], flags: Sequence[str]
) -> None:
    """Write the summary of a search. A replay needs `flags` again."""
    report = _Report(out, search, program, flags)
    if out.mode == "json":
        out.stderr.write(to_json(report.document()) + "\n")
    else:
        for line in report.lines():
            out.message(line)


class _Report:
    def __init__(
        self, out: Output, search: Search, program: Sequence[str], flags: Sequence[str]
    ) -> None:
        self._out = out
        self._search = search
        self._program = program
        self._flags = flags
        self._values = search.first.calls.values
        self._counts = Counter(trial.verdict for trial in search.trials)

    def document(self) -> dict[str, object]:
        search = self._search
        code = search.status().code
        counts = {verdict: self._counts[verdict] for verdict in WORDS}
        exhaustive = {
            "ended": search.ended,
            "all_survived": self._have_all_survived(),
            "counts": counts,
            "without_faults": search.without_faults and self._about(search.without_faults),
            "places": [*map(self._about_trial, search.trials)],
        }
        struck = Counter(
            trial.place.strike.kind
            for trial in search.trials
            if trial.verdict not in {"unreached", "untried"}
        )
        return run_document(search.first, search.runs) | {
            "ok": code == 0,
            "exit": code,
            "faults": {kind: struck[kind] for kind in search.first.faults},
            "findings": [failure.finding for (_, failure), *_ in self._groups()],
            "exhaustive": exhaustive,
        }

    def _about_trial(self, trial: Trial) -> dict[str, object]:
        place = trial.place
        return {
            "fault": place.strike.kind,
            "call": place.call,
            "key": key_text(place.keys[0]) if place.keys and self._values else "",
            "nth": place.strike.nth,
            "text": describe(place, values=self._values),
            "result": trial.verdict,
            "failure": trial.failure and self._about(trial.failure),
        }

    def _about(self, failure: Failure) -> dict[str, object]:
        return {
            "exit": failure.ended.code,
            "finding": failure.finding,
            "output": failure.output,
            "directory": str(failure.directory),
            "again": self._again(failure),
        }

    def lines(self) -> Iterator[str]:
        search = self._search
        if unreached := [trial for trial in search.trials if trial.verdict == "unreached"]:
            yield f"{plural(len(unreached), 'place')} could not be reached again:"
            yield from (f"  {self._name(trial)}" for trial in unreached)
            yield "Keys with random letters, or calls that depend on timing, cause that."
        has_advised = False
        for (trial, failure), *others in self._groups():
            is_confirmed = trial.verdict == "failed"
            claim = "One fault is enough:" if is_confirmed else "That is not confirmed; it met:"
            yield f"{self._exited(failure)}. {claim}"
            finding = failure.finding or self._name(trial)
            yield f"  {finding} (and {len(others)} like it)" if others else f"  {finding}"
            if trial.place.holder and failure.finding:  # which names the lock, but not the call
                yield f"  the place: {self._name(trial)}"
            yield from self._details(failure)
            for other, its in others:
                yield f"  also {self._name(other)}: --replay {quoted(shortened(its.directory))}"
            if trial.place.holder and not has_advised:
                has_advised = True
                yield FENCING
        if alone := search.without_faults:
            yield f"{self._exited(alone)} without any fault, so the search has stopped."
            if search.runs > 1:
                yield "It passed at first. It may be flaky, or a run may have left files behind."
            yield from self._details(alone)
        yield from self._totals()

    def _groups(self) -> list[list[tuple[Trial, Failure]]]:
        groups: dict[object, list[tuple[Trial, Failure]]] = {}
        for trial, failure in self._search.failed():
            like = trial.verdict, failure.ended.code, trial.place.strike.kind, failure.topic
            groups.setdefault(like, []).append((trial, failure))
        return [*groups.values()]

    def _details(self, failure: Failure) -> Iterator[str]:
        yield from (f"  | {line}" for line in failure.output)
        yield f"again: {self._again(failure)}"

    def _totals(self) -> Iterator[str]:
        search = self._search
        faults = plural(len(search.trials), "single fault")
        runs = plural(search.runs, "run")
        if self._have_all_survived():
            yield f"{self._out.paint_err('✓', 'bold green')} all {faults} survived, in {runs}"
        elif search.trials:
            counts = (f"{self._counts[name]} {WORDS[name]}" for name in WORDS if self._counts[name])
            yield f"zraft run: {faults}, in {runs}: {', '.join(counts)}"
        elif search.ended == "done":
            yield from self._why_no_places()
        if search.ended == "budget":
            needed = search.runs + max(1, self._counts["untried"])
            yield f"zraft run: --exhaustive-runs was reached; this needs at least {needed} runs"
            yield "Raise it, or narrow the search with --prefix or --nemesis."
        elif search.ended == "interrupted":
            yield "zraft run: the search was interrupted"
        failures = [failure for _, failure in search.failed()]
        shown = next(iter(failures), search.without_faults) or search.first
        yield f"recording: zraft dashboard export run.html --from {quoted(shown.directory)}"

    def _why_no_places(self) -> Iterator[str]:
        first = self._search.first
        nothing = "zraft run: no fault was tried"
        if first.places:
            yield f"{nothing}: --prefix matches none of the {plural(len(first.places), 'place')}"
            yield f"The first is {describe(first.places[0], values=self._values)}."
        elif first.calls.total:
            yield f"{nothing}: no chosen fault has a place to strike"
            yield f"The command made {plural(first.calls.total, 'call')}; reads are not struck."
        else:
            yield f"{nothing}: the command made no call to this cluster"
            yield "zraft's clients use $ZRAFT_CLUSTER; etcd's need --etcd and $ETCDCTL_ENDPOINTS."

    def _have_all_survived(self) -> bool:
        return self._counts.keys() == {"survived"}

    def _exited(self, failure: Failure) -> str:
        mark = self._out.paint_err("✗", "bold red")
        return f"{mark} {name_of(self._program)} exited {failure.ended.code}"

    def _name(self, trial: Trial) -> str:
        nth = trial.place.strike.nth
        text = describe(trial.place, values=self._values)
        return text if nth == 1 else f"{text} (number {nth} of its kind)"

    def _again(self, failure: Failure) -> str:
        return f"zraft run --replay {replay_words(failure.directory, self._flags, self._program)}"
