"""Which `ZRAFT_<SECTION>_…` variables the temporary cluster of `zraft run` takes.

The environment is not the cluster's alone: it may also configure the program under test, or the
user's real cluster. So a variable that does not fit gives a warning, and the command runs anyway.
The command itself gets all of them.
"""

from collections.abc import Callable, Mapping

from zraft.config import KEYS
from zraft.errors import did_you_mean
from zraft.inputs.settings import TLS_FILES
from zraft.text import printable

_KNOWN = [f"ZRAFT_{key.replace('.', '_').upper()}" for key in KEYS]
_PREFIXES = tuple({f"ZRAFT_{key.partition('.')[0].upper()}_": None for key in KEYS})
_LISTEN = "ZRAFT_ETCD_LISTEN"
_OF_THE_PORT = [_LISTEN, *(f"ZRAFT_ETCD_{key.upper()}" for key in (*TLS_FILES, "insecure"))]


def usable_variables(environ: Mapping[str, str], warn: Callable[[str], None]) -> dict[str, str]:
    """Return the variables that name a setting, without a fixed port."""
    usable = {}
    for name in sorted(name for name in environ if name.startswith(_PREFIXES)):
        if name.upper() in _KNOWN:
            usable[name.upper()] = environ[name]
        else:  # its value may be a secret of the program
            close = did_you_mean(name, _KNOWN)
            hint = f"; did you mean {close}?" if close else ""
            warn(f"the temporary cluster ignores {printable(name)}, which is no setting{hint}")
    listen = usable.get(_LISTEN, "")
    port = listen.strip().rpartition(":")[2]
    if listen and set(port) != {"0"}:  # that is a real cluster's port, and so is its protection
        ignored = [name for name in _OF_THE_PORT if usable.pop(name, None) is not None]
        warn(f"the temporary cluster ignores {', '.join(ignored)}: it takes only free ports")
        if port.isdecimal():  # or etcd's clients would turn to their default, the real cluster
            usable[_LISTEN] = "0"
    return usable
