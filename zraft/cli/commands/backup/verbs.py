"""`zraft backup`: save the state of a cluster in one file, and create a new cluster from it."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

from zraft import clock
from zraft.advice import suggest
from zraft.cli.commands.backup.contents import (
    backup_document,
    key_documents,
    print_backup,
    print_rows,
)
from zraft.cli.commands.backup.etcd_snapshots import etcd_document, etcd_rows, etcd_warnings
from zraft.cli.commands.backup.importing import import_database
from zraft.cli.commands.backup.restore import RestoreFlags, restore_backup
from zraft.cli.commands.backup.streams import input_file, refuse_url, writes_stdout
from zraft.cli.commands.cluster.group import UP_TIMEOUT_MS, Listen
from zraft.cli.commands.cluster.up import Absent, Directory, Host, Http, Nodes
from zraft.cli.errors import EXIT_OK
from zraft.cli.options import CommandContext, command, noun
from zraft.cli.output import join_and
from zraft.cli.parameters import argument, option, switch
from zraft.cli.shared.etcd_flags import Etcd, EtcdCa, EtcdCert, EtcdInsecure, EtcdKey
from zraft.cli.stdout import reserved_stdout
from zraft.errors import ControlError

app = noun(
    "backup",
    "Copy a cluster continuously or into one file, and create a new cluster of any size from that.",
    [
        "zraft backup follow s3://backups/prod",
        "zraft backup save monday.zbak",
        "zraft backup verify monday.zbak",
        "zraft backup restore monday.zbak -C again -n 3 --yes",
    ],
)

# These are text, because a Path cannot tell "./-" from "-".
File = Annotated[str, argument("FILE", "The backup; - is standard input.")]
SkipHashCheck = Annotated[
    bool,
    switch("Accept etcd's member/snap/db, which has no hash, or a Database with damaged rows."),
]


@command(
    app,
    "backup save",
    examples=["zraft backup save monday.zbak", "zraft backup save - | gzip > monday.zbak.gz"],
)
def save(
    run: CommandContext, path: str = argument("FILE", "A new file; - is standard output.")
) -> None:
    """Save the state of a running cluster in a file.

    The backup holds every write that was acknowledged before the command started.
    """
    from zraft.client.sync.client import Client
    from zraft.cluster.backup.save import BackupStream, SaveSpec, commit_barrier, save_cluster
    from zraft.cluster.connect.view import ClusterView

    refuse_url(path, suggest("backup follow s3://BUCKET/PREFIX", note="keeps a copy in S3"))
    begun_ms = clock.now_ms()
    view = ClusterView.open(run.cluster, run.environ)
    if is_stream := writes_stdout(run, path):
        run.with_resource(reserved_stdout(run.out))
    destination = BackupStream(run.out.stdout.buffer) if is_stream else Path(path).absolute()
    with run.out.working("saving"), Client(run.cluster, environ=run.environ) as client:
        where = commit_barrier(client, run.timeout_ms(UP_TIMEOUT_MS))
    spec = SaveSpec(path=destination, node=where.node, index=where.index, begun_ms=begun_ms)
    backup, node, uninformed = save_cluster(view, spec, run.out)
    document = {
        "schema": "zraft.backup.save/1",
        "ok": True,
        **backup_document(backup),
        "node": node,
        "uninformed_hosts": uninformed,
        "elapsed_ms": clock.now_ms() - begun_ms,
    }

    def human() -> None:
        meta = backup.meta
        say = run.out.message if is_stream else run.out.line
        target = "to standard output" if is_stream else backup.path
        say(
            f"saved {target} from {node}'s disk: consistent at index {meta.index}"
            f" (term {meta.term}), {meta.size_bytes} bytes, {document['elapsed_ms']}ms"
        )
        if backup.origin.settings is None:
            run.out.message("the settings are not in it; that needs 0.6.0 on all hosts")
        if uninformed:
            run.out.message(f"the metrics of {join_and(uninformed)} do not show this backup")
        if not is_stream:
            run.out.hint("check it: " + suggest("backup verify", path))

    run.out.result(document, human)


@command(app, "backup verify", examples=["zraft backup verify monday.zbak"])
def verify(
    run: CommandContext,
    path: File,
    skip_hash_check: SkipHashCheck = False,
    extract: Path | None = option(
        "DIR", "Put the files of each zraft.Database into this new directory."
    ),
) -> int:
    """Check every byte of a backup, load it, and compare its digest. Exit 65 if it is damaged.

    For a snapshot of etcd, it checks the hash, and says what a restore takes and leaves out.
    """
    from zraft.cluster.backup.scratch import scratch_directory

    if extract is not None and extract.exists():
        raise ControlError(f"{extract} exists", try_="--extract with the name of a new directory")
    extract = extract and extract.absolute()  # a class may change the directory when it is imported
    with input_file(run, path, scratch_directory) as file:
        return _verify(run, file, extract, skip_hash_check=skip_hash_check)


def _verify(run: CommandContext, path: Path, extract: Path | None, *, skip_hash_check: bool) -> int:
    from zraft.cluster.backup.backups import has_digest, keys_in
    from zraft.cluster.backup.sources import read_source

    source = read_source(path, run.out, skip_hash_check=skip_hash_check, extract=extract)
    backup, etcd = source.backup, source.etcd
    document = {
        "schema": "zraft.backup.verify/1",
        "ok": True,
        **backup_document(backup),
        "keys": [] if etcd else key_documents(keys_in(backup)),
        "compared": "state" if has_digest(backup) else "results",
        "etcd": etcd_document(etcd),
    }
    if extract is not None:
        files = sorted(extract.rglob("*"))
        document["extracted"] = [str(file) for file in files if file.is_file()]
    if etcd is None:
        run.out.result(document, lambda: print_backup(document, run.out))
        return EXIT_OK
    document["compared"] = "hash" if etcd.snapshot.sha256 else "structure"
    run.out.result(document, lambda: print_rows(etcd_rows(etcd), run.out))
    for warning in etcd_warnings(etcd):
        run.out.warning(warning)
    return EXIT_OK


@command(
    app,
    "backup restore",
    examples=[
        "zraft backup restore monday.zbak -C again -n 3 --yes",
        "zraft backup restore monday.zbak --with-settings --host 10.0.0.1",
        "zraft backup restore monday.zbak --with-settings --hosts hosts.toml",
        "zraft backup restore snapshot.db --etcd 2379",
        "zraft backup restore app.sqlite --object app:Shop",
    ],
    groups={
        "The new cluster": "--nodes --dir --with-settings --yes",
        "The data": "--object --with-users --skip-hash-check --revision-above --small-leap",
        "Network and several hosts": "--host --listen --hosts --absent --http",
        "The etcd API": "--etcd --etcd-cert --etcd-key --etcd-ca --etcd-insecure",
    },
)
def restore(
    run: CommandContext,
    path: File,
    nodes: Nodes = None,
    with_settings: bool = switch("Use the backup's settings, not your usual ones."),
    host: Host = None,
    listen: Listen = None,
    hosts: Path | None = option("FILE", "Restore onto the hosts in this file, from the first."),
    absent: Absent = None,
    directory: Directory = None,
    http: Http = None,
    etcd: Etcd = None,
    etcd_cert: EtcdCert = None,
    etcd_key: EtcdKey = None,
    etcd_ca: EtcdCa = None,
    etcd_insecure: EtcdInsecure = False,
    skip_hash_check: SkipHashCheck = False,
    with_users: bool = switch("Take etcd's users and roles even if its authentication was off."),
    kind: str | None = option(
        "MODULE:CLASS", "Import an SQLite file into this zraft.Database.", names="--object"
    ),
    revision_above: int | None = option("N", "Continue above this revision.", min=0, max=1 << 62),
    small_leap: bool = switch("Keep revisions below 10^14, for a backup before 0.7.0."),
    yes: bool = switch("Do it without asking."),
) -> None:
    """Create a new cluster from a backup and start it. It gets a new cluster id.

    It prints the settings that differ from the backup's, and the access keys that are valid again.
    The file may also be a snapshot of etcd, whose keys and leases it takes. With --object, it is an
    SQLite database, whose rows that class gets.
    """
    from zraft.cluster.backup.scratch import scratch_directory, scratch_path

    flags = RestoreFlags(
        nodes=nodes,
        with_settings=with_settings,
        host=host,
        listen=listen,
        hosts=hosts,
        absent=absent or (),
        dir=directory and str(Path(directory).absolute()),  # before a class changes the directory
        http=http,
        etcd=etcd,
        etcd_cert=etcd_cert,
        etcd_key=etcd_key,
        etcd_ca=etcd_ca,
        etcd_insecure=etcd_insecure,
        skip_hash_check=skip_hash_check,
        revision_above=revision_above,
        small_leap=small_leap,
        with_users=with_users,
        object=kind,
    )
    create = restore_backup if kind is None else import_database
    # An interrupted restore needs the same path again. No cluster's name has a plus sign.
    scratch = Path(f"{scratch_path(run.directory, flags.dir)}+input").absolute()
    with input_file(
        run, path, lambda: scratch_directory(scratch, run.out), wants_sqlite=kind is not None
    ) as file:
        create(run, file, flags, confirmed=yes)
