"""django-ratelimit on `zraft.django.Cache`, under gunicorn."""

from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

import zraft
from tests.apps.web_shop import WebShop, status_of
from tests.cluster.supervised import home

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


@pytest.mark.parametrize("options", ["--preload", "-k gevent"])
def test_four_workers_count_exactly_through_the_death_of_the_leader(
    python, tmp_path, port, options
):
    with (
        home() as place,
        zraft.start(environ=place.environ) as cluster,
        WebShop(python, cluster, tmp_path, port) as shop,
        ThreadPoolExecutor(12) as visitors,
    ):
        shop.serve(f"gunicorn limited_site:wsgi -w 4 {options}")

        def visit(number):
            if number == 60:
                cluster.kill("leader")
            with shop.send("POST /orders/any") as connection:  # a worker waits until it is closed
                return status_of(connection)

        assert Counter(visitors.map(visit, range(400))) == {200: 300, 403: 100}
