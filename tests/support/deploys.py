"""Servers whose class can be edited, in each of the places where a class can live."""

from dataclasses import dataclass
from pathlib import Path

from tests.support.objects import class_from
from tests.support.server_bench import ServerBench
from zraft.core.messages import DigestReport
from zraft.core.model import Settings
from zraft.errors import ChangedResultError, DivergedError
from zraft.machine.build import Build
from zraft.machine.levels import NEWEST
from zraft.machine.load import make_machine
from zraft.machine.objects.addressed import encode_addressed
from zraft.machine.objects.calls import decode_result, encode_call
from zraft.machine.objects.classes import newest_methods
from zraft.protocol.client import Code, Consistency
from zraft.storage.settled import NO_VERIFIED_DIGEST, erase_verified_digest

IN_MEMORY = """
class Till(Replicated):
    total: int = 0
    @command
    def pay(self, amount: int) -> int:
        self.total += amount + 1
        return self.total
    @command
    def idle(self) -> None: ...
    @query
    def read(self) -> int:
        return self.total
"""
DATABASE = """
class Till(zraft.Database):
    schema = {1: "CREATE TABLE paid (amount INTEGER)"}
    @command
    def pay(self, amount: int) -> int:
        self.db.execute("INSERT INTO paid (amount) VALUES (?)", (amount + 1,))
        return self.read()
    @command
    def idle(self) -> None: ...
    @query
    def read(self) -> int:
        return self.db.execute("SELECT coalesce(sum(amount), 0) FROM paid").fetchone()[0]
"""

HIGHER_FEE = "amount + 1", "amount + 5"
ADDED_COMMAND = "    @query", "    @command\n    def ping(self) -> int: return 7\n    @query"
COMMENT = "class Till", "# a comment\nclass Till"
FAILS_TO_READ = "-> None: ...", "-> None: open('/no/such/file')"
REMOVED_COMMAND = "    @command\n    def idle(self) -> None: ...\n", ""
OTHER_SIGNATURE = "amount: int)", "amount: int, note: str)"


def migration(script):
    """Return the edit that adds a second version to the database's schema."""
    return 'INTEGER)"}', f'INTEGER)", 2: "{script}"}}'


CENTS = (
    migration("UPDATE paid SET amount = amount * 100"),
    ("amount + 1,", "100 * (amount + 1),"),
    ("fetchone()[0]", "fetchone()[0] // 100"),
)
"""The edits that store cents instead of euros."""


@dataclass(frozen=True)
class Form:
    source: str
    is_beside: bool

    def __str__(self):
        return f"{'database' if self.source is DATABASE else 'memory'}-beside={self.is_beside}"


FORMS = [Form(source, is_beside) for source in (IN_MEMORY, DATABASE) for is_beside in (True, False)]


class Tills(ServerBench):
    """Servers that have elected a leader, and run the class `Till`."""

    def __init__(self, form, nodes=3, level=NEWEST.number):
        self.form = form
        super().__init__(nodes, settings=Settings(level=level), keeps_files=True, **self._load())
        self.run_for(1000)

    def _load(self, *edits):
        source = self.form.source
        for old, new in edits:
            assert old in source
            source = source.replace(old, new)
        self.build = Build({"module till": f"#{source}"})
        kind = self.kind = class_from(source, "Till")
        if self.form.is_beside:
            return {"objects": [kind]}
        return {"machine": lambda: make_machine(kind, "Till")}

    def install(self, *edits):
        """Give the original class with these edits to the nodes that start from now on."""
        vars(self).update(self._load(*edits))

    def kill_and_start(self, *nodes):
        """Restart nodes one by one, without the snapshot of a clean stop."""
        for node in nodes:
            self.servers[node].replica.close()
            self.down.discard(node)
            self.restart(node)
            self.run_for(1000)

    def stop(self, node):
        """Stop a node cleanly."""
        self.down.add(node)
        for _ in self.servers[node].snapshots.save_at_stop(self.now_ms):
            pass

    def lose_records(self, *nodes):
        """Let nodes lose their digests and votes, but not the builds, as a power cut may."""
        for node in nodes:
            file = self._record_file(node)
            file.vote = NO_VERIFIED_DIGEST
            file.replace(NO_VERIFIED_DIGEST, file.build)

    def close(self):
        for server in self.servers.values():
            server.replica.close()

    @property
    def first(self):
        """The leader's server."""
        return self.servers[self.leader()]

    @property
    def live(self):
        return [server for node, server in self.servers.items() if node not in self.down]

    def hold(self):
        self.first.holds.hold(now_ms=self.now_ms)
        self.run_for(1000)

    def release(self):
        self.first.holds.release(now_ms=self.now_ms)
        self.run_for(200)

    def send(self, name, *arguments, node=None, **options):
        """Send a call, and return the id of its request."""
        method = newest_methods(self.kind)[name]
        body = encode_call(self.kind, method, *arguments)
        if self.form.is_beside:
            body = encode_addressed("Till", body)
        consistency = Consistency.WRITE if method.writes else Consistency.LINEARIZABLE
        return self.request(node or self.leader(), body, consistency=consistency, **options)

    def call(self, name, *arguments, **options):
        """Return the result of a call, or the code of its refusal."""
        return self.result(name, self.send(name, *arguments, **options))

    def result(self, name, request):
        self.run_for(100)
        reply = self.only_answer(request)
        if reply.code != Code.OK:
            return Code(reply.code).name
        return decode_result(self.kind, newest_methods(self.kind)[name], reply.body)


