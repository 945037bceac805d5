"""A careless operator on real processes: `python -m tests.support.careless --seeds 0:200`.

While a class and a database take writes, the operator does a few random things in a row. Then the
operator deploys, and follows the advice that zraft prints. Within three further commands, all
members must run the installed code, and every acknowledged result must stand.

One limit of the guide is respected: no build shows an edited data file. So the writers rest once a
node may have started with such an edit outside a deploy, until a deploy has succeeded.
"""

import argparse
import contextlib
import itertools
import random
import re
import signal
import subprocess
import sys
import threading
from typing import NamedTuple

import zraft
from tests.cluster.supervised import home
from tests.support.accounts import Project

STEPS = 6
MAX_ADVICE = 3
SETTINGS = """
[supervisor]
start_timeout_s = 60
[timing]
election_min_ms = 600
election_max_ms = 1200
heartbeat_ms = 100
"""
SOURCE = """
from pathlib import Path
import zraft

PRICE = "{price}/" + (Path(__file__).parent / "data.txt").read_text()

class Ledger(zraft.Replicated):
    prices: dict[int, str] = {{}}

    @zraft.command
    def book(self, number: int{argument}) -> str:
        self.prices[number] = PRICE
        return PRICE

    @zraft.query
    def booked(self) -> dict[int, str]:
        return dict(self.prices)

    @zraft.query
    def code(self) -> str:
        return PRICE + "/{signature}/{columns}"

class Book(zraft.Database):
    schema = {schema}

    @zraft.command
    def book(self, number: int{argument}) -> str:
        self.db.execute("INSERT INTO prices (id, price) VALUES (?, ?)", (number, PRICE))
        return PRICE

    @zraft.query
    def booked(self) -> dict[int, str]:
        rows = self.db.execute("SELECT id, price FROM prices WHERE c{columns} IS NULL")
        return {{row[0]: row[1] for row in rows}}
"""


class Ledger(zraft.Replicated):
    @zraft.command
    def book(self, number: int) -> str: ...

    @zraft.query
    def booked(self) -> dict[int, str]: ...

    @zraft.query
    def code(self) -> str: ...


class Book(zraft.Replicated):
    @zraft.command
    def book(self, number: int) -> str: ...

    @zraft.query
    def booked(self) -> dict[int, str]: ...


class Release(NamedTuple):
    price: int = 0
    data: int = 0
    signature: int = 0
    columns: int = 1

    def __str__(self):
        return "/".join(map(str, self))

    @property
    def source(self):
        schema = {n: f"ALTER TABLE prices ADD COLUMN c{n}" for n in range(2, self.columns + 1)}
        schema[1] = "CREATE TABLE prices (id INTEGER PRIMARY KEY, price TEXT, c1)"
        argument = f", note{self.signature}: int = 0" if self.signature else ""
        return SOURCE.format(schema=schema, argument=argument, **self._asdict())


class Writer(threading.Thread):
    """Books numbers in both classes, and remembers what it was told."""

    def __init__(self, project):
        super().__init__(daemon=True)
        self.told = {Ledger: {}, Book: {}}
        self.last_price = "0/0"
        self.is_resting = False
        self.calling = threading.Lock()
        self._ends = threading.Event()
        self._client = zraft.Client("t", environ=project.environ, timeout=2)

    def run(self):
        with self._client:
            for number, kind in enumerate(itertools.cycle(self.told)):
                if self._ends.wait(0.03):
                    return
                with self.calling, contextlib.suppress(zraft.RequestError):
                    if not self.is_resting:
                        price = self._client.proxy(kind).book(number)
                        self.told[kind][number] = self.last_price = price

    def rest(self):
        self.is_resting = True
        with self.calling:
            pass

    def end(self):
        self._ends.set()
        self.join()


