"""Django's cache in a cluster's store, for counters, sessions and values that all hosts must share.

    CACHES = {"default": {"BACKEND": "zraft.django.Cache"}}

The backend for Django's database is `zraft.sqlite.django`. These modules are internal:

backend     Django's API and settings
space       the requests that read and write the entries of one cache, and its clock
budget      the limit on a cache's bytes, and eviction
entries     the keys and the signed values
retries     of a write that another writer has forestalled
"""

from zraft.django.backend import Cache

__all__ = ["Cache"]
