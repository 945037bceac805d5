"""Jobs that are pydantic models arrive as they were put, or are refused."""

import re
from base64 import b64encode
from datetime import UTC, datetime
from decimal import Decimal
from math import isnan, nan
from pathlib import Path
from typing import Any, TypeAliasType
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pytest
from pydantic import (
    AliasChoices,
    AliasPath,
    Base64Bytes,
    BaseModel,
    Field,
    HttpUrl,
    RootModel,
    SecretStr,
    computed_field,
    model_validator,
)

from zraft.client.values.job_values import check_job_type, decode_job, encode_job, fingerprint
from zraft.errors import DecodeError


class Mail(BaseModel, strict=True, extra="forbid"):
    to: str = Field(alias="To")
    tags: set[int] = set()
    at: datetime = datetime(2030, 1, 2, tzinfo=UTC)
    prices: dict[int, Decimal] = {1: Decimal("9.90")}
    link: HttpUrl | None = None

    @computed_field
    def domain(self) -> str:
        return self.to.partition("@")[2]


class Urgent(Mail):
    level: int = 1


class Order(BaseModel):
    order_id: UUID = Field(default_factory=uuid4, serialization_alias="orderId")


class Login(BaseModel):
    password: SecretStr


class Reading(BaseModel):
    values: list[float] = []
    unit: str = None
    details: dict[str, Any] = {}


MAIL = Mail(To="ada", tags={1, 2}, link="https://example.org/")


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Mail, MAIL),
        (list[Mail], [MAIL]),
        (Mail | Order, Order()),
        (Mail | None, None),
        (TypeAliasType("Job", Mail | Order), Order()),
    ],
)
def test_a_model_arrives_as_it_was_put(kind, value):
    check_job_type(kind)
    assert decode_job("id", encode_job(value, kind), kind) == value


@pytest.mark.parametrize("fold", [0, 1])
def test_a_time_in_the_repeated_hour_of_autumn_arrives(fold):
    at = datetime(2030, 10, 27, 2, 30, fold=fold, tzinfo=ZoneInfo("Europe/Berlin"))
    arrived = decode_job("id", encode_job(Mail(To="ada", at=at), Mail), Mail)
    assert arrived.at.isoformat() == at.isoformat()


def test_nan_arrives():
    data = encode_job(Reading(values=[nan], unit="m"), Reading)
    assert isnan(decode_job("id", data, Reading).values[0])


def test_a_default_of_none_need_not_have_the_fields_type():
    assert decode_job("id", encode_job(Reading(), Reading), Reading) == Reading()


def test_producers_and_workers_without_the_type_take_part():
    assert decode_job("id", encode_job(MAIL, Mail), Any)["To"] == "ada"
    assert decode_job("id", encode_job({"To": "ada", "at": MAIL.at}, Any), Mail) == Mail(To="ada")
    with pytest.raises(DecodeError, match=r"catch this around job\.value"):
        decode_job("id", encode_job({"To": 7}, Any), Mail)


@pytest.mark.parametrize(
    ("kind", "value", "text"),
    [
        (Any, MAIL, "type=Model"),
        (Mail, {"To": 7}, "does not have the queue's type"),
        (Mail, Urgent(To="ada"), "a subclass"),
        (Login, Login(password="word"), "a secret"),
        (Reading, Reading(unit="m", details={"at": MAIL.at}), "a field of type Any"),
    ],
)
def test_a_model_that_would_arrive_changed_is_refused(kind, value, text):
    with pytest.raises(TypeError, match=text):
        encode_job(value, kind)


class Export(BaseModel):
    folder: Path = "/srv"


class Upload(BaseModel):
    files: list[bytes] = []
    exports: dict[str, Export] = {}
    _retries: int = 0

    def retried(self):
        self._retries += 1
        return self


@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
@pytest.mark.parametrize(
    ("value", "text"),
    [
        (Export(), "`$.folder`; look for a default that is not validated"),
        (Upload(exports={"daily": Export()}), "`$.exports['daily'].folder`"),
        (Upload().retried(), "`$._retries`"),
        (Login(password="word"), "`$.password`"),
        (
            Upload(files=[b"text", b"\x89PNG"]),
            "`$['files'][1]`, which JSON cannot hold (see Base64",
        ),
        (Reading(unit="m", details={"by": object()}), "`$['details']['by']`"),
    ],
)
def test_a_refusal_names_the_field(value, text):
    with pytest.raises(TypeError, match=re.escape(text)):
        encode_job(value, type(value))


def test_the_advice_of_a_refusal_works():
    class Mended(Export, validate_default=True):
        file: Base64Bytes

    arrived = decode_job("id", encode_job(Mended(file=b64encode(b"\x89PNG")), Mended), Mended)
    assert (arrived.folder, arrived.file) == (Path("/srv"), b"\x89PNG")


def test_the_order_of_a_set_does_not_rename_a_schedule():
    one, same, other = (MAIL.model_copy(update={"tags": {*n}}) for n in ([0, 8], [8, 0], [8]))
    assert [*one.tags] != [*same.tags]
    assert fingerprint(one, Mail) == fingerprint(same, Mail) != fingerprint(other, Mail)


class Letter(BaseModel):
    to: str = Field(validation_alias=AliasChoices("to", AliasPath("address", "to")))
    dry_run: bool = False

    @model_validator(mode="before")
    @classmethod
    def rename(cls, given):
        return {"to" if key == "recipient" else key: value for key, value in given.items()}


class Batch(BaseModel):
    by_name: dict[str, list[Letter]]


class Open(BaseModel, extra="allow"):
    dry_run: bool = False


MISSPELT = {"to": "all", "dryrun": True}


@pytest.mark.parametrize(
    ("kind", "given", "place"),
    [
        (Letter, MISSPELT, "$.dryrun"),
        (Letter, {"address": {"to": "all"}, "dryrun": True}, "$.dryrun"),
        (Letter | None, MISSPELT, "$.dryrun"),
        (RootModel[list[Letter]], [MISSPELT], "$[0].dryrun"),
        (Batch, {"by_name": {"a": [MISSPELT]}}, "$.by_name['a'][0].dryrun"),
    ],
)
def test_an_unknown_key_beside_an_omitted_field_is_refused(kind, given, place):
    with pytest.raises(TypeError, match=re.escape(f"`{place}` would be lost")):
        encode_job(given, kind)


@pytest.mark.parametrize(
    ("kind", "given"),
    [
        (Letter, {"to": "all"}),
        (Letter, {"recipient": "all"}),
        (Letter, {"address": {"to": "all"}}),
        (Letter, {"to": "all", "dry_run": True, "note": "every field is given"}),
        (Open, {"dryrun": True}),
    ],
)
def test_a_dict_that_hides_no_misspelling_is_accepted(kind, given):
    assert decode_job("id", encode_job(given, kind), kind) == kind.model_validate(given)
