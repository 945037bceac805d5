"""A shop in Flask and SQLAlchemy, for a WSGI server and for `zraft queue work`."""

import os
import time

from flask import Flask, request
from sqlalchemy import create_engine
from sqlalchemy.orm import sessionmaker
from tables import SHOP, Order, add_order, mark_as_shipped

import zraft

wsgi = Flask(__name__)
Session = sessionmaker(create_engine(f"sqlite+zraft:///{SHOP}"))
shipping = zraft.Client(lazy=True, once=True).queue(SHOP)


@wsgi.route("/orders/<token>", methods=["GET", "POST"])
def order(token):
    if request.method == "POST":
        with Session.begin() as session:
            session.execute(add_order(token))
        shipping.put(token)
    with Session() as session:
        return {"found": session.get(Order, token) is not None, "pid": os.getpid()}


@wsgi.post("/stall/sleep/<int:seconds>")
def stall(seconds):
    with Session.begin() as session:
        session.execute(add_order("sleep"))
        time.sleep(seconds)
    return {}


def ship(job):
    with Session.begin() as session:
        session.execute(mark_as_shipped(job.value))


# So with --preload, the workers inherit a pooled connection, a cache and a lease.
with Session.begin() as first:
    first.execute(mark_as_shipped("none"))
