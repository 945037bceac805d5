"""Members that share an address. At most one of them can run, yet each counts towards quorums."""

from __future__ import annotations

from itertools import combinations

from zraft.advice import Text, suggest
from zraft.topology.addresses import host_and_port
from zraft.topology.paths import ClusterFile


def duplicate_warnings(file: ClusterFile) -> list[Text]:
    """Return a warning for each pair of members with a port in common."""
    places = {member.name: file.address(member.name).at(file.numbers) for member in file.members}
    places |= {member.name: file.reach(member) for member in file.elsewhere}
    return [
        f"{one} and {other} are both at {host_and_port(place.host, place.first_port)};"
        " remove the one that is lost: " + suggest("node remove NAME", cluster=file.name)
        for (one, place), (other, other_place) in combinations(sorted(places.items()), 2)
        if place.overlaps(other_place)
    ]
