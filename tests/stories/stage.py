"""Three servers that run one turn at a time, so that a node can be lost in any of its turns."""

from collections import deque
from enum import Enum
from functools import cache

from tests.support.server_bench import ServerBench
from zraft import Database, command, query
from zraft.core.messages import DigestReport
from zraft.core.model import Settings
from zraft.errors import ChangedResultError, ConfigError, DivergedError, MissedDeployError
from zraft.machine.levels import NEWEST
from zraft.machine.load import make_machine
from zraft.machine.objects.addressed import encode_addressed
from zraft.machine.objects.calls import decode_result, encode_call
from zraft.machine.objects.classes import newest_methods
from zraft.node.server.ports import Limits
from zraft.protocol.client import Code, Consistency
from zraft.testing.sim.env.code import BROKEN_DISK, Source, till
from zraft.testing.sim.features import TILL

CODES = {
    "A": Source("a"),  # all nodes begin with it
    "B": Source("b", revision=1),  # a harmful edit
    "C": Source("a", revision=2),  # a comment
    "D": Source("d"),  # a data file, which the build misses
    "F": Source(BROKEN_DISK),  # a failure of the host
}
SETTINGS = Settings(level=NEWEST.number, heartbeat_ms=150, election_min_ms=300, election_max_ms=450)
PATIENCE_MS = 5_000  # a start, a tie and a repair may take a second each
ASK_MS = 400
RESTART_MS = 100


@cache
def _class_for(fee, is_database):
    if not is_database:
        return till(fee, is_versioned=False, is_durable=False)

    class Till(Database):
        """The simulator's has a full-text index, which makes each start slow."""

        schema = {1: "CREATE TABLE charges (fee TEXT)"}  # noqa: RUF012

        @command
        def charge(self) -> str:
            if fee == BROKEN_DISK:
                raise OSError("cannot read the fee")
            self.db.execute("INSERT INTO charges VALUES (?)", (fee,))
            return self.charged()

        @query
        def charged(self) -> str:
            return "".join(row[0] for row in self.db.execute("SELECT fee FROM charges"))

    return Till


class Loss(Enum):
    """How the victim goes. Its clients get the replies of its last turn, and its peers nothing."""

    KILLED = "killed"
    MUTED = "muted"  # killed, and its earlier reports are lost too
    TWICE = "twice"  # killed; it starts out of reach, answers a client, and is killed again
    SILENT = "silent"  # its process pauses


