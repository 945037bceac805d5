"""A site in Django with a rate limit for all visitors together."""

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import JsonResponse
from django.urls import path
from django_ratelimit.decorators import ratelimit

settings.configure(
    ALLOWED_HOSTS=["*"],
    CACHES={"default": {"BACKEND": "zraft.django.Cache"}},
    ROOT_URLCONF=__name__,
    SECRET_KEY="test",
)


# So long a period that no test meets its end.
@ratelimit(key=lambda *_: "all", rate="300/36500d", method="POST")
def order(_request, token):
    return JsonResponse({})


urlpatterns = [path("orders/<token>", order)]
wsgi = get_wsgi_application()
