"""Whole programs around a client: how they fork, exit, collect garbage and switch greenlets."""

import subprocess
import sys
import textwrap

import pytest

import zraft
from tests.cluster.machines import machines

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

PATCHES = {
    "threads": "",
    "gevent": "from gevent import monkey; monkey.patch_all()",
    "eventlet": "import warnings\n"
    "with warnings.catch_warnings(action='ignore'): import eventlet; eventlet.monkey_patch()",
}
PRELUDE = """
import asyncio, atexit, gc, os, resource, signal, sys, threading, time
import zraft

def until(condition):
    deadline = time.monotonic() + 20
    while not condition():
        assert time.monotonic() < deadline, "it never happened"
        time.sleep(0.01)

def refused(error, call):
    try:
        call()
    except error as caught:
        return caught
    raise AssertionError(f"no {error}")

def together(*works):
    threads = [threading.Thread(target=work) for work in works]
    [thread.start() for thread in threads]
    [thread.join() for thread in threads]

def descriptors():
    return len(os.listdir("/dev/fd"))

def os_threads():
    import psutil
    return psutil.Process().num_threads()
"""
GREEN = ["gevent", pytest.param("eventlet", marks=pytest.mark.thorough)]
green = pytest.mark.parametrize("patch", GREEN)
anyhow = pytest.mark.parametrize("patch", ["threads", *GREEN])


@pytest.fixture(scope="module")
def cluster():
    with zraft.start(nodes=1) as started:
        yield started


@pytest.fixture(scope="module")
def by_name(tmp_path_factory):
    """The environment of a machine without nodes, which knows a cluster by its host's name."""
    with machines(2, in_process=True) as (host, laptop):
        host.zraft("cluster", "up", "-n", "1", "--host", "localhost", "--http", "off")
        file = tmp_path_factory.mktemp("by_name") / "access"
        file.write_text(host.zraft("key", "add", "app"))
        yield {**laptop.environ, "ZRAFT_ACCESS_FILE": str(file)}


@pytest.fixture
def run(cluster):
    """Return what runs a program; it must end with 0 and say nothing on stderr."""

    def run_program(program, patch="threads", environ=None):
        with cluster.client() as client, client.kv.txn() as t:
            for item in client.kv.scan():
                t.then.delete(item.key)
        done = subprocess.run(
            [sys.executable, "-c", PATCHES[patch] + PRELUDE + textwrap.dedent(program)],
            env=environ or {**cluster.environ, "ZRAFT_CLUSTER": cluster.name},
            capture_output=True,
            text=True,
            timeout=100,
            check=False,
        )
        assert (done.returncode, done.stderr) == (0, "")
        return done.stdout

    return run_program


# Garbage collection, and the end of the program


def test_background_work_lasts_as_long_as_anything_refers_to_it(run):
    run("""
        import warnings; warnings.simplefilter("ignore", ResourceWarning)
        with zraft.Client() as admin:
            admin.kv.put("c/flag", "old")
            before = os_threads()
            config = zraft.Client().cache("c/")
            gc.collect()
            admin.kv.put("c/flag", "new")
            until(lambda: config["flag"] == b"new")
            del config
            until(lambda: (gc.collect(), os_threads())[1] == before)
    """)


def test_a_dropped_cache_stops_watching(run):
    run("""
        async def main():
            async with zraft.AsyncClient() as client:
                await client.cache("c/")
                for _ in range(2000):
                    await client.kv.put("c/k", "v")
                    if len(asyncio.all_tasks()) == 1:
                        return
                raise AssertionError("it still watches")
        asyncio.run(main())
    """)


@pytest.mark.ci_cases(1)
@anyhow
def test_handlers_at_exit_can_hold_locks(run, patch):
    program = """
        def goodbye():
            first.check()
            first.__exit__(None, None, None)
            with client.lock("second", timeout=5) as second:
                second.check()
            client.kv.put("c/flag", "last")
            until(lambda: config.get("flag") == b"last")
            print("goodbye")
        atexit.register(goodbye)
        client = zraft.Client()
        config = client.cache("c/")
        first = client.lock("first").__enter__()
    """
    assert run(program, patch) == "goodbye\n"