class Operator:
    def __init__(self, place, seed):
        self.transcript = []
        self._place = place
        self._draws = random.Random(seed)
        self._project = Project(place)
        self._releases = [Release()]
        self._deployed_data = {0}  # what running processes may have read
        self._numbers = itertools.count(1)
        self._most_columns = 1
        self._install(Release())
        (self._project.directory / "zraft.toml").write_text(SETTINGS)
        objects = "--object bank:Ledger --object bank:Book"
        self._project.run(f"cluster up -n {(3, 5)[seed % 2]} {objects} --config zraft.toml")
        self._writer = Writer(self._project)

    def play(self):
        """Play one sequence; return how many commands the advice took."""
        actions = {
            self._edit: 7,
            self._undo: 2,
            self._deploy: 1,
            self._interrupt_deploy: 4,
            self._kill: 3,
            self._cut_off: 1,
            self._change_members: 1,
            self._down_and_up: 2,
            self._restart: 1,
        }
        self._writer.start()
        try:
            self._edit()
            for action in self._draws.choices([*actions], [*actions.values()], k=STEPS - 1):
                action()
            self._run("fault heal --all")
            count = self._follow_advice()
        finally:
            self._writer.end()
        self._check_results()
        return count

    # Careless steps

    def _install(self, release):
        self.installed = release
        self.transcript.append(f"install {release}")
        self._most_columns = max(self._most_columns, release.columns)
        (self._project.directory / "data.txt").write_text(str(release.data))
        self._project.write(release.source)

    def _edit(self):
        field = self._draws.choice(Release._fields)
        value = self.installed.columns + 1 if field == "columns" else next(self._numbers)
        self._releases.append(self.installed._replace(**{field: value}))
        self._install(self._releases[-1])

    def _undo(self):
        self._releases = self._releases[:-1] or self._releases
        self._install(self._releases[-1])

    def _deploy(self):
        self._run("cluster deploy")

    def _interrupt_deploy(self):
        lines, how = self._draws.randint(1, 6), self._draws.choice((signal.SIGINT, signal.SIGKILL))
        self._deployed_data.add(self.installed.data)
        with self._start("cluster deploy") as deploy:
            printed = "".join(itertools.islice(deploy.stdout, lines))
            deploy.send_signal(how)
            self.transcript.append(f"$ cluster deploy, {how.name}\n{printed}{deploy.stdout.read()}")

    def _kill(self):
        self._run(f"node kill {self._pick()}")

    def _cut_off(self):
        self._run("fault heal --all")
        self._run(f"fault isolate {self._pick()}")

    def _change_members(self):
        change = self._draws.choice(("add", f"replace {self._pick()} --yes"))
        self._run(f"node {change} --timeout 15s")

    def _down_and_up(self):
        self._run("cluster down")
        if self._draws.random() < 0.5:
            self._edit()
        if self._draws.random() < 0.8:
            self._run("cluster up")

    def _restart(self):
        self._run("cluster restart --timeout 15s")

    def _pick(self):
        return self._draws.choice(self._place.cluster().file.names)

    # Commands

    def _start(self, line):
        return subprocess.Popen(
            [sys.executable, "-m", "zraft", *line.split()],
            env=self._project.environ,
            cwd=self._project.directory,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def _run(self, line):
        if re.match("cluster (up|restart|deploy)|node (start|add|replace)", line):
            self._deployed_data.add(self.installed.data)
            if len(self._deployed_data) > 1 and "deploy" not in line:
                self._writer.rest()
        with self._start(line) as command:
            printed, _ = command.communicate()
        self.transcript.append(f"$ {line} -> {command.returncode}\n{printed}")
        assert "Traceback" not in printed
        if (
            line.startswith("cluster deploy")
            and not command.returncode
            and "warning" not in printed
        ):
            self._deployed_data = {self.installed.data}
            self._writer.is_resting = False
        return command.returncode, printed

    # The way out

    def _follow_advice(self):
        wanted, line = self.installed, "cluster deploy"
        for count in range(MAX_ADVICE + 1):
            code, printed = self._run(line)
            if not code and self.installed == wanted and self._all_serve():
                return count
            if "keep these lines" in printed or "install the newer class" in printed:
                wanted = wanted._replace(columns=self._most_columns)
                printed = ""
            self._install(self._old_code(wanted) if "undo the edit, run" in printed else wanted)
            line = advice_in(printed) if code else self._unfinished_add() or advice_in(printed)
        raise AssertionError(f"the advice has not helped after {MAX_ADVICE} commands")

    def _unfinished_add(self):
        """Return the advice of `status` for a node whose `node add` has timed out."""
        _, printed = self._run("cluster status")
        found = re.search(r"(?s)is not a member yet.*?(node add \w+)", printed)
        return found and found[1]

    def _old_code(self, wanted):
        price, data = map(int, self._writer.last_price.split("/"))
        return wanted._replace(price=price, data=data)

    def _all_serve(self):
        code, _ = self._run("cluster wait --for leader --timeout 5s")
        with zraft.Client("t", environ=self._project.environ, timeout=10) as client:
            try:
                ledger, cluster = client.proxy(Ledger), self._place.cluster()
                if code or any(row.desired != "up" for row in cluster.table().values()):
                    return False
                ledger.book(-next(self._numbers))
                codes = {ledger.code(at=name) for name in cluster.file.names}
            except zraft.RequestError as error:
                self.transcript.append(str(error))
                return False
        self.transcript.append(f"the members run {codes}")
        return codes == {str(self.installed)}

    def _check_results(self):
        with zraft.Client("t", environ=self._project.environ, timeout=30) as client:
            for kind, told in self._writer.told.items():
                for name in self._place.cluster().file.names:
                    booked = client.proxy(kind).booked(at=name)
                    changed = {n: (was, booked.get(n)) for n, was in told.items() - booked.items()}
                    assert not changed, f"{name} has changed results of {kind.__name__}: {changed}"


def advice_in(printed):
    """Return the first command in a text that changes something. Without one, deploy."""
    if names := re.findall(r"zraft -C t node start ([\w,]+)", printed):
        return f"node start {','.join(dict.fromkeys(','.join(names).split(',')))}"
    return "cluster up" if "zraft -C t cluster up" in printed else "cluster deploy"


def play(seed):
    """Play the sequence of a seed; return how many commands the advice took."""
    with home() as place:
        operator = Operator(place, seed)
        try:
            return operator.play()
        except BaseException as error:
            with contextlib.suppress(AssertionError):
                operator._run("cluster status")
            error.add_note("\n".join(operator.transcript))
            raise


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", default="0:200", metavar="FIRST:END")
    failures = 0
    for seed in range(*map(int, parser.parse_args().seeds.split(":"))):
        try:
            outcome = f"passed, with {play(seed)} commands of advice"
        except (AssertionError, zraft.ZraftError) as error:
            failures += 1
            outcome = "\n".join([f"FAILED: {error}", *getattr(error, "__notes__", ())])
        sys.stdout.write(f"seed {seed} {outcome}\n")
        sys.stdout.flush()
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main())
