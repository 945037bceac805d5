"""What a wrong command probably means. This only advises: nothing here is an alias."""

from collections.abc import Sequence
lazy from difflib import SequenceMatcher

from zraft.errors import did_you_mean

_GUESSES = {
    "backup restore": "snapshot restore",
    "backup restore FILE": "backup restore -f, backup restore --file",
    "backup save": "snapshot save, save, bgsave, backup create, backup store",
    "backup verify": "snapshot status, backup status, backup show, backup inspect",
    "bench run": "check perf, benchmark",
    "call": "exec, eval",
    "cluster down": "stop, shutdown, cluster stop, cluster kill, cluster shutdown, compose down",
    "cluster down --purge -C NAME": "cluster rm, cluster delete, cluster destroy, cluster reset,"
    " cluster down -v, cluster down --volumes",
    "cluster list": "cluster ls, context, config get-contexts",
    "cluster restart --rolling": "rollout restart",
    "cluster status": "ps, info, ping, health, leader, alarm, endpoint, cluster-info, compose ps,"
    " rollout, cluster ps, cluster info, cluster health, cluster leader, cluster nodes,"
    " cluster restarts, host status",
    "cluster status --exit-code": "is-active, is-failed",
    "cluster status --watch": "top, stats, cluster status -w, node list -w, node list --watch",
    "cluster up": "start, create, cluster start, cluster create, cluster init, compose up,"
    " cluster up --detach",
    "cluster up --config FILE": "cluster up -f, cluster up --file",
    "cluster up -n N": "cluster up --replicas, cluster up --scale",
    "config show": "config get, config view",
    "elect NAME -- COMMAND": "kv elect",
    "fault heal --all": "network connect, fault clear",
    "fault isolate": "network disconnect, node isolate",
    "host install": "enable",
    "kv compact REVISION": "compaction, kv compaction",
    "kv count": "dbsize",
    "kv delete --prefix PREFIX": "kv delete-prefix",
    "kv delete KEY": "del, unlink, kv del, kv remove",
    "kv get": "exists, mget, kv exists, kv read, kv show",
    "kv incr KEY --by N": "incrby, decr, decrby, kv decr",
    "kv ls": "keys, kv keys, kv list",
    "kv put KEY VALUE": "set, mset, kv set, kv write",
    "kv put KEY VALUE --ttl TIME": "setex, expire, kv expire",
    "kv cas KEY --set VALUE --expect-absent": "setnx, kv mk",
    "kv scan PREFIX": "kv range",
    "kv watch": "monitor, subscribe",
    "kv watch PREFIX -- COMMAND": "kv exec-watch",
    "lease": "kv lease",
    "lease renew LEASE --keep-alive": "lease keep-alive, lease keepalive",
    "lease show LEASE": "lease timetolive, lease ttl",
    "lock NAME -- COMMAND": "kv lock",
    "logs tail": "log, events, journal, get events, cluster logs, compose logs, logs show,"
    " logs tail -t, logs tail --timestamps",
    "logs tail NODE": "node logs, node log, logs tail --node, logs tail -u, logs tail --unit",
    "logs tail -e 'election.*'": "election, elections",
    "logs tail -f": "logs follow, logs tail -w, logs tail --watch",
    "logs tail -l LEVEL": "logs tail -p, logs tail --priority",
    "logs tail -n N": "logs tail --tail",
    "logs tail -n 1000 | grep TEXT": "logs grep, logs tail --grep, logs tail -g",
    "node add": "member add, scale, cluster scale, node create",
    "node inspect": "describe, node describe, node show, node info",
    "node kill NODE --signal KILL": "node kill -9, node kill -s",
    "node kill NODE --wait": "node kill -w",
    "node list": "member, members, nodes, list-units, get nodes, get node, get pods, node ls,"
    " ls, node ps, node status, node addr, node restarts, cluster members",
    "node promote": "member promote",
    "node remove": "rm, member remove, delete node, node rm, node delete",
    "node restart all": "node restart --all",
    "node resume": "unpause, node unpause",
    "node start": "node up",
    "node start all": "node start --all",
    "node stop": "node down, drain, node drain",
    "node stop all": "node stop --all",
    "node transfer-leadership --to NODE": "move-leader, failover, cluster failover, node transfer",
    "queue cancel NAME JOB": "queue revoke",
    "queue purge NAME": "queue empty",
    "queue retry NAME JOB": "queue requeue",
    "queue show NAME": "queue jobs",
    "queue work NAME MODULE:FUNCTION": "queue worker, worker",
    "role grant": "role grant-permission",
    "role revoke": "role revoke-permission",
    "role show": "role get",
    "snapshot take all": "defrag, snapshot create",
    "sqlite drop NAME": "sqlite delete, sqlite remove, sqlite rm",
    "sqlite export NAME FILE": "sqlite backup, sqlite dump",
    "sqlite import NAME FILE": "sqlite load, sqlite restore",
    "sqlite shell NAME": "sqlite3, dbshell, sqlite query, sqlite exec, sqlite sql",
    "user disable-auth": "auth disable",
    "user enable-auth": "auth enable",
    "user grant": "user grant-role",
    "user list": "auth",
    "user revoke": "user revoke-role",
    "user show": "user get",
    "version": "-v, -V",
    # Flags of any command
    "--cluster": "--context, --namespace, --project-name, --name",
    "--output": "--format, --write-out, -w",
    "--timeout": "--command-timeout, --dial-timeout, --request-timeout",
    "--yes": "-y, -f, --force",
}
"""Our words, and those of docker, kubectl, systemctl, etcdctl, redis-cli and task queues."""
EQUIVALENTS = {guess: ours for ours, guesses in _GUESSES.items() for guess in guesses.split(", ")}

