"""A tenant with the access file of a user, on real nodes: commands, recipes and revocations."""

import re
from pathlib import Path

import pytest

import zraft
from tests.cluster.harness import wait_until
from tests.cluster.in_process import run_in_process
from tests.cluster.machines import machines
from zraft.client.recipes.wait_queue import KINDS
from zraft.etcd.passwords import verify_password
from zraft.machine.kv.commands import encode_get
from zraft.machine.rights import messages as m
from zraft.protocol.client import ANONYMOUS, Consistency, Flag, as_user
from zraft.protocol.entries import pack

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


class Site:
    """A host with a cluster, and a laptop that has a context for each key."""

    def __init__(self, host, laptop):
        self.host, self.laptop = host, laptop

    def owner(self, line, expect=0):
        return self.host.zraft(*line.split(), expect=expect)

    def client(self, name, flags):
        (self.host.home.parent / f"{name}.zraft").write_text(self.owner(f"key add {name} {flags}"))
        self.laptop.zraft("cluster", "use", f"{name}.zraft")
        return zraft.Client(name, environ=self.laptop.environ, timeout=20)

    def tenant(self, name):
        grant = f"role grant {name} readwrite --prefix {name}/ --names {name}-"
        for line in f"user add {name}", f"role add {name}", grant, f"user grant {name} {name}":
            self.owner(line)
        return self.client(name, f"--user {name}")


@pytest.fixture(scope="module")
def site():
    with machines(2, in_process=True) as (host, laptop):
        host.zraft("cluster", "up", "-n", "3", "--host", host.address, "--http", "off")
        yield Site(host, laptop)


def test_a_tenant_has_its_keys_and_recipes_and_no_others(site):
    with site.tenant("a") as client:
        for node in "n1", "n2", "n3":
            client.once().kv.put("a/k", node, ttl=60, at=node)
            with pytest.raises(zraft.PermissionDenied):
                client.kv.put("b/k", "", at=node)
        with client.cache("a/") as cache:
            assert cache.get("k") == b"n3"
        with client.lock("a-1"), client.semaphore("a-1", 2), client.rwlock("a-1").write():
            assert client.election("a-1").run(lambda _: client.counter("a-1").add()) == 1
        with client.party("a-1"), client.double_barrier("a-1", 1):
            client.barrier("a-1").hold()
        client.queue("a-1").put("job")
        with client.queue("a-1").consume() as job:
            assert job.value == "job"
        for denied in (
            lambda: client.kv.scan(""),
            lambda: next(iter(client.kv.watch("b"))),
            lambda: client.lock("b-1").__enter__(),
            lambda: client.cache("b/").__enter__(),
            client.kv.leases,
        ):
            with pytest.raises(zraft.PermissionDenied):
                denied()
    assert "readwrite  prefix a/\n" in site.laptop.zraft("user", "show", "-C", "a")
    assert "a/k" in site.laptop.zraft("kv", "export", "a/", "-C", "a")
    assert "leader" in site.laptop.zraft("cluster", "status", "-C", "a")


def test_a_tenants_names_cover_all_keys_of_its_queue_but_no_other_dead_queue(site):
    with site.tenant("jobs") as client:
        queue = client.queue("jobs-1")
        queue.put("delayed", delay=0.5, id="once")
        for options in ({"backoff": 0.01}, {"max_attempts": 2, "dead": "others"}):
            with pytest.raises(ConnectionError), queue.consume(**options):
                raise ConnectionError
        with pytest.raises(zraft.PermissionDenied):
            queue.consume(max_attempts=2, dead="others").__enter__()
        with pytest.raises(zraft.TimedOut):
            queue.consume(max_attempts=2, timeout=0).__enter__()
        with client.queue("jobs-1.dead").consume(timeout=0) as job:
            assert job.value == "delayed"
        with queue.every(3600, "periodic"), queue.consume() as job:
            assert job.value == "periodic"
        job_id = queue.put("has a result", priority=1)
        with pytest.raises(zraft.PermissionDenied), queue.consume(backoff=600) as job:
            job.on_ack.put("sent/1", "")
        assert queue.job(job_id).state == "delayed"
        assert "PermissionDenied" in queue.job(job_id).error
    assert "queue list PREFIX" in site.laptop.zraft("queue", "list", "-C", "jobs", expect=2)
    assert "jobs-1" in site.laptop.zraft("queue", "list", "jobs-", "-C", "jobs")


