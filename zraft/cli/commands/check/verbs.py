"""`zraft check`: linearizability checks. Exit 0: passed, 8: violation, 9: undecided.

`file` checks a recorded history; `run` records one from real processes under load and faults.
"""

from contextlib import suppress
from pathlib import Path
from typing import Annotated
lazy import secrets

from zraft import clock
from zraft.advice import suggest
from zraft.cli.durations import parse_duration_ms
from zraft.cli.errors import EXIT_CHECK_FAILED, EXIT_INCONCLUSIVE, EXIT_OK, usage_error
from zraft.cli.options import CommandContext, command, noun
from zraft.cli.output import document_of
from zraft.cli.parameters import argument, option, switch
from zraft.errors import ControlError, ZraftError
from zraft.inputs.files import name_of
from zraft.text import printable
lazy from zraft.cli.commands.check.runs import check_broken, check_live
lazy from zraft.cli.commands.check.verdict import EXIT_OF, verdict_document, write_verdict
lazy from zraft.testing.checker.edn import read_forms
lazy from zraft.testing.checker.formats import ParsedHistory, read_any_history
lazy from zraft.testing.checker.history import HistoryError
lazy from zraft.testing.checker.jepsen import MODELS
lazy from zraft.testing.checker.linearizability import CheckResult, check_history
lazy from zraft.testing.checker.store import StoreResult, check_store
lazy from zraft.testing.live.faults.nemesis import parse_nemeses
lazy from zraft.testing.live.loads.workloads import WORKLOADS
lazy from zraft.testing.live.runner import RunSpec

app = noun(
    "check",
    "Test a cluster for linearizability: does one order of operations explain every answer?",
    [
        "zraft check run --nemesis kill,pause,partition --time 30s --seed 7",
        "zraft check file history.jsonl",
    ],
)

DEFAULT_TIMEOUT_MS = 60_000
OTHER_MODEL_MS = 10_000  # at most, for a second opinion on a Jepsen history

OutDirectory = Annotated[Path, option("DIR", "Save the run below this directory.")]


class OutOfMemory(ZraftError):
    """A history does not fit into the memory that this process may use."""

    code = "undecided"
    exit_code = EXIT_INCONCLUSIVE


@command(
    app,
    "check file",
    examples=[
        "zraft check file history.jsonl",
        "zraft check file history.jsonl --timeout 5m",
        "zraft check file store/latest/history.edn --initial nil",
    ],
)
def file(
    run: CommandContext,
    path: str = argument("FILE", "A history: JSON lines, Jepsen's EDN or its log; - is stdin."),
    model: str | None = option(
        "MODEL",
        "Semantics of a Jepsen register: knossos (default for EDN) or porcupine "
        "(default for logs: a read of nil and a failed cas count as observations).",
    ),
    initial: str | None = option(
        "VALUE", "First value of a Jepsen register, in EDN (knossos: nil or 0; porcupine: nil)."
    ),
    clock_faults: bool = switch("Leases may have ended early: judge locks by their tokens."),
) -> int:
    """Check a recorded history.

    It contains get, put, delete, cas, append and incr operations; or transactions, watches,
    leases, locks and queues of the store, whose revisions determine their order; or what
    Jepsen or Porcupine recorded of registers, a key-value store or a mutex.

    Exit 0: it is linearizable. Exit 8: it is not, and the operations that contradict each other are
    printed. Exit 9: undecided, because no operation succeeded, or because time (--timeout, default
    60s) or memory ran out.
    """
    timeout_ms = run.timeout_ms(DEFAULT_TIMEOUT_MS)
    ends_ms = clock.now_ms() + timeout_ms
    with run.out.working(f"checking {name_of(path)}"):
        checked = None
        with suppress(MemoryError):  # frees the history, so that there is room for the message
            checked = _check(
                _read_history(path, model, initial), timeout_ms, clock_faults=clock_faults
            )
    if checked is None:
        raise OutOfMemory(
            f"{name_of(path)}: undecided, because memory ran out",
            why="a history takes several times the size of its file",
            try_="allow more memory (ulimit -v), or check a shorter history",
        )
    history, result = checked
    is_of_store = history.format == "zraft-store"
    proves_nothing = not history.succeeded and EXIT_OF[result.verdict] == EXIT_OK
    if proves_nothing:
        result.verdict = "undecided"
    with run.out.working(f"checking with --model {history.other_model}"):
        other = _other_verdict(history, EXIT_OF[result.verdict], ends_ms)
    document = document_of(
        "zraft.check.store/1" if is_of_store else "zraft.check/1",
        ok=EXIT_OF[result.verdict] == EXIT_OK,
        file=printable(path),
        **verdict_document(result),
        succeeded=history.succeeded,
        format=history.format,
        model=history.model or None,
        assumptions=history.assumptions,
        disagreeing_model=history.other_model if other else None,
    )

    def human() -> None:
        write_verdict(run.out, result)
        if history.assumptions:
            assumed = printable("; ".join(history.assumptions))
            run.out.line(f"read as Jepsen's, with --model {history.model}: {assumed}")

    run.out.result(document, human)
    if other:
        run.out.warning(
            f"the verdict depends on the model: with --model {history.other_model}, {other}"
        )
    return EXIT_OF[result.verdict]


def _check(
    history: ParsedHistory, timeout_ms: int, *, clock_faults: bool
) -> tuple[ParsedHistory, CheckResult | StoreResult]:
    if history.format == "zraft-store":
        return history, check_store(history.store_lines, clock_faults=clock_faults)
    result = check_history([*history.initial, *history.operations], timeout_ms=timeout_ms)
    result.operations = len(history.operations)
    return history, result


