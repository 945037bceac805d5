"""What a real power cut can leave of a cluster's files."""

from pathlib import Path

DAMAGES = {
    "missing": Path.unlink,
    "empty": lambda path: path.write_bytes(b""),
    "zeros": lambda path: path.write_bytes(bytes(path.stat().st_size)),
    "short": lambda path: path.write_bytes(path.read_bytes()[: path.stat().st_size // 2]),
}
"""What can become of a file that was never synced."""

SYNCED = {
    *("cluster.toml", "host.key", "known.json", "names.json", "web.json"),
    *("state.json", "faults.json", "backup.json", "copy.json", "moved"),
    *("member.json", "boot.json", "promise.json", "mark", "watermarks", "rot.json"),
    "tokens.json",
}


def damage_unsynced_files(directory: Path, first: int = 0) -> list[Path]:
    """Damage every file of a cluster that is not known to be synced, each in the next way."""
    found = [
        path
        for path in sorted(directory.rglob("*"))
        if path.is_file() and path.name not in SYNCED and path.parent.name not in {"wal", "snap"}
    ]
    for number, path in enumerate(found, first):
        [*DAMAGES.values()][number % len(DAMAGES)](path)
    return found
