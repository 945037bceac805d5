"""A small durable machine on `Files`, so that a simulated disk tears it, and its twin in memory."""

import os
from zlib import crc32

from msgspec import msgpack

import zraft
from zraft.storage.files import OS_FILES, replace_file, write_all


class MemoryLedger:
    """Its state depends on every command, and on their order."""

    total = 0

    @staticmethod
    def random_command(random):
        return b"%d" % random.randrange(20) + b" " * random.randrange(40)

    def apply(self, ctx, command):
        if not int(command):
            raise zraft.CommandError(f"nothing to add to {self.total}")
        self.total = (31 * self.total + int(command) + ctx.index) % 2**61
        return b"%d" % self.total

    def query(self, ctx, request):
        return b"%d" % self.total

    def digest(self):
        return self.total

    def snapshot(self):
        return [bytes([digit]) for digit in b"%d" % self.total]

    def restore(self, chunks):
        self.total = int(b"".join(chunks))


class Ledger(MemoryLedger, zraft.DurableMachine):
    """One file of commits: length, checksum, and [index, total, note]."""

    files = OS_FILES

    def open(self, directory):
        self.path, self.commits = directory / "ledger", []
        data = self.files.read(self.path) if "ledger" in self.files.listdir(directory) else b""
        while (body := data[8 : 8 + int.from_bytes(data[:4])]) and data.startswith(_framed(body)):
            self.commits.append(msgpack.decode(body))
            data = data[8 + len(body) :]
        self.rewrite()  # without a torn end
        index, self.total, _ = self.commits[-1] if self.commits else (0, 0, b"")
        return index

    def rewrite(self):
        data = b"".join(_framed(msgpack.encode(commit)) for commit in self.commits)
        replace_file(self.files, self.path, data)
        self.fd = self.files.open(self.path, os.O_WRONLY)

    def close(self):
        self.files.close(self.fd)

    def commit(self, index, note):
        self.append([index, self.total, note])

    def append(self, commit):
        self.commits.append(commit)
        write_all(self.files, self.fd, _framed(msgpack.encode(commit)), self.files.size(self.fd))

    def notes(self, after):
        return [note for index, _, note in self.commits if index > after]

    def forget(self, through):
        self.commits = [commit for commit in self.commits if commit[0] > through]
        old = self.fd
        self.rewrite()
        self.files.close(old)

    def sync(self):
        yield
        self.files.fdatasync(self.fd)


def _framed(body):
    return len(body).to_bytes(4) + crc32(body).to_bytes(4) + body
