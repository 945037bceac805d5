"""What real applications do at import. None makes a client of an outside service."""

LIBRARIES = {
    "web": "import fastapi, uvicorn, flask, httpx, jwt, loguru, cryptography.fernet",
    "data": "import numpy, pandas, sqlalchemy, redis",
    "operations": (
        "import boto3, celery, grpc, sentry_sdk, prometheus_client, opentelemetry.sdk.trace"
    ),
}

SETTINGS = """\
import argparse, atexit, logging, os
from pathlib import Path
import django, django.conf, dotenv, pydantic_settings, zraft

dotenv.load_dotenv()

class Settings(pydantic_settings.BaseSettings, env_file=Path(__file__).with_name(".env")):
    shop_name: str

assert Settings().shop_name == os.environ["SHOP_NAME"] == "corner"
if os.environ.get("SHOP_NAME"):
    import itsdangerous
logging.basicConfig(level=logging.DEBUG)
django.conf.settings.configure()
django.setup()
atexit.register(logging.shutdown)
parser = argparse.ArgumentParser()
parser.add_argument("--port", default=8000)
assert parser.parse_args().port == 8000
client = zraft.Client(lazy=True)
"""
THREADS_AND_SIGNALS = """\
import signal, sys, threading
from apscheduler.schedulers.background import BackgroundScheduler

BackgroundScheduler().start()
threading.Thread(target=threading.Event().wait).start()
threading.Thread(target=threading.Event().wait, daemon=True).start()
importer = threading.Thread(target=__import__, args=["itsdangerous"])
importer.start()
importer.join()
for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
    signal.signal(number, lambda *_: sys.exit(1))
signal.signal(signal.SIGCHLD, signal.SIG_IGN)
signal.signal(signal.SIGPIPE, signal.SIG_DFL)
"""
HABITS = {
    "settings": SETTINGS,
    "threads": THREADS_AND_SIGNALS,
    "gevent": "from gevent import monkey\nmonkey.patch_all()",
    "slow": "import time\ntime.sleep(5)",
}
