"""The check of `zraft doctor` that reads all files of durable machines, to find damage at rest."""

from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

from zraft.advice import joined, suggest
from zraft.cluster.backup.backups import has_state_files, origin_of, verify_state_files
from zraft.cluster.doctor.checkup import Check
from zraft.errors import UnusableStateError, ZraftError
from zraft.storage.directory import MEMBER_FILE, open_member
from zraft.topology.paths import read_cluster_file, state_root


def lacks_files(directory: Path, checks: Iterable[Check]) -> bool:
    """Return whether these checks report that the node in a directory has lost a file."""
    lost = (one.problem for one in checks if one.problem and one.problem.code == "file-lost")
    return any(one.cluster == directory.parent.name and directory.name in one.nodes for one in lost)


def local_members(environ: Mapping[str, str]) -> list[Path]:
    """Return the directories of the present nodes of all this user's clusters."""
    found = sorted(path.parent for path in state_root(environ).glob(f"*/*/{MEMBER_FILE}"))
    return [directory for directory in found if "." not in directory.name]


def check_state_files(directories: Iterable[Path]) -> Iterator[Check]:
    """Yield a check for each member that has such files, or should have them."""
    for directory in directories:
        try:
            member = open_member(directory, needs_log=False)
            if not has_state_files(member):
                continue
        except ZraftError:  # other checks report that
            continue
        title, files = f"cluster {member.cluster}", f"the state's files of {member.name}"
        try:
            verify_state_files(member, origin_of(read_cluster_file(directory.absolute().parent)))
        except UnusableStateError as error:
            says = f"{files} cannot be used: {error.why or error.what}"
            try_ = (
                suggest("node replace", member.name, cluster=member.cluster)
                + "; if the others are no majority, restore a backup, or rescue what is"
                " left: "
                + suggest("doctor", directory, new_cluster="NEW", accept_loss=True, cluster="")
            )
            yield Check(title, "error", says, try_)
        except ZraftError as error:
            says = f"{files} were not checked: {error.what}"
            yield Check(title, "warn", says, joined("", error.advice[:1]))
        else:
            yield Check(title, "ok", f"{files} are whole")
