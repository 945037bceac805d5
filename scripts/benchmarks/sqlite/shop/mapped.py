"""The same tables in SQLAlchemy, with its default of lazy loading."""

from sqlalchemy import Column, ForeignKey, Integer, String, Table, select
from sqlalchemy.orm import DeclarativeBase, Session, relationship


class Named(DeclarativeBase):
    id = Column(Integer, primary_key=True)
    name = Column(String)


class Author(Named):
    __tablename__ = "shop_author"


class Tag(Named):
    __tablename__ = "shop_tag"


LINKS = Table(
    "shop_book_tags",
    Named.metadata,
    Column("book_id", ForeignKey("shop_book.id")),
    Column("tag_id", ForeignKey("shop_tag.id")),
)


class Book(Named):
    __tablename__ = "shop_book"

    author_id = Column(ForeignKey("shop_author.id"))
    author = relationship(Author)
    tags = relationship(Tag, secondary=LINKS)


def list_books(engine):
    with Session(engine) as session:
        books = session.scalars(select(Book).order_by(Book.name).limit(20)).all()
        return [(book.name, book.author.name, [tag.name for tag in book.tags]) for book in books]
