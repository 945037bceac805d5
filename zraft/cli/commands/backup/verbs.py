"""`zraft backup`: save the state of a cluster in one file, and create a new cluster from it."""

from functools import partial
from pathlib import Path
from typing import Annotated

from zraft import clock
from zraft.advice import suggest
from zraft.cli.commands.backup.contents import print_verified
from zraft.cli.commands.backup.restore import (
    RestoreFlags,
    SkipHashCheck,
    import_database,
    restore_backup,
)
from zraft.cli.commands.backup.streams import input_file, refuse_url, writes_stdout
from zraft.cli.commands.cluster.group import UP_TIMEOUT_MS
from zraft.cli.options import CommandContext, command, noun
from zraft.cli.output import join_and
from zraft.cli.parameters import argument, option, switch
from zraft.cli.stdout import reserved_stdout
from zraft.errors import ControlError
lazy from zraft.client.sync.client import Client
lazy from zraft.cluster.backup.save import BackupStream, SaveSpec, commit_barrier, save_cluster
lazy from zraft.cluster.backup.scratch import scratch_directory, scratch_path
lazy from zraft.cluster.backup.sources import read_source, verify_result
lazy from zraft.cluster.connect.view import ClusterView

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
    refuse_url(path, suggest("backup follow s3://BUCKET/PREFIX", note="keeps a copy in S3"))
    begun_ms = clock.now_ms()
    view = ClusterView.open(run.cluster, run.environ)
    if is_stream := writes_stdout(run, path):
        run.with_resource(reserved_stdout(run.out))
    destination = BackupStream(run.out.stdout.buffer) if is_stream else Path(path).absolute()
    with run.out.working("saving"), Client(run.cluster, environ=run.environ) as client:
        where = commit_barrier(client, run.timeout_ms(UP_TIMEOUT_MS))
    spec = SaveSpec(path=destination, node=where.node, index=where.index, begun_ms=begun_ms)
    saved = save_cluster(view, spec, run.out)

    def human() -> None:
        say = run.out.message if is_stream else run.out.line
        target = "to standard output" if is_stream else saved.path
        say(
            f"saved {target} from {saved.node}'s disk: consistent at index {saved.index}"
            f" (term {saved.term}), {saved.size_bytes} bytes, {saved.elapsed_ms}ms"
        )
        if hosts := saved.uninformed_hosts:
            run.out.message(f"the metrics of {join_and(hosts)} do not show this backup")
        if not is_stream:
            run.out.hint("check it: " + suggest("backup verify", path))

    run.out.result(saved, human)


@command(app, "backup verify", examples=["zraft backup verify monday.zbak"])
def verify(
    run: CommandContext,
    path: File,
    skip_hash_check: SkipHashCheck = False,
    extract: Path | None = option(
        "DIR", "Put the files of each zraft.Database into this new directory."
    ),
) -> None:
    """Check every byte of a backup, load it, and compare its digest. Exit 65 if it is damaged.

    For a snapshot of etcd, it checks the hash, and says what a restore takes and leaves out.
    """
    if extract is not None and extract.exists():
        raise ControlError(f"{extract} exists", try_="--extract with the name of a new directory")
    extract = extract and extract.absolute()  # a class may change the directory when it is imported
    with input_file(run, path, scratch_directory) as file:
        source = read_source(file, run.out, skip_hash_check=skip_hash_check, extract=extract)
        result = verify_result(source, extract)
    run.out.result(result, lambda: print_verified(result, source.etcd, run.out))
    for warning in source.etcd.warnings() if source.etcd else ():
        run.out.warning(warning)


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
    flags: RestoreFlags,
    yes: bool = switch("Do it without asking."),
) -> None:
    """Create a new cluster from a backup and start it. It gets a new cluster id.

    It prints the settings that differ from the backup's, and the access keys that are valid again.
    The file may also be a snapshot of etcd, whose keys and leases it takes. With --object, it is an
    SQLite database, whose rows that class gets.
    """
    if flags.dir:  # before a class changes the directory
        flags = flags._replace(dir=str(Path(flags.dir).absolute()))
    # An interrupted restore needs the same path again. No cluster's name has a plus sign.
    scratch = Path(f"{scratch_path(run.directory, flags.dir)}+input").absolute()
    make_scratch, is_import = partial(scratch_directory, scratch, run.out), flags.object is not None
    with input_file(run, path, make_scratch, wants_sqlite=is_import) as file:
        (import_database if is_import else restore_backup)(run, file, flags, confirmed=yes)
