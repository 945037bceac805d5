"""`zraft kv watch`: follows the changes revision by revision, and prints them or runs a command."""

import shutil
import subprocess
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import groupby
from typing import Any

from zraft.advice import Advice, Command, commands_of, suggest
from zraft.cli.commands.kv.bounds import Bounds, End, Exact
from zraft.cli.commands.kv.options import At, Encoding, Prefix, verb_group
from zraft.cli.durations import format_ms
from zraft.cli.errors import EXIT_OK
from zraft.cli.kv_text.listing import Listing
from zraft.cli.kv_text.values import ReadOptions, encode_text, excerpt, key_fields
from zraft.cli.options import CommandContext, command
from zraft.cli.parameters import argument, option, switch
from zraft.cli.shared.connect import connected
from zraft.cli.shared.values import check_encoding, shown
from zraft.errors import Compacted, ControlError, PermissionDenied, RequestError, TimedOut
from zraft.machine.kv.results import Event
from zraft.protocol.results import to_json
from zraft.text import printable
lazy from zraft.machine.kv.results import ChangesResult

verbs = verb_group()


@command(
    verbs,
    "kv watch",
    examples=[
        "zraft kv watch user/",
        "zraft kv watch user/ --from-revision 12 --json",
        "zraft kv watch user/ --initial -- ./on-change.sh",
        "zraft kv watch job/done --exact --once --timeout 1m",
    ],
)
def watch(
    run: CommandContext,
    prefix: Prefix = "",
    program: list[str] | None = argument(
        "[-- COMMAND…]", "Run this for each revision.", default=None
    ),
    from_revision: int | None = option(
        "N", "Start with the changes of this revision.", names="--from-revision --rev", min=1
    ),
    initial: bool = switch("Start with the current values, then the changes."),
    once: bool = switch("Exit after the first change; with --timeout, exit 6 if none."),
    keep_waiting: bool = switch("Wait through outages of the cluster."),
    _is_prefix: bool = switch("As in etcdctl; always on.", names="--prefix"),
    at: At = None,
    encoding: Encoding = None,
    exact: Exact = False,
    end: End = None,
) -> int:
    """Print each change of the keys that start with a prefix, until you press Ctrl-C.

    With a command, run it once for each revision that changed such keys. It gets the changes on
    stdin, as lines of JSON, and the revision as $ZRAFT_REVISION. If it fails, the watch ends.
    """
    check_encoding(encoding)
    if program and not initial and not shutil.which(program[0], path=run.environ.get("PATH")):
        run.out.warning(
            f'"{excerpt(program[0])}" is not a command, so the first change ends the watch'
        )
    watcher = Watcher(run, program or [], encoding, from_revision or 0)
    within_ms = run.timeout_ms(0) if once else 0
    bounds = Bounds(prefix, exact, end)
    with (
        bounds.advising("kv watch"),
        connected(run, at, must_run=not keep_waiting) as (client, target),
    ):
        if initial:
            if keep_waiting:  # until a node answers
                next(client.kv.changes(bounds.keys(), at=target, keep_waiting=True))
            before = ReadOptions(max(1, from_revision - 1) if from_revision else 0)
            watcher.report_present(Listing(client.kv, bounds.keys(), before, target))
        try:
            changes = client.kv.changes(
                bounds.keys(),
                from_revision=watcher.following or None,
                within=within_ms / 1000 or None,
                at=target,
                keep_waiting=keep_waiting,
            )
            for revision, events in watcher.revisions(changes, bounds):
                watcher.report(revision, events)
                if once:
                    return EXIT_OK
        except PermissionDenied:
            raise  # the same command would be denied again
        except (ControlError, RequestError) as error:
            flags = {"once": once, "keep_waiting": keep_waiting, "encoding": encoding, "at": at}
            flags |= bounds.flags()
            if isinstance(error, Compacted):
                again = watcher.command_line(prefix, **flags, initial=True)
                error.advice = (again + "    # starts with the current values",)
            elif watcher.following:
                again = watcher.command_line(prefix, **flags, from_revision=watcher.following)
                error.advice = (again, *error.advice)
            raise
    raise TimedOut(f"nothing changed within {format_ms(within_ms)}")