class Nodes(Tills):
    """`exits` has the error of each node that has stopped itself.

    `gave_way` has that of each process that has found its result to be the wrong one.
    """

    def __init__(self, form, nodes, level):
        self.exits, self.gave_way = {}, {}
        self.reports = 0
        self.loses_reports = False
        self.hides_edits = False
        super().__init__(form, nodes, level)

    def verification(self, me):
        code = super().verification(me)
        self._first_build = getattr(self, "_first_build", code.build)
        return code._replace(build=self._first_build) if self.hides_edits else code

    def _server(self, me, *arguments):
        server = super()._server(me, *arguments)
        flush, on_message = server.flush, server.on_message
        self.exits.pop(me, None)
        self.gave_way.pop(me, None)
        repairs = server.user_code.verifier.repairs
        begin_repair = repairs.begin

        def give_way(error, *arguments, **options):
            self.gave_way[me] = error
            begin_repair(error, *arguments, **options)

        def flush_or_exit(*, now_ms):
            try:
                return flush(now_ms=now_ms)
            except (ChangedResultError, DivergedError) as error:
                self.exits[me] = error
                self.down.add(me)
                return False

        def receive(message, *, now_ms):
            self.reports += type(message) is DigestReport
            if not (self.loses_reports and type(message) is DigestReport):
                on_message(message, now_ms=now_ms)

        server.flush, server.on_message, repairs.begin = flush_or_exit, receive, give_way
        return server

    def run_for(self, duration_ms):
        self.settle()
        end_ms = self.now_ms + duration_ms
        while self.now_ms < end_ms and self.live:
            self.now_ms += 10
            for server in self.live:
                server.on_timer(now_ms=self.now_ms, inbox_empty=True)
            self.settle()

    def start(self, *nodes, limits=None):
        """Kill nodes if they run, and start them together."""
        for node in nodes:
            self.servers[node].replica.close()
            self.down.discard(node)
            self.restart(node, limits)

    def lead(self, node):
        if self.leader() != node:
            self.first.transfer(node, now_ms=self.now_ms)
            self.run_for(100)
        assert self.leader() == node

    def verifier(self, node):
        return self.servers[node].user_code.verifier

    def pay_unannounced(self):
        """Return the result of a payment, before the leader tells anybody that it is settled."""
        request = self.send("pay", 1)
        while not self.answers[request]:
            assert self.step()
        return decode_result(
            self.kind, newest_methods(self.kind)["pay"], self.only_answer(request).body
        )

    def erase(self, *nodes):
        for node in nodes:
            erase_verified_digest(Path(f"/n{node}"), files=self.disks[node])

    def record(self, node):
        return self._record_file(node).verified

    def totals(self):
        return {node: self.call("read", node=node) for node in self.ids if node not in self.down}

    def read_stale(self, node):
        body = encode_call(self.kind, newest_methods(self.kind)["read"])
        body = encode_addressed("Till", body) if self.form.is_beside else body
        return self.request(node, body, consistency=Consistency.STALE)

    def results_of(self, request):
        return [reply for reply in self.answers[request] if reply.code == Code.OK]


class Echo:
    """A low-level machine without a state."""

    def apply(self, ctx, command):
        return command

    query = apply

    def digest(self):
        return 0

    def snapshot(self):
        return [b""]

    def restore(self, chunks):
        pass
