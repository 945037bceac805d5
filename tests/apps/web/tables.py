"""The shop's table for SQLAlchemy. `$SHOP` names its database."""

import os

from sqlalchemy import func, insert, select, update
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

SHOP = os.environ["SHOP"]


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"

    token: Mapped[str] = mapped_column(primary_key=True)
    number: Mapped[int]
    is_shipped: Mapped[bool] = mapped_column(default=False)


def add_order(token):
    """Two orders get the same number unless their transactions are serialized."""
    count = select(func.count(Order.token)).scalar_subquery()
    return insert(Order).values(token=token, number=count)


def mark_as_shipped(token):
    return update(Order).filter_by(token=token).values(is_shipped=True)
