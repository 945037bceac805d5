"""Runs a node or a client that counts its bytecodes: `<directory> <name> <arguments…>`.

Counting slows a process down so much that its timers would dominate. So all processes read the time
from a shared file, and the client advances it after each round of requests. The file also holds the
phase: processes count in even phases, and save their counts when such a phase ends. A phase ends
only when all nodes have applied the same entries, so it holds all the work for its own requests.
"""

import itertools
import json
import mmap
import os
import runpy
import select
import sys
import time
from collections import Counter
from pathlib import Path

SHARED = "shared"
TIME_NS, PHASE = 0, 1  # the time is 0 until the client takes over the clock
APPLIED = {"n1": 2, "n2": 3, "n3": 4}  # where each node notes its applied index
RESPONSES = 5  # how many responses to appends the leader has handled
ASLEEP = {"n1": 6, "n2": 7, "n3": 8}  # that number, when each node last found nothing to do
SHARED_BYTES = 8 * (3 + len(APPLIED) + len(ASLEEP))
PAUSE_MS = 26  # above `thrift.MAX_GAP_MS`: no node holds entries back, or puts off applying them
CLIENT = "client"
CHECK_S = 0.005  # how often a process that waits looks at the file
MAX_CHECKS = 400  # for one step of the time


class Counting:
    """This process's view of the shared file, and its counts."""

    def __init__(self, directory, name):
        with (directory / SHARED).open("r+b") as file:
            self.shared = memoryview(mmap.mmap(file.fileno(), SHARED_BYTES)).cast("q")
        self._directory, self._name = directory, name
        self._phase = 0
        self._bytecodes = {}  # by code object, each in a list of one
        self._tracers = {}
        self._calls = Counter()
        self._real_ns = time.clock_gettime_ns

    def install(self):
        """Replace the clocks and pollers of this process. Call it before zraft is imported."""
        offset_ns = time.monotonic_ns() - self.now_ns()
        poll, epoll = select.poll, select.epoll
        time.clock_gettime_ns = lambda _clock: self.now_ns()
        time.monotonic_ns = lambda: self.now_ns() + offset_ns
        select.poll = lambda: _Poll(self, poll(), unit_s=0.001)
        select.epoll = lambda: _Poll(self, epoll(), unit_s=1)

    def now_ns(self):
        """Return the shared time."""
        return self.shared[TIME_NS] or self._real_ns(time.CLOCK_BOOTTIME)

    def next_phase(self):
        """Let the followers catch up, and begin the next phase. Only the client calls this.

        A follower that gets its entries after the pause puts off applying them, and needs another.
        """
        for check in itertools.count():
            if check % MAX_CHECKS == 0:
                self.shared[TIME_NS] = self.now_ns() + PAUSE_MS * 1_000_000
            if len({self.shared[slot] for slot in APPLIED.values()}) == 1:
                break
            time.sleep(CHECK_S)
        self.shared[PHASE] += 1
        self.follow_phase()

    def pass_heartbeat(self, interval_ms):
        """Advance the time until both followers have answered a heartbeat, and all nodes wait.

        A step is repeated if the leader has missed it, because it was just starting to wait.
        """
        responses = self.shared[RESPONSES] + 2
        for check in itertools.count():
            if min(self.shared[slot] for slot in ASLEEP.values()) >= responses:
                return
            if check % MAX_CHECKS == 0:
                self.shared[TIME_NS] += interval_ms * 1_000_000
            time.sleep(CHECK_S)

    def note_asleep(self):
        """Record that this process, if it is a node, waits for the time to pass."""
        if self._name in ASLEEP:
            self.shared[ASLEEP[self._name]] = self.shared[RESPONSES]

    def follow_phase(self):
        """Start or stop counting if the phase has changed."""
        phase = self.shared[PHASE]
        if phase == self._phase:
            return
        if self._phase % 2 == 0 and self._phase:
            self._stop()
        self._phase = phase
        if phase % 2 == 0:
            self._start()

    def _start(self):
        for frame in _stack():
            frame.f_trace = self._trace(frame)
        sys.settrace(self._on_call)

    def _stop(self):
        sys.settrace(None)
        functions = {
            _name_of(code): [count, self._calls[code]] for code, (count,) in self._bytecodes.items()
        }
        self._bytecodes, self._tracers, self._calls = {}, {}, Counter()
        temporary = self._directory / self._name
        temporary.write_text(json.dumps(functions))
        temporary.rename(self._directory / f"{self._name}.{self._phase}")

    def _on_call(self, frame, _event, _argument):
        self._calls[frame.f_code] += 1
        return self._trace(frame)

    def _trace(self, frame):
        code = frame.f_code
        if code.co_filename == __file__:
            return None
        frame.f_trace_lines, frame.f_trace_opcodes = False, True
        if code not in self._tracers:
            count = self._bytecodes[code] = [0]

            def on_event(_frame, event, _argument):
                if event == "opcode":
                    count[0] += 1

            self._tracers[code] = on_event
        return self._tracers[code]