_LOOKING = frozenset(
    "cat check count describe diff dump events explain get health history info inspect list log"
    " logs ls print ps query read report scan search show stat state stats status tail top usage"
    " validate verify version view watch".split()
)
"""Verbs that promise to change nothing."""
_OVERVIEWS = ("status", "list", "ls", "show")
MIN_TYPO_LIKENESS = 0.75  # one wrong letter of four


def equivalent(words: Sequence[str]) -> str | None:
    """Return zraft's command for the other tool's command that `words` begin with."""
    return EQUIVALENTS.get(" ".join(words[:2])) or EQUIVALENTS.get(words[0])


def by_spelling(noun: Sequence[str], word: str, verbs: Sequence[str]) -> str | None:
    """Return the command for a misspelt verb. `noun` is empty for the program's own verbs."""
    swapped = [verb for verb in verbs if sorted(verb) == sorted(word)]  # `strat` is not `stat`
    nearest = did_you_mean(word, swapped or [*verbs, *_LOOKING])
    if nearest is not None and nearest not in verbs:
        # `node stauts` is close to `node start`, but its author only wants to look.
        if ours := equivalent([*noun, nearest]):
            return ours
        if not noun:
            return "cluster status"
        nearest = next((verb for verb in _OVERVIEWS if verb in verbs), None)
    elif nearest and noun and not (swapped or nearest in _LOOKING or _is_typo(word, nearest)):
        return None  # `queue progress` resembles `queue purge`
    return nearest and " ".join([*noun, nearest])


def _is_typo(word: str, verb: str) -> bool:
    if verb.startswith(word) or len(word) == len(verb) == 3:
        return True
    return SequenceMatcher(None, word, verb).ratio() >= MIN_TYPO_LIKENESS


def for_flag(command: Sequence[str], flag: str, known: Sequence[str]) -> str | None:
    """Return one of the `known` long flags, or else a whole command in quotes."""
    ours = EQUIVALENTS.get(" ".join([*command, flag]))
    if ours and not ours.startswith("-"):
        return f'"zraft {ours}"'
    if (ours := EQUIVALENTS.get(flag)) in known:
        return ours
    if " " in flag:  # an argument that begins with a dash
        return None
    nearest = did_you_mean(flag.lstrip("-"), [one.removeprefix("--") for one in known])
    return nearest and f"--{nearest}"
