"""The tables, and their first rows."""

from django.db import models

AUTHORS = 200
TAGS = 12
BOOKS = 2000


class Named(models.Model):
    name = models.CharField(max_length=80, db_index=True)

    class Meta:
        abstract = True

    def __str__(self):
        return self.name


class Author(Named):
    pass


class Tag(Named):
    pass


class Book(Named):
    author = models.ForeignKey(Author, models.CASCADE)
    tags = models.ManyToManyField(Tag)
    blurb = models.TextField()


def fill():
    """Give each book an author and two tags. The order of the names is not that of the keys."""
    Author.objects.bulk_create(Author(name=f"Author {n}") for n in range(AUTHORS))
    Tag.objects.bulk_create(Tag(name=f"Tag {n}") for n in range(TAGS))
    Book.objects.bulk_create(
        Book(name=f"Book {n * 37 % BOOKS}", author_id=1 + n % AUTHORS, blurb="words " * 60)
        for n in range(BOOKS)
    )
    link = Book.tags.through
    link.objects.bulk_create(
        link(book_id=1 + n // 2, tag_id=1 + n % TAGS) for n in range(2 * BOOKS)
    )
