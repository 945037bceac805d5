"""The tables of `zraft queue`.

A terminal gets dead jobs first, and one line for each job. A pipe gets whole ids and errors, in the
order of the JSON document, because scripts read those rows.
"""

import shutil
from collections.abc import Iterable, Mapping
from typing import Any

from rich.cells import cell_len, set_cell_size

from zraft.cli.output import Cell, Output
from zraft.client.recipes.job_keys import short_id
from zraft.client.values.job_documents import brief_error
from zraft.client.values.job_info import QueueCounts
from zraft.text import escape_controls

Document = dict[str, Any]

CELL_CHARACTERS = 60
MAX_OWN_ID_COLUMNS = 18
MIN_TEXT_COLUMNS = 30  # for value and details together
NOTHING = "–"
SCHEDULE_COLUMNS = ("QUEUE", "SCHEDULE", "EVERY", "LAST PERIOD", "NEXT")
STATE_STYLES = {"running": "green", "dead": "red"}


def is_brief(out: Output) -> bool:
    """Return whether a person reads the output, and has asked for no other format."""
    return out.mode == "table" and out.stdout.isatty()


def print_queues(out: Output, queues: list[QueueCounts]) -> None:
    """Print the counts of queues."""
    if is_brief(out):
        queues = sorted(queues, key=lambda one: not one.dead)
    rows = [
        [one.name, *map(str, (one.waiting, one.delayed, one.running, one.dead))] for one in queues
    ]
    out.table(("QUEUE", "WAITING", "DELAYED", "RUNNING", "DEAD"), rows)


def print_schedules(out: Output, schedules: list[Document]) -> None:
    """Print schedules. In a pipe they go to stderr, or a script would take them for more rows."""
    if not schedules:
        return
    if out.mode == "plain" or not out.stdout.isatty():
        out.stdout.flush()
        out = Output(stdout=out.stderr, stderr=out.stderr, environ={}, no_color=not out.color_err)
    rows = [*map(_schedule_row, schedules)]
    styles = ["red" if one["overdue"] else "" for one in schedules]
    width = sum(2 + _widest(column) for column in zip(SCHEDULE_COLUMNS, *rows, strict=True)) - 2
    out.line()
    if is_brief(out) and width > shutil.get_terminal_size().columns:
        for (queue, name, every, last, upcoming), style in zip(rows, styles, strict=True):
            out.lines([f"schedule {name} of {queue}", f"  every {every}"])
            out.line(out.paint(f"  last period {last} · next {upcoming}", style))
    else:
        cells = [[(text, style) for text in row] for row, style in zip(rows, styles, strict=True)]
        out.table(SCHEDULE_COLUMNS, cells)


def print_jobs(out: Output, jobs: list[Document]) -> None:
    """Print jobs with all their columns."""

    def cell(text: str | None, *, is_cut: bool = False) -> str:
        if is_cut and text and len(text) > CELL_CHARACTERS and out.mode == "table":
            text = text[: CELL_CHARACTERS - 1] + "…"
        return text or NOTHING

    rows: list[list[Cell]] = [
        [
            cell(job["id"]),
            _state(job),
            str(job["attempts"]),
            _time(job["due"]),
            cell(job["worker"]),
            cell(job["value_text"], is_cut=True),
            cell(job["error"]),
        ]
        for job in jobs
    ]
    out.table(("JOB", "STATE", "ATTEMPTS", "DUE", "WORKER", "VALUE", "LAST ERROR"), rows)


def print_jobs_briefly(out: Output, jobs: list[Document], own_ids: Mapping[str, str]) -> None:
    """Print jobs so that each fits one line of the terminal. Escapes count towards its width."""
    jobs = sorted(jobs, key=lambda job: job["state"] != "dead")
    labels = [_label(job["id"], own_ids.get(job["id"])) for job in jobs]
    values = [escape_controls(job["value_text"][: CELL_CHARACTERS + 1]) for job in jobs]
    details = [_details(job) for job in jobs]
    taken = _widest(["JOB", *labels]) + len("  waiting  ATTEMPTS    ")
    room = max(MIN_TEXT_COLUMNS, shutil.get_terminal_size().columns - taken)
    share = max(room // 3, room - _widest(["DETAILS", *details]))
    width = min(share, CELL_CHARACTERS, _widest(["VALUE", *values]))
    rows: list[list[Cell]] = [
        [label, _state(job), str(job["attempts"]), _cut(value, width), _cut(detail, room - width)]
        for job, label, value, detail in zip(jobs, labels, values, details, strict=True)
    ]
    out.table(("JOB", "STATE", "ATTEMPTS", "VALUE", "DETAILS"), rows)


def print_job(out: Output, job: Document, own_ids: Mapping[str, str]) -> None:
    """Print one job in full."""
    if job["id"] in own_ids:
        out.line(f"{'id=':9}{own_ids[job['id']]}")
    for name in ("id", "state", "priority", "attempts", "due", "worker", "value_text", "error"):
        text = NOTHING if job[name] is None else str(job[name])
        out.line(f"{name.removesuffix('_text'):9}{text}")
    out.lines((job["traceback"] or "").splitlines())


def _schedule_row(one: Document) -> list[str]:
    upcoming = _time(one["next_period"]) + (" overdue" if one["overdue"] else "")
    return [one["queue"], one["name"], one["every"] or NOTHING, _time(one["last_period"]), upcoming]


def _label(job_id: str, own_id: str | None) -> str:
    """Return a short name of a job that can be copied into a command."""
    if own_id and own_id.isprintable() and cell_len(own_id) <= MAX_OWN_ID_COLUMNS:
        return own_id
    return escape_controls(short_id(job_id))


def _details(job: Document) -> str:
    due = f"due {_time(job['due'])}" if job["state"] == "delayed" and job["due"] else None
    error = job["error"] and brief_error(job["error"])
    return escape_controls(" · ".join(filter(None, (job["worker"], error, due))) or NOTHING)


def _state(job: Document) -> Cell:
    return job["state"], STATE_STYLES.get(job["state"], "")


def _time(text: str | None) -> str:
    return NOTHING if text is None else text[:19] + "Z"


def _widest(texts: Iterable[str]) -> int:
    return max(map(cell_len, texts))


def _cut(text: str, columns: int) -> str:
    return text if cell_len(text) <= columns else set_cell_size(text, columns - 1) + "…"
