"""A shop in Django, for a WSGI server and for `zraft queue work`. `$SHOP` names its database."""

import ctypes
import os
import sys
import time

import django
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application
from django.db import connection, models, transaction
from django.http import JsonResponse
from django.urls import path

import zraft

SHOP = os.environ["SHOP"]

settings.configure(
    ALLOWED_HOSTS=["*"],
    DATABASES={
        "default": {
            "ENGINE": "zraft.sqlite.django",
            "NAME": SHOP,
            "CONN_MAX_AGE": int(os.environ.get("CONN_MAX_AGE", "0")),
        }
    },
    LOGGING={
        "version": 1,
        "disable_existing_loggers": False,
        "handlers": {"stderr": {"class": "logging.StreamHandler"}},
        "root": {"handlers": ["stderr"]},
    },
    ROOT_URLCONF=__name__,
)
django.setup()
shipping = zraft.Client(lazy=True, once=True).queue(SHOP)


class Order(models.Model):
    token = models.TextField(primary_key=True)
    number = models.IntegerField()
    is_shipped = models.BooleanField(default=False)

    class Meta:
        app_label = "shop"
        db_table = "orders"


def add_order(token):
    """Two orders get the same number unless their transactions are serialized."""
    Order.objects.create(token=token, number=Order.objects.count())


def order(request, token):
    if request.method == "POST":
        with transaction.atomic():
            add_order(token)
        shipping.put(token)
    return JsonResponse({"found": Order.objects.filter(token=token).exists(), "pid": os.getpid()})


def stall(_request, how, seconds):
    with transaction.atomic():
        add_order(how)
        if how == "gil":
            ctypes.PyDLL(None).sleep(seconds)  # as a library in C that does not release the GIL
        else:
            time.sleep(seconds)
    return JsonResponse({})


def ship(job):
    Order.objects.filter(token=job.value).update(is_shipped=True)


urlpatterns = [path("orders/<token>", order), path("stall/<how>/<int:seconds>", stall)]
wsgi = get_wsgi_application()
asgi = get_asgi_application()

if "uvicorn" not in sys.modules:  # it imports within its event loop, where Django allows no query
    # So with --preload, the workers inherit a connection, a cache and a lease.
    with transaction.atomic():
        connection.cursor().execute("SELECT count(*) FROM orders").fetchall()
