"""`bench sqlite-pages`: whole pages of Django and SQLAlchemy, on a file, PostgreSQL and zraft.

This needs Debian's package postgresql, and psycopg from PyPI. docs/reference/performance.md has the
method.
"""

import json
from contextlib import ExitStack
from statistics import median, median_low
from typing import NamedTuple
from urllib.parse import urlencode

from scripts.benchmarks.command import natural, positive, tell, write
from scripts.benchmarks.helper import Helper
from scripts.benchmarks.place import NAME, open_cluster, open_place
from scripts.benchmarks.sqlite import servers
from scripts.benchmarks.sqlite.timing import ratio_of

PATIENCE_MS = 120_000
OURS = {"zraft": False, "with `cached_reads`": True}


class Row(NamedTuple):
    title: str
    load: str
    keeps_connection: bool = True


class Contender(NamedTuple):
    database: dict  # Django's settings
    url: str  # SQLAlchemy's
    caches_reads: bool = False


class Sample(NamedTuple):
    ms: float
    queries: int
    requests: int  # to the cluster


ROWS = [
    Row("Django, a list", "list_books"),
    Row("Django, a list, new connection", "list_books", keeps_connection=False),
    Row("Django's admin, a list", "list_in_admin"),
    Row("Django's admin, a list, new connection", "list_in_admin", keeps_connection=False),
    Row("SQLAlchemy, a list", "list_with_sqlalchemy"),
    Row("Django, one row", "show_book"),
    Row("Django, one row, new connection", "show_book", keeps_connection=False),
    Row("Django's admin, a save", "save_in_admin"),
    Row("Django's admin, a save, new connection", "save_in_admin", keeps_connection=False),
]


def parser(words):
    words.add_argument("--rounds", type=natural, default=9)
    words.add_argument("--seconds", type=positive, default=0.3, help="of each measurement")
    words.add_argument("--no-postgres", action="store_true", help="the ratios are to the file")
    words.add_argument("--only", default="", help="the rows with this text")
    words.add_argument("--dir", help="a directory on the disk to measure")


def main(options):
    with ExitStack() as stack:
        place = stack.enter_context(open_place(options.dir))
        stack.enter_context(open_cluster(place, 3, transport="tcp", http="off"))
        peers = {"file": on_file(place)}
        if not options.no_postgres:
            peers["PostgreSQL"] = on_postgres(stack.enter_context(servers.postgres(place)))
        contenders = peers | {name: on_zraft(caches) for name, caches in OURS.items()}
        sites = {name: start_site(stack, place, one) for name, one in contenders.items()}
        write_head(peers)
        for row in ROWS:
            if options.only in row.title:
                tell(row.title)
                write(line_of(row.title, measure(row, sites, options), [*peers]))
    return 0


def on_file(place):
    path = place.make("file") / "shop.db"
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(path)}
    return Contender(database, f"sqlite:///{path}")


def on_postgres(address):
    parts = dict(part.split("=") for part in address.split())
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": parts["dbname"]}
    database |= {"USER": parts["user"], "HOST": parts["host"], "PORT": parts["port"]}
    return Contender(database, f"postgresql+psycopg://?{urlencode(parts)}")


def on_zraft(caches_reads):
    name = "cached" if caches_reads else "strict"
    database = {"ENGINE": "zraft.sqlite.django", "NAME": name}
    return Contender(database, f"sqlite+zraft:///{name}", caches_reads)


def start_site(stack, place, contender):
    environ = place.environ() | {"ZRAFT_CLUSTER": NAME}
    site = stack.enter_context(Helper(f"{__package__}.sites", [json.dumps(contender)], environ))
    site.read_line(PATIENCE_MS)  # it has migrated and filled its database
    return site


def measure(row, sites, options):
    """Return the samples of each contender, one for each round."""
    order = json.dumps([row.load, row.keeps_connection, options.seconds])
    timeout_ms = PATIENCE_MS + round(1000 * options.seconds)
    names, samples = [*sites], {name: [] for name in sites}
    for _ in range(options.rounds):
        for name in names:
            answer = sites[name].ask(order, timeout_ms=timeout_ms)
            samples[name].append(Sample(*json.loads(answer)))
        names.reverse()  # so that a drift of the machine's speed favours none
    return samples


def write_head(peers):
    columns = ["ms", "queries", *peers]
    for name in OURS:
        columns += [name, "ratio", "requests"]
    write(f"| {' | '.join(columns)} |")
    write("|---" * len(columns) + "|")


def line_of(title, samples, peers):
    """Return a line of the table. Its ratios are to the last of the peers."""
    times = {name: [one.ms for one in rounds] for name, rounds in samples.items()}
    line = f"| {title} | {samples['zraft'][-1].queries} |"
    line += "".join(f" {median(times[peer]):.1f} |" for peer in peers)
    for name in OURS:
        ratio = ratio_of(times[name], times[peers[-1]])
        requests = median_low(one.requests for one in samples[name])
        line += f" {median(times[name]):.1f} | {ratio} | {requests} |"
    return line
