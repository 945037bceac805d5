"""Hashes of passwords, with etcd's rules."""

import pytest

from zraft.etcd import passwords
from zraft.etcd.passwords import hash_password, verify_password


@pytest.fixture(autouse=True)
def _cheap(monkeypatch):
    monkeypatch.setattr(passwords, "COST", 4)


@pytest.mark.parametrize("password", [b"", b"a\0b", "größer".encode(), b"x" * 71])
def test_only_the_password_itself_fits_its_salted_hash(password):
    hashed = hash_password(password)
    assert hashed != hash_password(password)
    assert verify_password(password, hashed)
    assert not verify_password(password + b"y", hashed)


def test_only_72_bytes_count():
    assert verify_password(b"x" * 72 + b"a", hash_password(b"x" * 72 + b"b"))


@pytest.mark.parametrize("text", [b"", b"$2a$04$", b"$2a$04$" + b"z" * 53, b"$2a$99$" + b"." * 53])
def test_nothing_fits_what_is_no_hash(text):
    assert not verify_password(b"", text)
