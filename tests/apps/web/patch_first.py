"""gunicorn's configuration for Django with gevent and --preload, as with any other database."""

from gevent import monkey

monkey.patch_all()
