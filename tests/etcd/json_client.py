"""Requests to etcd's JSON API and its plain routes, each on a connection of its own."""

import base64
import json
from contextlib import closing, contextmanager
from http.client import HTTPConnection

TIMEOUT_S = 60


def b64(text):
    return base64.b64encode(text.encode()).decode()


def with_error(document):
    """Add the field `error` if etcd left it out. Debian's 3.5 does, but clients of 3.4 read it."""
    return {"error": document["message"], **document} if "code" in document else document


@contextmanager
def opened(url, path, body=None, *, method="POST"):
    """Send a request, and yield the response before its body is read."""
    with closing(HTTPConnection(url.partition("://")[2], timeout=TIMEOUT_S)) as connection:
        connection.request(method, path, None if body is None else json.dumps(body))
        with connection.getresponse() as response:
            yield response


def get(url, path):
    """Return the status and the text of a page."""
    with opened(url, path, method="GET") as response:
        return response.status, response.read().decode()


def post(url, route, body=None):
    """Return the status and the document for a route below /v3/."""
    with opened(url, f"/v3/{route}", body) as response:
        return response.status, json.loads(response.read())
