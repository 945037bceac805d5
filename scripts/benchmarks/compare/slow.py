"""Builds and controls `slow.c`, which delays the packets and syncs of any program alike."""

import struct
import subprocess
from pathlib import Path
from typing import NamedTuple

from zraft.errors import ConfigError


class Delays(NamedTuple):
    """What is added to each round trip, also the client's, and to each sync."""

    round_trip_ms: float = 0
    sync_ms: float = 0

    def __str__(self) -> str:
        return f"{self.round_trip_ms:g} / {self.sync_ms:g} ms"

    def put_in_force(self, directory: Path) -> None:
        """Tell the program that was built in this directory."""
        with (directory / "delays").open("r+b") as file:  # it has mapped the file
            file.write(struct.pack("qq", int(self.round_trip_ms * 5e5), int(self.sync_ms * 1e6)))


def build(directory: Path) -> list[str]:
    """Return the words to put before a command; ConfigError if they do not work here."""
    program, file = directory / "slow", directory / "delays"
    file.touch()
    Delays().put_in_force(directory)
    try:
        subprocess.run(["cc", "-O2", "-o", program, Path(__file__).with_suffix(".c")], check=True)
        subprocess.run([program, file, "true"], check=True)
    except (OSError, subprocess.CalledProcessError) as error:
        raise ConfigError(
            "packets and syncs cannot be delayed here",
            why=str(error),
            try_="as root, on Linux 5.19 or later, with a C compiler and iproute2",
        ) from None
    return [str(program), str(file)]
