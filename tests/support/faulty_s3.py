"""A stand-in for S3 on loopback, for the faults and quirks that SeaweedFS cannot show."""

import contextlib
import os
import re
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Event, Thread
from urllib.parse import parse_qsl, unquote, urlsplit

import pytest

URL = "s3://bucket/prod"
PAGE = 1000


class Request(BaseHTTPRequestHandler):
    """The server's `fault` gets each one first. If that returns true, it has dealt with it."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_):
        pass

    def reply(self, body=b"", status=200, *, cut_at=None, **headers):
        body = body.encode() if isinstance(body, str) else body
        headers |= {"Content_Length": len(body), "ETag": '"1"', "Connection": "close"}
        headers["Last_Modified"] = "Fri, 01 Jan 2027 00:00:00 GMT"
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name.replace("_", "-"), value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body[:cut_at])
        return True

    def refuse(self, status, code, message="no"):
        return self.reply(f"<Error><Code>{code}</Code><Message>{message}</Message></Error>", status)

    def stay_silent(self):
        self.server.is_asked.set()
        return self.server.is_over.wait()

    def download(self, cut_at=None):
        if (content := self.server.objects.get(self.key)) is None:
            return self.refuse(404, "NoSuchKey")
        if "Range" not in self.headers:
            return self.reply(content, cut_at=cut_at)
        start = int(re.search(r"\d+", self.headers["Range"])[0])
        span = f"bytes {start}-{len(content) - 1}/{len(content)}"
        return self.reply(content[start:], 206, cut_at=cut_at, Content_Range=span)

    def _list(self):
        after = self.query.get("continuation-token") or self.query.get("start-after", "")
        keys = sorted(key for key in [*self.server.objects] if key > after)
        facts = "<Size>1</Size><LastModified>2027-01-01T00:00:00Z</LastModified>"
        text = "".join(f"<Contents><Key>{key}</Key>{facts}</Contents>" for key in keys[:PAGE])
        if len(keys) > PAGE:
            text += f"<NextContinuationToken>{keys[PAGE - 1]}</NextContinuationToken>"
        self.reply(f"<ListBucketResult>{text}</ListBucketResult>")

    def _serve(self):
        url, objects, parts = urlsplit(self.path), self.server.objects, self.server.parts
        self.key = unquote(url.path).removeprefix("/bucket").removeprefix("/")
        self.query = dict(parse_qsl(url.query, keep_blank_values=True))
        self.close_connection = True
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.requests.append(self)
        if self.server.fault(self):
            return
        match self.command, self.query:
            case "GET", {"list-type": _}:
                self._list()
            case "GET" | "HEAD", _:
                self.download()
            case "POST", {"uploads": _}:
                parts[self.key] = {}
                self.reply("<Result><UploadId>1</UploadId></Result>")
            case "PUT", {"partNumber": number}:
                parts[self.key][int(number)] = body
                self.reply(x_amz_checksum_sha256=self.headers.get("x-amz-checksum-sha256", ""))
            case "POST", {"uploadId": _}:
                objects[self.key] = b"".join(part for _, part in sorted(parts[self.key].items()))
                self.reply("<Result><ETag>1</ETag></Result>")
            case "PUT", _:
                objects[self.key] = body
                self.reply()
            case "DELETE", _:
                objects.pop(self.key, None)
                self.reply(status=204)
            case _:
                self.refuse(400, "NotImplemented")  # a deletion of many objects

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = _serve  # noqa: N815


class FaultyS3(ThreadingHTTPServer):
    """One bucket, whose `objects` a test may read and change."""

    request_queue_size = 128
    daemon_threads = False  # so that its end waits for them

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Request)
        self.objects, self.parts, self.requests = {}, {}, []
        self.fault = lambda _request: False
        self.is_asked, self.is_over = Event(), Event()
        self.environ = {
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{self.server_port}",
            "AWS_ACCESS_KEY_ID": "key",
            "AWS_SECRET_ACCESS_KEY": "secret",
            "AWS_REGION": "us-east-1",
            "NO_PROXY": "*",
        }

    def handle_error(self, request, client_address):
        with contextlib.suppress(ConnectionError):  # the client has given up
            raise  # noqa: PLE0704


@contextlib.contextmanager
def faulty_s3():
    """Yield a running server. Meanwhile this process's variables `AWS_*` are only the server's."""
    with FaultyS3() as server, pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            patch.delenv(name)
        for name, value in server.environ.items():
            patch.setenv(name, value)
        Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield server
        finally:
            server.is_over.set()
            server.shutdown()