class Stage(ServerBench):
    """A class in memory beside the store, or a database in its place. Node 1 leads at first."""

    def __init__(self, kind, victim, loss, turn):
        self.victim, self.loss = victim, loss
        self.turns = []
        """For each turn of the victim that has counted: whether a report was lost before it."""
        self.has_struck = self.is_away = False
        self.is_supervised = False  # the victim then starts again at once
        self.returns_with = None  # its code then, if not the installed one
        self.has_changed = False
        self.exited = set()  # the nodes that have stopped themselves
        self._is_database = kind == "database"
        self._last_turn = turn
        self._is_armed = self.has_lost_report = False
        self._return_ms = None
        self._longest = ""  # of the answers, each of which lists all fees so far
        self._floors = {}  # for each linearizable query: the longest answer before it
        self._states = {}
        super().__init__(3, settings=SETTINGS, thorough=False, keeps_files=True, **self._load("A"))
        self.installed = dict.fromkeys(self.ids, "A")
        self._busy = deque(self.ids)  # the nodes that have work, in the order of their turns
        self._inboxes = {node: [] for node in self.ids}
        self._deadlines = {}
        self.servers[1].campaign(now_ms=self.now_ms)
        self.run_for(200)
        assert self.leader() == 1

    def _load(self, code):
        self.build = CODES[code].build
        kind = self._kind = _class_for(CODES[code].fee, self._is_database)
        if self._is_database:
            return {"machine": lambda: make_machine(kind, TILL)}
        return {"objects": [kind]}

    def close(self):
        for server in self.servers.values():
            server.replica.close()

    @property
    def running(self):
        return [node for node in self.ids if node not in self.down]

    # Processes

    def start(self, node, code=None):
        """Kill a node if it runs, and start it with the installed code, or with this one."""
        if node == self.victim and self.is_away:
            return
        self.installed[node] = code or self.installed[node]
        vars(self).update(self._load(self.installed[node]))
        self.servers[node].replica.close()
        self.servers[node] = self._server(node, Limits(), False, self.servers[node].storage)
        self._inboxes[node].clear()
        self.down.discard(node)
        self.exited.discard(node)
        self.wake(node)

    def stop(self, node):
        """Stop a node cleanly, if it runs."""
        if node not in self.down:
            self.down.add(node)
            user_code = self.servers[node].user_code
            user_code.finish_stop(self.now_ms)
            deque(user_code.save_at_stop(self.now_ms), maxlen=0)

    # The loss

    def arm(self):
        """Begin to count the victim's turns."""
        self._is_armed = True

    def strike(self):
        """Lose the victim, unless that has happened. It answers a last query first."""
        if self.has_struck:
            return
        self.has_struck, self._is_armed, victim = True, False, self.victim
        if victim in self.down:
            return
        self._ask_alone(victim)
        if self.loss is Loss.TWICE:
            self.start(victim)
            self._ask_alone(victim)
        self.down.add(victim)
        self.is_away = True
        if self.is_supervised:
            self._return_ms = self.now_ms + RESTART_MS

    def _ask_alone(self, node):
        self._work(node)
        if node not in self.down:
            self._call(node, "charged", Consistency.STALE)
            self._work(node)
        self.network.clear()

    def bring_back(self):
        """Let the victim go on, if it is away."""
        was_away, self.is_away, self._return_ms = self.is_away, False, None
        if was_away and self.loss is Loss.SILENT:
            self.down.discard(self.victim)
            self.wake(self.victim)
        elif was_away:
            self.start(self.victim, self.returns_with)

    def _count_turn(self, node):
        """Count a turn that has changed the victim. To lose it in any other shows nothing new."""
        server, raft = self.servers[node], self.servers[node].raft
        state = server, raft.first_index, raft.last_id, raft.snapshot
        state += server.applied_index, server.settled_index
        before, self._states[node] = self._states.get(node), state
        if self._is_armed and node == self.victim and state != before:
            self.turns.append(self.has_lost_report)
            if len(self.turns) == self._last_turn:
                self.strike()

    # Turns

    def wake(self, node):
        if node not in self._busy:
            self._busy.append(node)

    def run_for(self, duration_ms):
        self.wait(lambda: False, duration_ms)

    def wait(self, is_met, limit_ms=PATIENCE_MS):
        """Run turns until a condition is met, or the time is up; return which it was."""
        end_ms = self.now_ms + limit_ms
        while not is_met():
            if self._busy:
                self._turn(self._busy.popleft())
            elif self.now_ms < end_ms:
                self._pass_time(end_ms)
            else:
                return False
        return True

    def _pass_time(self, end_ms):
        deadlines = [self._deadlines[node] for node in self.running]
        self.now_ms = max(self.now_ms + 1, min(self._return_ms or end_ms, end_ms, *deadlines))
        self._busy += [node for node in self.running if self._deadlines[node] <= self.now_ms]
        if self._return_ms is not None and self._return_ms <= self.now_ms:
            self.bring_back()

    def _turn(self, node):
        if node in self.down:
            return
        self._work(node)
        self._count_turn(node)
        is_muted = self._is_armed and node == self.victim and self.loss is Loss.MUTED
        for message in self.network:
            if is_muted and type(message) is DigestReport:
                self.has_lost_report = True
            elif message.dst not in self.down:
                self._inboxes[message.dst].append((message, self._starts[node]))
                self.wake(message.dst)
        self.network.clear()

    def _work(self, node):
        server, now_ms = self.servers[node], self.now_ms
        inbox, self._inboxes[node] = self._inboxes[node], []
        try:
            for message, incarnation in inbox:
                self._peers[node].heard[message.src] = incarnation
                server.on_message(message, now_ms=now_ms)
            server.on_timer(now_ms=now_ms, inbox_empty=True)
            while server.flush(now_ms=now_ms):
                pass
            server.send_commits()
            self._deadlines[node] = server.next_deadline_ms()
        except MissedDeployError:
            self.network.clear()
            self.start(node)  # as its supervisor does
        except ChangedResultError, ConfigError, DivergedError:
            self.down.add(node)
            self.exited.add(node)

    def acting_leader(self):
        """Return the running node that leads, and has applied an entry of its term; or None."""
        for node in self.running:
            server = self.servers[node]
            if server.raft.takes_proposals and server.replica.applied.term == server.raft.term:
                return node
        return None

    # Clients

    def _call(self, node, name, consistency):
        body = encode_call(self._kind, newest_methods(self._kind)[name])
        body = body if self._is_database else encode_addressed(TILL, body)
        self.wake(node)
        return self.request(node, body, consistency=consistency)

    def charge(self):
        """Send the command once there is a leader; return the list that its replies go to."""
        if not self.wait(self.acting_leader):
            return []
        return self.answers[self._call(self.acting_leader(), "charge", Consistency.WRITE)]

    def serves(self):
        """Ask until all running nodes answer a linearizable query; return whether a quorum did."""
        asked = []

        def answering():
            replies = (reply for request in asked for reply in self.answers[request])
            return {reply.member_id for reply in replies if reply.code == Code.OK}

        for _ in range(PATIENCE_MS // ASK_MS):
            for node in self.running:
                self._call(node, "charged", Consistency.STALE)
                asked.append(self._call(node, "charged", Consistency.LINEARIZABLE))
                self._floors[asked[-1]] = self._longest.rstrip(BROKEN_DISK)
            if self.wait(lambda: len(self.down) > 1 or answering() >= {*self.running}, ASK_MS):
                break
        return len(answering()) >= 2

    def on_reply(self, node, client, reply):
        """Compare an answer with all earlier ones."""
        super().on_reply(node, client, reply)
        if reply.code != Code.OK:
            return
        try:
            fees = decode_result(self._kind, newest_methods(self._kind)["charged"], reply.body)
        except OSError:
            fees = BROKEN_DISK  # stories with this failure have only one charge
        shorter, self._longest = sorted((fees, self._longest), key=len)
        is_current = fees.startswith(self._floors.get(reply.request_id, ""))
        self.has_changed |= not (is_current and self._longest.startswith(shorter))
