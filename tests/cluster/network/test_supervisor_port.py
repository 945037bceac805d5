"""The supervisor's port for other hosts: whom it obeys, and how a copy of a host finds out."""

import os
import shutil
import socket
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
import zmq

from tests.cluster.supervised import Home, home
from tests.support.ports import own_address
from zraft.cluster.connect.supervisors.remote import Host, ask_hosts
from zraft.cluster.provision.keyring import authorize_keys, revoke_keys
from zraft.errors import EXIT_LOCKED, SupervisorError
from zraft.protocol.node import ControlFailure, NewKey
from zraft.protocol.supervisor import Act, ActReply, AskToJoin, GetTable, TableReply
from zraft.topology.addresses import tcp_endpoint
from zraft.topology.keys import KeyPair, Role, new_key_pair, write_key_pair
from zraft.transport.control import ControlSockets
from zraft.transport.tcp import connect
from zraft_supervisor.inviting import MAX_OFFERS

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.needs("linux")]

ADDRESS = own_address(1)


@pytest.fixture
def place() -> Iterator[Home]:
    """A cluster of one node that listens at an address of its own."""
    with home() as found:
        found.up(host=ADDRESS)
        yield found


def endpoint(place: Home) -> str:
    """Return where other hosts reach the supervisor."""
    file = place.cluster().file
    return tcp_endpoint(file.host, file.base_port, file.key)


def sockets_with(keys: KeyPair, directory: Path) -> ControlSockets:
    """Return connections that prove these keys."""
    directory.mkdir()
    write_key_pair(directory, keys)
    return ControlSockets(directory)


def test_a_host_obeys_its_own_key_and_administrators(place: Home, tmp_path: Path) -> None:
    """A stranger gets no answer, an invitation a refusal; a revoked key is out at once."""
    port = endpoint(place)
    with ControlSockets(place.directory) as ours:
        reply = ours.ask_supervisors({port: GetTable()}).finish(5_000)[port]
        assert isinstance(reply, TableReply)
        assert [row.name for row in reply.rows] == ["n1"]
    admin, guest, stranger = new_key_pair(), new_key_pair(), new_key_pair()
    for pair, role in ((admin, Role.ADMIN), (guest, Role.JOIN)):
        new = NewKey(key=pair.public.hex(), role=role, label=role, for_ms=60_000)
        authorize_keys(place.cluster(), [new], 10_000)
    with sockets_with(stranger, tmp_path / "s") as theirs:
        assert theirs.ask_supervisors({port: GetTable()}).finish(500) == {}
    with sockets_with(guest, tmp_path / "g") as theirs:
        refusal = theirs.ask_supervisors({port: GetTable()}).finish(5_000)[port]
        assert isinstance(refusal, ControlFailure)
        assert "its role is join" in refusal.why
    with sockets_with(admin, tmp_path / "a") as theirs:
        host = Host(ADDRESS, port, ("n1",))
        asked = ask_hosts(theirs, {host: Act(action="restart", names=["n1"])})
        done = asked.finish(10_000)[host]
        assert isinstance(done, ActReply)
        assert done.results[0].failure is None
        place.cluster().wait_for(["leader"])
        revoke_keys(place.cluster(), Role.ADMIN, 10_000)
        refusal = theirs.ask_supervisors({port: GetTable()}).finish(5_000)[port]
        assert isinstance(refusal, ControlFailure)
        assert "revoked" in refusal.why


@pytest.mark.thorough
def test_an_invited_host_can_neither_end_a_supervisor_nor_fill_it(place: Home) -> None:
    """A key that is none, and more calls than it makes at one time."""
    guest = new_key_pair()
    new = NewKey(key=guest.public.hex(), role=Role.JOIN, label="", for_ms=60_000)
    authorize_keys(place.cluster(), [new], 10_000)
    nowhere = AskToJoin(address=f"{own_address(2)}:21000/0", key=guest.public.hex())
    requests = [msgspec.structs.replace(nowhere, key="zz")] + [nowhere] * (MAX_OFFERS + 1)
    with zmq.Context() as context, context.socket(zmq.DEALER) as dealer:
        dealer.set(zmq.LINGER, 0)
        connect(dealer, endpoint(place), guest)
        for request in requests:
            dealer.send(msgspec.json.encode(request))
        answers: list[str] = []
        while len(answers) < len(requests) and dealer.poll(10_000):
            answers.append(msgspec.json.decode(dealer.recv(), type=ControlFailure).message)
    assert answers[:2] == ["not a request", "too many concurrent join requests"]
    assert len(answers) == len(requests)


@pytest.mark.thorough
def test_a_copy_finds_the_original_and_starts_nothing(place: Home, tmp_path: Path) -> None:
    """Whoever restores a host's directory elsewhere is told so; the original serves on."""
    ignored = shutil.ignore_patterns("lock", "*.tmp")  # the running processes rename those
    shutil.copytree(place.directory, place.state / "copy", ignore=ignored)
    other = Home(Path(os.path.realpath(tmp_path)))
    shutil.move(place.state / "copy", other.directory)
    try:
        with pytest.raises(SupervisorError, match="with this host's key answers") as caught:
            other.up()
        assert caught.value.exit_code == EXIT_LOCKED
        assert [row.pid for row in other.cluster().table().values()] == [None]
    finally:
        other.cluster().down(here=True)
    place.cluster().wait_for(["leader"])


@pytest.mark.thorough
def test_a_supervisor_that_is_killed_listens_again(place: Home) -> None:
    """The next one takes the node over, and the port."""
    pid = place.cluster().table()["n1"].pid
    place.end_supervisor()
    place.cluster().act("resume", ["n1"])
    with ControlSockets(place.directory) as ours:
        port = endpoint(place)
        reply = ours.ask_supervisors({port: GetTable()}).finish(5_000)[port]
    assert isinstance(reply, TableReply)
    assert reply.rows[0].pid == pid


@pytest.mark.thorough
def test_a_port_that_is_taken_stops_no_command_that_ends_nodes(place: Home) -> None:
    """`down` works all the same; `up` names who has the port."""
    file = place.cluster().file
    place.cluster().down()
    with socket.socket() as squatter:
        squatter.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        squatter.bind((ADDRESS, file.base_port))
        squatter.listen()
        with pytest.raises(SupervisorError, match=str(file.base_port)) as caught:
            place.up()
        assert caught.value.exit_code == EXIT_LOCKED
        place.cluster().down()
    place.up()