def test_rights_to_jobs_and_claims_are_enough_to_drain_a_queue_with_a_failing_job(site):
    with site.tenant("drain") as client:
        for part in ("job", "claim"):
            site.owner(f"role grant drain readwrite --prefix zraft/queue/mail/{part}/")
        site.owner("kv put zraft/queue/mail/job/1 7")
        queue = client.queue("mail")
        for _ in range(4):
            with pytest.raises(ConnectionError), queue.consume():
                raise ConnectionError
        with queue.consume() as job:
            assert job.attempt == 5
        with pytest.raises(zraft.PermissionDenied):
            queue.consume().__enter__()
        for number in range(4):
            client.kv.put(f"zraft/queue/mail/job/{number}", "7")
        queue.work(id, burst=True)
        assert queue.size() == 0
        with pytest.raises(zraft.PermissionDenied):
            client.queue("other").work(id, concurrency=2)


def test_names_cover_every_kind_of_recipe():
    client = Path(zraft.__file__).parent / "client"
    files = [file for layer in ("aio", "recipes") for file in (client / layer).rglob("*.py")]
    source = "".join(map(Path.read_text, files))
    assert {*re.findall(r'(?:recipe_prefix\(|    kind = )"(\w+)"', source)} == {*KINDS}


def test_only_a_host_names_a_user_and_only_admins_manage(site):
    with (
        site.client("plain", "--role client") as plain,
        site.client("ops", "--role admin"),
        site.tenant("b") as tenant,
    ):
        with pytest.raises(zraft.PermissionDenied):
            tenant.call(encode_get(b"x"), Consistency.STALE, flags=as_user(ANONYMOUS))
        plain.call(encode_get(b"x"), Consistency.STALE, flags=as_user(999))
    for words in ("user", "list"), ("user", "add", "new"):
        for name in "b", "plain":
            assert "permission denied" in site.laptop.zraft(*words, "-C", name, expect=2)
        site.laptop.zraft(*words, "-C", "ops")
    site.laptop.zraft("key", "add", "more", "-C", "b", expect=2)
    listed = site.laptop.json("key", "list", "-C", "b")["keys"]
    assert [key["label"] for key in listed if key["role"] != "host"] == ["b"]


def test_commands_name_the_user_of_a_key(site):
    site.owner("user add named")
    site.client("web", "--user named").close()
    assert site.laptop.zraft("cluster", "use", "web.zraft") == "web: 1 host, user named\n"
    assert re.search(r"web +user:named ", site.owner("key list"))
    assert re.search(r"web +user:\d+ ", site.laptop.zraft("key", "list", "-C", "web"))


@pytest.mark.thorough
def test_a_revocation_ends_a_watch_a_waiting_lock_and_a_held_one(site):
    with site.tenant("c") as client:
        owner = zraft.Client(environ=site.host.environ, timeout=20)
        with owner, owner.lock("c-taken"):
            revision = client.kv.put("c/k", "").revision
            events = iter(client.kv.watch("c/k", from_revision=revision))
            next(events)
            held = client.lock("c-held", ttl=3).__enter__()
            waiting = site.laptop.start("lock", "-C", "c", "c-taken", "--", "true")
            queue = "zraft/lock/c-taken/"
            wait_until(
                "it waits", lambda: len(owner.kv.scan(queue)) == 2 or None, timeout_ms=20_000
            )
            site.owner("user revoke c c")
            with pytest.raises(zraft.PermissionDenied):
                next(events)
            assert b"permission denied" in waiting.communicate(timeout=20)[1]
            assert held.lost.wait(20)
            with owner.lock("c-held", timeout=20):
                pass


def test_the_key_of_a_deleted_user_does_not_return_with_its_name(site):
    with site.tenant("d") as client:
        for line in "user delete d", "user add d", "user grant d root":
            site.owner(line)
        with pytest.raises(zraft.PermissionDenied):
            client.once().kv.put("d/k", "")


def test_a_password_is_stored_as_a_hash_and_shown_nowhere(site):
    def run(line, stdin):
        return run_in_process(line.split(), site.host.environ, stdin=stdin).returncode

    assert [run("user add e --password", text) for text in (b"\n", b"a\nb", b"old")] == [2, 2, 0]
    assert run("user passwd e", "\ufeffsésame \r\n".encode()) == 0
    with zraft.Client(environ=site.host.environ) as owner:
        body = owner.call(pack(m.GetUser("e")), Consistency.LINEARIZABLE, flags=Flag.USERS).body
    assert verify_password("sésame ".encode(), m.decode_answer(body, m.UserInfo).user.password_hash)
    lines = "user show e --json", "user list --json", "node inspect leader wal", "logs tail -ldebug"
    shown = "".join(map(site.owner, lines))
    assert "SetPassword" in shown
    assert "$2a$" not in shown


