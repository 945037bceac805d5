"""Django's admin."""

from django.contrib import admin

from scripts.benchmarks.sqlite.shop.models import Author, Book, Tag


@admin.register(Book)
class Books(admin.ModelAdmin):
    list_display = ("name", "author", "tagged")
    list_filter = ("tags",)
    list_per_page = 40

    def tagged(self, book):
        return ", ".join(tag.name for tag in book.tags.all())


admin.site.register([Author, Tag])