class Watcher:
    """Prints events, or hands them to a command."""

    def __init__(
        self, run: CommandContext, program: Sequence[str], encoding: str | None, following: int
    ) -> None:
        self.following = following
        """The first revision that has not been reported; 0 until the first answer."""
        self._run = run
        self._program = program
        self._encoding = encoding

    def report_present(self, listing: Listing) -> None:
        """Report each key as a put. A command gets all in one run, also if there are none."""
        events = (
            Event("put", key, value, modified, created, version, lease)
            for page in listing.stream()
            for key, value, created, modified, version, lease in page
        )
        if self._program:
            documents = [self._document(event, initial=True) for event in events]
            self._run_program(listing.revision, documents)
        else:
            self._print(events, initial=True)
        self.following = listing.revision + 1

    def revisions(
        self, changes: Iterable[ChangesResult], bounds: Bounds
    ) -> Iterator[tuple[int, Iterable[Event]]]:
        """Yield each revision with its events. It counts as reported when the next is taken."""
        for found in changes:
            if not self._program and self._run.out.is_unread():
                raise BrokenPipeError  # as the next change would, which may never come
            if not self.following:
                what = f'keys with "{excerpt(bounds.prefix)}"' if bounds.prefix else "all keys"
                what = bounds.describe() or what
                self._run.out.message(f"watching {what} from revision {found.through + 1} on")
            for revision, events in groupby(found.events, lambda event: event.revision):
                self.following = revision
                yield revision, events
            self.following = max(self.following, found.through + 1)

    def report(self, revision: int, events: Iterable[Event]) -> None:
        """Report the events of a revision."""
        if self._program:
            self._run_program(revision, [self._document(event) for event in events])
        else:
            self._print(events)

    def command_line(self, prefix: str, **flags: Any) -> Advice:
        """Return the command for another watch with the same output or program."""
        out = self._run.out
        flags |= {"json": out.mode == "json", "field": out.field}
        (command,) = commands_of(suggest("kv watch", prefix, **flags))
        program = ("--", *self._program) if self._program else ()
        return Advice(Command((*command.argv, *program)))

    def _print(self, events: Iterable[Event], *, initial: bool = False) -> None:
        out = self._run.out
        for event in events:
            out.result(self._document(event, initial=initial), partial(self._print_line, event))
        out.stdout.flush()

    def _print_line(self, event: Event) -> None:
        value = f"={shown(event.value, self._encoding)}" if event.type == "put" else ""
        self._run.out.line(f"{event.revision}  {event.type:6}  {shown(event.key)}{value}")

    def _document(self, event: Event, *, initial: bool = False) -> dict[str, Any]:
        document = {"schema": "zraft.kv.event/1", "type": event.type, **key_fields(event.key)}
        if event.type == "put":
            document["value"], document["encoding"] = encode_text(event.value, self._encoding)
            document |= {"create_rev": event.create_revision, "version": event.version}
        return {**document, "rev": event.revision, **({"initial": True} if initial else {})}

    def _run_program(self, revision: int, documents: Sequence[dict[str, Any]]) -> None:
        """Run the command with one document on each line of its stdin."""
        lines = "".join(to_json(document) + "\n" for document in documents)
        environ = {**self._run.environ, "ZRAFT_REVISION": str(revision)}
        name = printable(" ".join(self._program))
        try:
            done = subprocess.run(self._program, input=lines.encode(), env=environ, check=False)
        except OSError as error:
            why = error.strerror or str(error)
            raise ControlError(f'"{name}" cannot be run', why=why) from None
        if done.returncode:
            why = f"its exit code is {done.returncode}"
            raise ControlError(f'"{name}" failed for revision {revision}', why=why)
