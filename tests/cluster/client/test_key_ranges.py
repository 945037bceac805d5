"""A user scans, exports and watches exactly what it may read: a prefix, a range or a key."""

import json

import pytest

import zraft
from tests.cluster.client.test_users import site  # noqa: F401
from zraft.cli.kv_text.listing import Listing
from zraft.cli.kv_text.values import ReadOptions

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@pytest.fixture(scope="module")
def with_tenant(site):  # noqa: F811
    """The site, with a tenant that has a right of each form."""
    site.tenant("t").close()
    site.owner("role grant t read --key motd --range b m")
    for key in "a", "b", "c", "m", "motd", "motd2":
        site.owner(f"kv put {key} {key}")
    return site


@pytest.fixture
def clients(with_tenant):
    with (
        zraft.Client(environ=with_tenant.host.environ, timeout=20) as owner,
        zraft.Client("t", environ=with_tenant.laptop.environ, timeout=20) as tenant,
    ):
        yield owner, tenant


def test_a_transaction_scans_a_range(clients):
    _, tenant = clients
    with tenant.kv.txn() as t:
        t.then.scan(zraft.KeyRange("b", "m"))
        t.then.scan(zraft.KeyRange("motd"))
    keys = [[item.key for item in page.items] for page in t.result.responses]
    assert keys == [[b"b", b"c"], [b"motd"]]


def test_the_client_reads_one_key_and_a_range(clients):
    owner, tenant = clients
    motd, middle = zraft.KeyRange("motd"), zraft.KeyRange("b", "m")
    assert [item.key for item in tenant.kv.scan(middle)] == [b"b", b"c"]
    assert (tenant.kv.count(motd), owner.kv.count(zraft.KeyRange("motd", "n"))) == (1, 2)
    revision = owner.kv.put("motd2", "other").revision
    owner.kv.put("motd", "new")
    assert next(iter(tenant.kv.watch(motd, from_revision=revision))).value == b"new"
    with tenant.cache(motd) as cache:
        assert dict(cache) == {"motd": b"new"}
    for empty in zraft.KeyRange(""), zraft.KeyRange("m", "b"):
        with pytest.raises(zraft.ControlError, match="holds no key"):
            tenant.kv.scan(empty)


@pytest.mark.usefixtures("with_tenant")
@pytest.mark.parametrize("verb", ["scan", "ls", "count", "export", "watch"])
def test_a_denied_prefix_gets_the_advice_that_works(site, verb):  # noqa: F811
    assert f"kv {verb} motd --exact" in site.laptop.zraft("kv", verb, "motd", "-C", "t", expect=2)
    more = ["--once", "--from-revision", "1"] if verb == "watch" else []
    for bounds in ["motd", "--exact"], ["c", "--end", "m"]:
        said = site.laptop.zraft("kv", verb, *bounds, *more, "-C", "t")
        assert ("1" if verb == "count" else bounds[0]) in said
        assert "motd2" not in said


def test_a_listing_needs_no_other_key_while_others_write(clients):
    owner, tenant = clients
    for number in range(3):
        owner.kv.put(f"t/{number}", bytes(400_000))
    listing, keys = Listing(tenant.kv, b"t/", ReadOptions(), None), []
    for page in listing.pages():
        keys += [item.key for item in page]
        owner.kv.put("elsewhere", "")
    assert (keys, listing.is_mixed) == ([b"t/0", b"t/1", b"t/2"], False)


def test_an_export_has_the_ttl_of_a_lease_that_others_share(site, clients):  # noqa: F811
    owner, tenant = clients
    with owner.lease(ttl=600) as lease:
        for key in "t/leased", "unreadable":
            owner.kv.put(key, "", lease=lease.id)
        lines = site.laptop.zraft("kv", "export", "t/leased", "-C", "t").splitlines()
        assert json.loads(lines[1])["left_ms"] > 0
        with pytest.raises(zraft.PermissionDenied):
            tenant.kv.lease(lease.id)