def _other_verdict(history: ParsedHistory, code: int, ends_ms: int) -> str:
    """Return the other model's verdict if it is the opposite one, and is found in time."""
    # Porcupine's model only adds conditions to Knossos's.
    can_differ = code == (EXIT_OK if history.other_model == "porcupine" else EXIT_CHECK_FAILED)
    left_ms = min(ends_ms - clock.now_ms(), OTHER_MODEL_MS)
    if not can_differ or not history.by_other_model or left_ms <= 0:
        return ""
    with suppress(MemoryError):
        found = EXIT_OF[check_history(history.by_other_model, timeout_ms=left_ms).verdict]
        if found not in {code, EXIT_INCONCLUSIVE}:
            return f"the history is {'' if found == EXIT_OK else 'not '}linearizable"
    return ""


def _read_history(path: str, model: str | None, initial: str | None) -> ParsedHistory:
    if model is not None and model not in MODELS:
        raise usage_error(f'--model: no model "{printable(model)}"', tuple(MODELS), model)
    history = read_any_history(
        path,
        model=None if model is None else MODELS[model],
        initial=None if initial is None else (_parse_initial(initial),),
    )
    if history.is_empty:
        raise HistoryError(
            f"{name_of(path)} has no operations", why="an empty history proves nothing"
        )
    if not history.model and (model, initial) != (None, None):
        raise ControlError(
            "--model and --initial are for Jepsen's histories",
            why=f"{name_of(path)} is in zraft's own format, which fixes both",
        )
    return history


def _parse_initial(text: str) -> object:
    try:
        ((_, value),) = read_forms([(1, text.encode().decode())])
    except ValueError:
        raise ControlError(
            f"--initial: not one value in EDN: {printable(text)}",
            try_=("--initial nil", "--initial 0", """--initial '"text"'"""),
        ) from None
    return value


@command(
    app,
    "check run",
    examples=[
        "zraft check run --nemesis kill,pause --time 20s --clients 8 --seed 7",
        "zraft check run --workload watch --nemesis kill,membership --clients 50",
        "zraft check run --nemesis disk,power,clock --workload lock",
        "zraft check run --etcd --workload txn",
        "zraft check run --nemesis none --time 5s",
        "zraft check run --break reply-before-sync",
    ],
    groups={
        "The run": "--nemesis --time --seed --nodes --out",
        "The load": "--workload --clients --keys --etcd",
        "Planted bugs": "--break --control",
    },
)
def run(
    run: CommandContext,
    nemesis: str = option(
        "KINDS",
        "Faults to inject: kill, pause, partition, one-way, drop, delay, duplicate, "
        "reorder, corrupt, disk, power, clock, membership, transfer, snapshot; or all, or none.",
        default="kill,pause,partition",
    ),
    time: str = option("TIME", "How long to inject faults.", default="20s"),
    clients: int = option(
        "N", "Number of clients; each runs one operation at a time.", default=8, min=1, max=100
    ),
    seed: int | None = option(
        "N", "Seed of the operations and faults, which also adapt to the run (default: random)."
    ),
    keys: int = option("N", "Number of keys to write to.", default=12, min=1, max=1000),
    nodes: int = option("N", "Number of nodes.", default=5, names="-n", min=1, max=9),
    workload: str = option(
        "KIND",
        "Client workload. register: get, put, cas, delete and incr of one key each; "
        "threads: the same, from threads that share a client; "
        "txn: transactions over several keys; watch: most clients watch the others write; "
        "lock: take locks; queue: put and take jobs; mixed: the last four together.",
        default="register",
    ),
    out: OutDirectory = Path("runs"),
    etcd: bool = switch("Send the workload through the etcd gateways: register, txn or watch."),
    bug: str | None = option(
        "[BUG]",
        "Plant this bug in the nodes, and run a schedule that exposes it. "
        "Without a name, list the bugs.",
        names="--break",
    ),
    control: bool = switch("With --break: run the same schedule on sound nodes."),
) -> int:
    """Inject faults into a temporary cluster, and check what its clients saw.

    It does not touch your clusters and leaves no process behind. History, faults and logs are kept
    in the run's directory. Exit 0: no violation, and the run exercised enough. Exit 8: a violation,
    or a node crashed unexpectedly. Exit 9: undecided, or the run exercised too little.
    """
    if bug is not None:
        return check_broken(run, bug, out, is_control=control)
    if control:
        raise ControlError(
            "--control needs --break",
            why="it runs the schedule of a bug without that bug",
            try_=suggest("check run --break reply-before-sync --control"),
        )
    if workload not in WORKLOADS:
        raise usage_error(
            f'--workload: no workload "{printable(workload)}"', tuple(WORKLOADS), workload
        )
    if etcd and WORKLOADS[workload].etcd_module is None:
        raise ControlError(
            f'the workload "{workload}" cannot go through etcd\'s API',
            why="it uses the locks or queues of zraft's own client",
            try_=tuple(f"--etcd --workload {n}" for n, w in WORKLOADS.items() if w.etcd_module),
        )
    spec = RunSpec(
        nemeses=parse_nemeses(nemesis),
        time_ms=parse_duration_ms(time, "--time"),
        clients=clients,
        seed=secrets.randbits(32) if seed is None else seed,
        nodes=nodes,
        keys=keys,
        workload=workload,
        etcd=etcd,
    )
    return check_live(run, spec, out)
