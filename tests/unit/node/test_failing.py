"""A node that has no free descriptor still tells its supervisor why it ends."""

import json
import resource
from functools import partial
from unittest.mock import Mock

from zraft.node.process import NodeProcess


def test_the_sockets_make_room_for_the_exit_file(tmp_path):
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    free_descriptors = partial(resource.setrlimit, resource.RLIMIT_NOFILE, limits)
    node = Mock(_close_sockets=free_descriptors)
    node._home.locate.return_value = tmp_path
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
    try:
        NodeProcess.fail(node, OSError("Too many open files"))
    finally:
        free_descriptors()
    assert json.loads((tmp_path / "exit.json").read_text())["error"] == "Too many open files"