def test_a_client_can_be_closed_while_python_shuts_down(run):
    """Its thread is frozen by then, and must not be waited for."""
    run("""
        class Service:
            def __init__(self):
                self.client = zraft.Client()
                self.client.once().kv.put("k", "v")
                self.config = self.client.cache("c/")
            def __del__(self):
                self.client.close()
        service = Service()
    """)


@pytest.mark.thorough
@anyhow
def test_closed_clients_leave_no_thread_and_no_descriptor(run, patch):
    program = """
        def use():
            with zraft.Client() as client, client.lock("l"), client.cache("c/"):
                next(client.kv.changes("c/"))
                client.once().kv.put("k", "v")
        use()
        gc.collect()
        before = descriptors(), os_threads()
        for _ in range(10):
            use()
        gc.collect()
        until(lambda: descriptors() <= before[0] and os_threads() <= before[1])
    """
    run(program, patch)


# Forks


@pytest.mark.ci_cases(1)
@anyhow
@pytest.mark.portable
def test_a_cache_follows_the_store_in_a_fork_and_in_its_parent(run, patch):
    program = """
        import warnings; warnings.simplefilter("ignore", DeprecationWarning)
        client = zraft.Client()
        client.kv.put("c/flag", "old")
        config = client.cache("c/")
        with client.lock("l") as lock:
            if not (child := os.fork()):
                client.close()  # as programs do that make a client for each worker
                refused(zraft.ZraftError, lock.check)
                with zraft.Client() as own:
                    own.kv.put("c/flag", "forked")
                    assert config["flag"] == b"forked", "the first read is up to date"
                    own.kv.put("c/flag", "later")
                    until(lambda: config["flag"] == b"later")
                gc.collect()
                sys.exit(0)
            assert os.waitpid(child, 0)[1] == 0
            lock.check()
            assert lock.holder().token == lock.token
        with client.lock("again", timeout=5):
            client.kv.put("c/flag", "parent")
            until(lambda: config["flag"] == b"parent")
    """
    run(program, patch)


@pytest.mark.thorough
@anyhow
def test_a_fork_that_exits_or_drops_its_client_leaves_the_parent_alone(run, patch):
    program = """
        import warnings; warnings.simplefilter("ignore", DeprecationWarning)
        client, parent = zraft.Client(timeout=60), os.getpid()
        election = client.election("e", ttl=120)
        @atexit.register
        def report():
            if os.getpid() == parent:
                print("stopped at exit:", election.lost.is_set())
        job = election.in_background(lambda leader: leader.lost.wait())
        until(lambda: job.is_leading)
        client.once().kv.incr("n")
        session = client.once().session_id
        for drops in (False, True):
            if not (child := os.fork()):
                assert not job.is_running
                if drops:
                    del client, election, job
                    gc.collect()
                else:
                    client.once().kv.incr("n")
                sys.exit(0)
            assert os.waitpid(child, 0)[1] == 0
        assert (client.once().kv.incr("n").value, client.once().session_id) == (3, session)
        assert job.is_leading and client.core.counters["connections_lost"] == 0
    """
    assert run(program, patch) == "stopped at exit: True\n"


