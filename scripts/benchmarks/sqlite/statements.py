"""A process of `bench sqlite-large`. It needs only `sqlite3`, or any release of `zraft.sqlite`.

For each line of stdin, it runs that list of statements on a new connection, and prints the cost.
"""

import json
import sys
import time
import zlib
from importlib import import_module
from pathlib import Path


def run(connect, statements):
    began_s, digest, db = time.process_time(), 0, None
    for sql in ["connect", *statements]:
        if sql == "connect":
            if db:
                db.close()
            db = connect(sys.argv[2], isolation_level=None, timeout=60)
            db.execute("PRAGMA secure_delete = FAST")  # builds of SQLite differ
        else:
            digest = zlib.crc32(repr(db.execute(sql).fetchall()).encode(), digest)
    db.close()
    cpu_s = time.process_time() - began_s
    # Not `ru_maxrss`, which a process inherits from its parent.
    peak_kib = Path("/proc/self/status").read_text().partition("VmHWM:")[2].split()[0]
    return digest, cpu_s, int(peak_kib) * 1024 / 1e6


if __name__ == "__main__":
    connect = import_module(sys.argv[1]).connect
    sys.stdout.write("ready\n")
    sys.stdout.flush()
    while line := sys.stdin.readline():
        sys.stdout.write(json.dumps(run(connect, json.loads(line))) + "\n")
        sys.stdout.flush()
