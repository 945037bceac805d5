"""`bench sqlite-size`: the time and memory that `zraft.sqlite` needs, for two sizes of database.

Each step runs in a new process, so its cache is empty. Run as a program, this is that process.
"""

import resource
import subprocess
import sys
from importlib import import_module

import psutil

from scripts.benchmarks.command import natural, tell, write
from scripts.benchmarks.place import NAME, open_cluster, open_place
from zraft import clock

STEPS = {
    "insert all rows in one transaction": (
        "CREATE TABLE t AS WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n"
        " LIMIT {megabytes} * 1000) SELECT 0 AS v, hex(randomblob(480)) AS text FROM n"
    ),
    "read all rows": "SELECT sum(v) FROM t",
    "change one row": "UPDATE t SET v = 1 WHERE rowid = 500",
    "change all rows": "UPDATE t SET v = v + 2",
    "`VACUUM`": "VACUUM",
}


def parser(words):
    words.add_argument("--megabytes", type=natural, nargs="+", default=[20, 500])
    words.add_argument("--dir", help="a directory on the disk to measure")


def main(options):
    columns = [measure(megabytes, options.dir) for megabytes in options.megabytes]
    write("| |" + "".join(f" {megabytes} MB |" for megabytes in options.megabytes))
    write("|---" * (1 + len(columns)) + "|")
    for title in columns[0]:
        write(f"| {title} |" + "".join(f" {column[title]} |" for column in columns))
    return 0


def measure(megabytes, directory):
    column = {}
    with open_place(directory) as place, open_cluster(place, 3, transport="tcp", http="off"):
        for title, sql in STEPS.items():
            tell(f"{megabytes} MB: {title}")
            command = [sys.executable, "-m", __name__, sql.format(megabytes=megabytes)]
            column[title] = subprocess.check_output(command, env=place.environ(), text=True)
        largest = max(one.memory_info().rss for one in psutil.Process().children(recursive=True))
        column["the largest node afterwards"] = f"{largest / 1e6:,.0f} MB"
    return column


def run_step(sql):
    connect = import_module("zraft.sqlite").connect
    began_ms = clock.now_ms()
    connect("bench", isolation_level=None, cluster=NAME).execute(sql).fetchall()
    seconds = (clock.now_ms() - began_ms) / 1000
    peak_bytes = 1024 * resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    sys.stdout.write(f"{seconds:.2g} s, {peak_bytes / 1e6:,.0f} MB")


if __name__ == "__main__":
    run_step(sys.argv[1])