@pytest.mark.thorough
def test_a_fork_beside_a_thread_prints_nothing_in_a_program_without_logging(cluster):
    program = """
        import os, threading, warnings, zraft
        warnings.simplefilter("ignore", DeprecationWarning)  # Python's own, about such a fork
        zraft.Client().noop()
        threading.Thread(target=threading.Event().wait, daemon=True).start()
        if not os.fork():
            os._exit(0)
        os.wait()
    """
    done = subprocess.run(
        [sys.executable, "-c", textwrap.dedent(program)],
        env={**cluster.environ, "ZRAFT_CLUSTER": cluster.name},
        capture_output=True,
        text=True,
        timeout=100,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.thorough
def test_a_fork_waits_for_the_modules_that_another_thread_imports(run):
    run("""
        import warnings; warnings.simplefilter("ignore", DeprecationWarning)
        client = zraft.Client(timeout=60)
        importing, forking = threading.Event(), threading.Event()
        def pause(frame, event, _):
            if frame.f_globals["__name__"] == "zraft.client.sync.locks" and not importing.is_set():
                importing.set()
                forking.wait()
        def use():
            sys.setprofile(pause)
            client.lock("l")
        threading.Thread(target=use).start()
        importing.wait()
        os.register_at_fork(before=forking.set)  # the last one runs first
        if not (child := os.fork()):
            signal.alarm(60)
            with client.lock("l"):
                pass
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0
    """)


@pytest.mark.thorough
def test_a_client_can_be_closed_after_python_has_frozen_a_thread_inside_it(run):
    run("""
        class Service:
            client = zraft.Client()
            def __del__(self):
                self.client.close()
        service, inside = Service(), threading.Event()
        def stay(mutex, inside, sleep):
            with mutex:
                inside.set()
                sleep(1000)
        stay = type(stay)(stay.__code__, {})  # or its frame would keep `service` alive
        arguments = Service.client._driver.mutex, inside, time.sleep
        threading.Thread(target=stay, args=arguments, daemon=True).start()
        inside.wait()
    """)


@pytest.mark.parametrize("cancels", [True, False])
def test_a_cache_outlives_its_event_loop(run, cancels):
    run(f"""
        async def load():
            return await zraft.AsyncClient().cache("c/")
        if {cancels}:
            config = asyncio.run(load())
        else:
            loop = asyncio.new_event_loop()
            loop.set_exception_handler(lambda *_: None)  # asyncio reports the abandoned task
            config = loop.run_until_complete(load())
            loop.close()
        with zraft.Client() as admin:
            admin.kv.put("c/flag", "new")
            assert config["flag"] == b"new"
            admin.kv.put("c/flag", "newer")
            until(lambda: config["flag"] == b"newer")
    """)


# Greenlets


@pytest.mark.thorough
@green
@pytest.mark.portable
def test_greenlets_share_a_client_and_a_lock(run, patch):
    program = """
        with zraft.Client(timeout=30) as client:
            seen = []
            def watch():
                for event in client.kv.watch("n", from_revision=first):
                    seen.append(int(event.value))
                    if len(seen) == 10:
                        return
            def add():
                with client.lock("l", ttl=30):
                    value = int(client.kv["n"])
                    time.sleep(0.001)
                    client.kv.put("n", str(value + 1))
            first = client.kv.put("n", "0").revision + 1
            together(watch, *[add] * 10)
            assert seen == list(range(1, 11))
            together(*[lambda: [client.kv.incr("m") for _ in range(5)]] * 100)
            assert client.kv["m"] == b"500"
            assert client.core.counters["nodes_silent"] == 0, "a greenlet missed its answer"
    """
    run(program, patch)


@green
def test_a_lock_is_renewed_while_the_hub_is_blocked_and_its_loss_wakes_a_greenlet(run, patch):
    program = """
        with zraft.Client() as client, zraft.Client() as admin:
            def hold():
                with client.lock("l", ttl=2) as lock:
                    ends = time.monotonic() + 2.5
                    while time.monotonic() < ends:
                        os.system("sleep 0.1")  # never switches
                    lock.check()
                    assert not lock.lost.wait(0.01)
                    (timer := threading.Timer(0.01, admin.kv.delete, [lock.key])).start()
                    assert lock.lost.wait(20)
                    timer.join()  # the loss may be seen before the delete is answered
            refused(zraft.LockLost, hold)
    """
    run(program, patch)


def test_a_greenlet_that_is_killed_does_not_disturb_the_others(run):
    program = """
        import gevent
        with zraft.Client() as client:
            first = client.kv.put("k", "0").revision + 1
            def watch():
                return next(client.kv.watch("k", from_revision=first))
            watchers = [gevent.spawn(watch) for _ in range(3)]
            until(lambda: client.outstanding == 3)
            watchers[0].kill()
            with gevent.Timeout(0.01, False):
                next(client.kv.watch("other"))
            client.kv.put("k", "1")
            assert [one.get(timeout=20).value for one in watchers[1:]] == [b"1", b"1"]
            assert client.outstanding == 0
    """
    run(program, "gevent")


@pytest.mark.ci_cases(1)
@anyhow
def test_the_lookup_of_host_names_lets_no_greenlet_into_a_step(run, patch, by_name):
    """Each one that found the client in a step would get connections of its own."""
    program = """
        import greenlet
        with zraft.Client(timeout=30) as client:
            names, in_step = client._found.directory / "names.json", []
            os.utime(names, (0, 0))
            greenlet.settrace(lambda *_: in_step.append(client._holds_up_threads()))
            together(*[client.noop] * 20)
            until(lambda: names.stat().st_mtime)
            assert not any(in_step) and client._driver._spare is None
    """
    run(program, patch, by_name)


@anyhow
def test_the_background_thread_looks_up_host_names_and_leaves_nothing_behind(run, patch, by_name):
    """No hub runs in that thread, and one that a lookup made would never be closed."""
    program = """
        from zraft.client.net.threads import start_thread
        with zraft.Client(timeout=30) as client:
            client.noop()
            names, before = client._found.directory / "names.json", descriptors()
            for _ in range(10):
                os.utime(names, (0, 0))
                start_thread("background", client._driver.sockets.discovery.renew_addresses)(20)
                until(lambda: names.stat().st_mtime)
            until(lambda: descriptors() < before + 10)  # other connections may have come
    """
    run(program, patch, by_name)


@green
@pytest.mark.parametrize("finalize", ["other.noop()", "time.sleep(0.01)"])
def test_a_watch_that_begins_during_a_finalizer_within_a_step_blocks_no_greenlet(
    run, patch, finalize
):
    program = f"""
        import faulthandler; faulthandler.dump_traceback_later(30, exit=True)
        with zraft.Client() as client, zraft.Client() as other:
            first, seen, in_step = client.kv.put("k", "0").revision + 1, [], threading.Event()
            def watch():
                in_step.wait()
                seen.append(next(client.kv.watch("k", from_revision=first)).value)
            def finalizer(frame, event, _):
                if frame.f_code.co_name == "outgoing":
                    sys.setprofile(None)
                    in_step.set()
                    {finalize}
            def put():
                sys.setprofile(finalizer)
                client.kv.put("k", "1")
            together(watch, put)
            assert seen == [b"1"]
    """
    run(program, patch)


def test_greenlets_that_share_their_context_let_each_other_run(run):
    program = """
        import contextvars, faulthandler, gevent; faulthandler.dump_traceback_later(30, exit=True)
        with zraft.Client() as client:
            first, shared = client.kv.put("k", "0").revision + 1, contextvars.copy_context()
            def watch():
                return next(client.kv.watch("k", from_revision=first))
            watchers = [gevent.spawn(watch) for _ in range(2)]
            for one in watchers:
                one.gr_context = shared
            until(lambda: client.outstanding == 2)
            client.kv.put("k", "1")
            assert [one.get().value for one in watchers] == [b"1", b"1"]
    """
    run(program, "gevent")


# Other callers while a call waits


@anyhow
def test_another_thread_ends_a_watch_by_closing_its_client(run, patch):
    program = """
        client = zraft.Client()
        changes = client.kv.changes("c/")
        next(changes)
        def stop():
            until(lambda: client.outstanding)
            client.close()
        stopper = threading.Thread(target=stop)
        stopper.start()
        error = refused(zraft.ZraftError, lambda: list(changes))
        assert "closed" in str(error), error
        stopper.join()
    """
    run(program, patch)


@anyhow
def test_a_signal_handler_can_use_and_close_the_client(run, patch):
    program = """
        client = zraft.Client()
        changes = client.kv.watch("c/", from_revision=client.kv.put("k", "v").revision + 1)
        def in_a_moment(handler):
            signal.signal(signal.SIGALRM, lambda *_: handler())
            signal.setitimer(signal.ITIMER_REAL, 0.3)
        in_a_moment(lambda: client.kv.put("c/k", "from the handler"))
        assert next(changes).value == b"from the handler"
        in_a_moment(client.close)
        assert "closed" in str(refused(zraft.ZraftError, lambda: next(changes)))
    """
    run(program, patch)


# Descriptors


@anyhow
def test_descriptors_above_1024_work(run, patch):
    program = """
        resource.setrlimit(resource.RLIMIT_NOFILE, (1200, 1200))
        files = [os.open(os.devnull, os.O_RDONLY) for _ in range(1030)]
        with zraft.Client() as client, client.lock("l") as lock, client.cache("c/") as config:
            client.kv.put("c/k", "v")
            until(lambda: "k" in config)
            assert not lock.lost.wait(0.01)
    """
    run(program, patch)


@pytest.mark.parametrize("free", [0, 2])
def test_a_client_without_descriptors_says_so_and_recovers(run, free):
    run(f"""
        async def main():
            resource.setrlimit(resource.RLIMIT_NOFILE, (100, 100))
            async with zraft.AsyncClient() as client:
                files = []
                refused(OSError, lambda: [files.append(os.dup(1)) for _ in range(100)])
                for _ in range({free}):
                    os.close(files.pop())
                try:
                    await client.kv.get("k", timeout=0.3)
                except zraft.Unavailable as error:
                    assert "Too many open files" in error.why, error
                else:
                    raise AssertionError("it needs descriptors")
                for descriptor in files:
                    os.close(descriptor)
                assert await client.kv.get("k") is None
        asyncio.run(main())
    """)


def test_a_finalizer_does_not_wait_for_a_thread_that_python_has_frozen(run):
    program = """
        class Service:
            client = zraft.Client()
            def __del__(self, refused=refused, error=zraft.ControlError, write=os.write):
                write(1, refused(error, self.client.noop).what.encode())
        service, inside = Service(), threading.Event()
        def stay(mutex, inside, sleep):
            with mutex:
                inside.set()
                sleep(1000)
        stay = type(stay)(stay.__code__, {})  # or its frame would keep `service` alive
        arguments = Service.client._driver.mutex, inside, time.sleep
        threading.Thread(target=stay, args=arguments, daemon=True).start()
        inside.wait()
    """
    assert run(program).startswith("the program is exiting")


@green
def test_the_greenlet_of_a_job_does_not_work_in_a_fork(run, patch):
    """Unlike a thread, it survives the fork: here in the pause between two terms."""
    program = """
        import logging, warnings; logging.disable(); warnings.simplefilter("ignore")
        from zraft.client.sync.jobs import LeaderJob
        worked, served, serve = [], [], LeaderJob._serve_term
        LeaderJob._serve_term = lambda job: (serve(job), served.append(os.getpid()))[0]
        with zraft.Client(timeout=60) as client:
            with client.election("e").in_background(lambda _: worked.append(os.getpid())):
                until(lambda: served)
                if not (child := os.fork()):
                    until(lambda: os.getpid() in served)
                    os._exit(os.getpid() in worked)
                assert os.waitpid(child, 0)[1] == 0
    """
    run(program, patch)


# Busy event loops


@anyhow
def test_a_thread_of_libzmq_reads_for_each_event_loop(run, patch):
    """A plain socket moves one kernel buffer in a turn, so renewals would wait behind replies."""
    program = """
        async def main():
            async with zraft.AsyncClient(timeout=60) as client:
                await client.noop()
                print(*client._sockets.connections.values())

        with zraft.Client(timeout=60) as client:
            client.noop()
            if {"gevent", "eventlet"} & sys.modules.keys():
                print(*client._driver.sockets.connections.values())
            else:
                asyncio.run(main())
    """
    assert "DealerConnection" in run(program, patch)