class _Poll:
    """A `select.poll` or `select.epoll` whose timeouts run on the shared clock."""

    def __init__(self, counting, real, unit_s):
        self._counting, self._real, self._unit_s = counting, real, unit_s
        self._is_gathering = False

    def modify(self, descriptor, events):
        """A leader that ignores its inbox waits for responses, and those take real time."""
        self._is_gathering = not events
        self._real.modify(descriptor, events)

    def __getattr__(self, name):
        return getattr(self._real, name)

    def poll(self, timeout=None, *rest):
        if self._is_gathering:
            return self._real.poll(timeout, *rest)
        waits_forever = timeout is None or timeout < 0
        wait_ns = sys.maxsize if waits_forever else timeout * self._unit_s * 1e9
        end_ns = self._counting.now_ns() + wait_ns
        while True:
            ready = self._real.poll(CHECK_S / self._unit_s if wait_ns else 0, *rest)
            self._counting.follow_phase()
            if ready or self._counting.now_ns() >= end_ns:
                return ready
            self._counting.note_asleep()


def _stack():
    frame = sys._getframe()
    while frame := frame.f_back:
        yield frame


def _name_of(code):
    return f"{code.co_filename.rpartition('/zraft/')[2]}:{code.co_qualname}:{code.co_firstlineno}"


def run_client(counting, cluster, leader):
    """Run each load from stdin twice: to warm up, and counted. Answer with the counted phase."""
    from tests.support.guarded_puts import guarded_put
    from zraft import Client
    from zraft.client.engine.sessions import ClientSession
    from zraft.machine.kv.commands import encode_get, encode_put
    from zraft.protocol.client import Code, Consistency

    shared, value, sent = counting.shared, b"v" * 256, 0

    def run_round(outstanding, is_read, session, is_guarded=False):
        nonlocal sent
        for sent in range(sent + 1, sent + 1 + outstanding):  # noqa: B020
            key = b"key%08d" % (sent % 1000)
            if is_read:
                client.submit(encode_get(key), Consistency.LINEARIZABLE)
            elif is_guarded:
                body = guarded_put(b"new%08d" % sent, 0, value)
                client.submit(body, Consistency.WRITE, session=session)
            else:
                client.submit(encode_put(key, value), Consistency.WRITE, session=session)
        while client.outstanding:
            for finished in client.wait():
                assert finished.outcome.code == Code.OK, finished

    with Client(cluster, timeout=60, once=False) as client:  # a load says whether it has a session
        # Finds the leader. A follower that forwarded a request would not be held for seconds.
        client.submit(encode_put(b"first", value), Consistency.WRITE, at=leader)
        run_round(0, False, None)
        run_round(1000, False, None)
        counting.next_phase()
        for line in sys.stdin:
            load = json.loads(line)
            session = ClientSession() if load["in_session"] else None
            for rounds in (load["warm_up_rounds"], load["rounds"]):
                for _ in range(rounds):
                    if not load["outstanding"]:
                        counting.pass_heartbeat(load["round_ms"])
                        continue
                    shared[TIME_NS] += load["round_ms"] * 1_000_000
                    run_round(load["outstanding"], load["is_read"], session, load["is_guarded"])
                counting.next_phase()
            os.write(1, b"%d\n" % (shared[PHASE] - 1))


def run_node(counting, name, arguments):
    """Run a node that notes its applied index, and its followers' responses, in the shared file."""
    from zraft.core.progress import Progress
    from zraft.core.raft import Raft

    on_applied, on_accepted = Raft.on_applied, Progress.on_accepted

    def note_applied(raft, index):
        on_applied(raft, index)
        counting.shared[APPLIED[name]] = index

    def note_response(progress, index):
        counting.shared[RESPONSES] += 1
        return on_accepted(progress, index)

    Raft.on_applied, Progress.on_accepted = note_applied, note_response
    sys.argv[1:] = arguments
    runpy.run_module("zraft.node", run_name="__main__")


def main():
    """Run the client, or a node with the remaining arguments."""
    _, directory, name, *arguments = sys.argv
    counting = Counting(Path(directory), name)
    counting.install()
    if name == CLIENT:
        run_client(counting, *arguments)
    else:
        run_node(counting, name, arguments)


if __name__ == "__main__":
    main()