@pytest.mark.thorough
def test_a_role_is_found_only_by_its_exact_name(site):
    site.owner("user add cased")
    site.owner("role add Till")
    for line in ("user grant cased till", "user grant cased Root", "role delete TILL"):
        site.owner(line, expect=4)
    site.owner("role add till")
    site.owner("role add TILL")
    site.owner("role grant Till read --key k")
    assert "0 rights" in site.owner("role show till")
    site.owner("user grant cased Till")
    assert site.host.json("user", "show", "cased")["roles"] == ["Till"]


@pytest.mark.thorough
def test_a_name_with_a_space_and_a_password_that_is_not_utf_8_get_a_warning(site):
    def warnings(*words, stdin=b""):
        done = run_in_process(words, site.host.environ, stdin=stdin)
        assert done.returncode == 0
        return done.stderr

    assert b"space" in warnings("user", "add", "h ")
    assert b"not UTF-8" in warnings("user", "passwd", "h ", stdin="Kälte".encode("cp1252"))
    assert b"warning" not in warnings("user", "passwd", "h ", stdin="Kälte".encode())


@pytest.mark.thorough
def test_a_refusal_names_the_missing_right_and_the_logs_have_the_trail(site):
    with site.tenant("i") as client, site.client("viewer", "--role reader") as viewer:
        for node in "n1", "n2", "n3":  # two of them pass on the leader's note
            with pytest.raises(zraft.PermissionDenied, match='i needs write on the key "payroll"'):
                client.kv.put("payroll", "confidential", at=node)
        with pytest.raises(zraft.Unsupported):
            viewer.kv.put("payroll", "confidential")
    assert "revoked viewer (reader)" in site.owner("key revoke viewer")
    assert "revoked i (user:i)" in site.owner("key revoke i")
    site.owner("cluster status")  # the nodes write the lines that they have buffered
    logs = site.owner("logs tail -l trace -n 1000")
    assert 'refused put of i, which needs write on the key "payroll"' in logs
    assert 'refused put of (key viewer), which needs write on the key "payroll"' in logs
    assert 'add key "i", with the role user:i' in logs
    assert 'revoke key "viewer", with the role reader' in logs
    assert "confidential" not in logs


@pytest.mark.thorough
def test_the_watch_of_a_revoked_key_gets_no_later_value(site):
    with (
        site.client("leaked", "--role client") as leaked,
        zraft.Client(environ=site.host.environ, timeout=20) as owner,
    ):
        revision = owner.kv.put("rotated", "first").revision
        events = iter(leaked.kv.watch("rotated", from_revision=revision, timeout=2))
        next(events)
        owner.kv.put("rotated", "second")  # its answer comes through a subscription
        next(events)
        site.owner("key revoke leaked")
        owner.kv.put("rotated", "secret")
        with pytest.raises(zraft.Unavailable):
            next(events)


def test_mistakes_get_advice(site):
    site.owner("role add f")
    site.owner("role grant f read --range a c --key k --object shop:Stock")
    for line, code, advice in [
        ("role add f", 5, "zraft role show f"),
        ("role grant f raed --key k", 2, "read"),
        ("role grant f read", 2, "--prefix"),
        ("role grant f read --range c a", 2, "holds no key"),
        ("role revoke f --key k --key b", 4, "the very range"),
        ("role show none", 4, "zraft role list"),
        ("role grant-permission f", 2, "zraft role grant"),
        ("user add f:secret", 2, "--password"),
        ("user add \udcff", 2, "UTF-8"),
        ("user show", 4, "name a user"),
        ("user enable-auth", 2, "zraft -C default user grant root root"),
        ("key add f --user none", 4, "zraft user list"),
        ("key add f --user f --role admin", 2, "excludes"),
    ]:
        assert advice in site.owner(line, code), line
    site.owner("role revoke f --key k")
    assert "range a c\n  read       key zraft/object/Stock\n" in site.owner("role list")


@pytest.mark.thorough
def test_users_survive_a_restart_and_a_restore(site):
    with site.tenant("g") as client:
        for line in "snapshot take all", "backup save users.backup", "cluster restart":
            site.owner(line)
        client.once().kv.put("g/k", "")
        with pytest.raises(zraft.PermissionDenied):
            client.kv.get("x")
    site.owner("backup restore users.backup -C restored -n 1 --yes")
    for line in "user list", "role list":
        assert site.owner(f"{line} -C restored") == site.owner(line)
