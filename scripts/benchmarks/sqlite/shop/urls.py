"""The pages."""

from django.contrib import admin
from django.http import HttpResponse
from django.template import Context, Template
from django.urls import path

from scripts.benchmarks.sqlite.shop.models import Book

LIST = Template(
    "{% for book in books %}"
    "<li>{{ book }} by {{ book.author }}: {{ book.tags.all|join:', ' }}"
    "{% endfor %}"
)


def list_books(_request):
    return HttpResponse(LIST.render(Context({"books": Book.objects.order_by("name")[:20]})))


def show_book(_request, key):
    return HttpResponse(Book.objects.get(pk=key).blurb)


urlpatterns = [
    path("admin/", admin.site.urls),
    path("books/", list_books),
    path("books/<int:key>/", show_book),
]
