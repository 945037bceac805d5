"""Refuses a release that the platform could not complete, whatever its image has."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping

from zraft.advice import suggest
from zraft.errors import ConfigError

REPLICAS_VARIABLE = "ZRAFT_REPLICAS"
_POD = re.compile(r"(.+)-(?P<ordinal>\d+)\.\1\.")  # the chart's NAME-0.NAME.NAMESPACE.svc


def check_same_classes(by_host: Mapping[str, list[str]], preferred: Collection[str]) -> None:
    """Raise ConfigError if hosts name different classes: they would never have one build."""
    # Of a class that moves to another module, only the last name is advised.
    ranked = sorted((name in preferred, name) for names in by_host.values() for name in names)
    wanted = {name.rpartition(":")[2]: name for _, name in ranked}.values()
    missing = [(host, name) for host in by_host for name in wanted if name not in by_host[host]]
    if missing:
        raise ConfigError(
            "the hosts name different classes",
            why="; ".join(f"{host} lacks {name}" for host, name in missing),
            try_=tuple(suggest("cluster up", object=name, on=host) for host, name in missing),
        )


def check_replicas(text: str, host_by_voter: Mapping[str, str]) -> None:
    """Raise ConfigError if this number of pods leaves out the host of a voter."""
    if not text.isdecimal():
        raise ConfigError(f"{REPLICAS_VARIABLE} is {text!r}", try_="give the number of pods")
    hosts = {*host_by_voter.values()}
    # A StatefulSet stops its highest ordinals, even if a lower one has no voter.
    pods = filter(None, map(_POD.match, hosts))
    needed = max((int(pod["ordinal"]) + 1 for pod in pods), default=len(hosts))
    if int(text) < needed:
        raise ConfigError(
            f"a release with replicas={text} would stop a voter",
            why="\n".join(f"{name} votes on {host}" for name, host in host_by_voter.items()),
            try_=(
                f"set replicas to {needed}; in place of a rollback, release the old image",
                suggest(
                    "node remove NODE", on="a host", note="for each of the last pods, to scale down"
                ),
            ),
        )
