"""Points in time as people and other programs write them."""

import time
from datetime import datetime

import pytest

from zraft.inputs.times import format_time, parse_time_us


def us(text):
    moment = datetime.fromisoformat(text)
    return int(moment.replace(microsecond=0).timestamp()) * 10**6 + moment.microsecond


NOW = us("2027-07-01T00:30:00+02:00")  # in UTC, it is still June


@pytest.fixture(autouse=True)
def central_europe():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    ("text", "meant"),
    [
        ("10min", "2027-07-01T00:20+02:00"),
        (" 1h 30m ago\r\n", "2027-06-30T23:00+02:00"),
        ("0:05", "2027-07-01T00:05+02:00"),
        ("23:55", "2027-07-01T23:55+02:00"),
        ("00:05:30.25", "2027-07-01T00:05:30.25+02:00"),
        ("22:05 utc", "2027-06-30T22:05Z"),
        ("2027-01-31 14:05", "2027-01-31T14:05+01:00"),
        ("2027-01-31t14:05:00z", "2027-01-31T14:05Z"),
        ("2027-01-31T14:05:53.000-04:00", "2027-01-31T18:05:53Z"),
        ("2027-01-31 14:05:53.5+09", "2027-01-31T05:05:53.5Z"),
        ("2027-01-31 14:05:53 +0530", "2027-01-31T08:35:53Z"),
        ("2027-01-31T14:05:53,123456789+00:00", "2027-01-31T14:05:53.123456Z"),
        ("2026-10-25 02:30 +0100", "2026-10-25T01:30Z"),
        ("2026-10-25 03:00", "2026-10-25T02:00Z"),
        ("2026-10-25 01:59:59.999999", "2026-10-24T23:59:59.999999Z"),
    ],
)
def test_a_time_is_local_unless_it_has_a_zone(text, meant):
    assert parse_time_us(text, NOW) == us(meant)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("2026-10-25 02:30", r"twice; add its zone, \+0200 or \+0100"),
        ("2027-03-28 02:30", "skipped"),
        ("24:00", "hour"),
        ("2027-02-30 14:05", "day"),
        ("99999999 weeks", "out of range"),
        ("0001-01-01 00:00+02:00", "out of range"),
    ],
)
def test_a_time_that_is_not_one_moment_is_refused_with_its_reason(text, reason):
    with pytest.raises(ValueError, match=reason):
        parse_time_us(text, NOW)


@pytest.mark.parametrize(
    "text",
    [
        *("", "10", "1405", "14.05", "14h05", "2:05pm", "-10min", "1800000000"),
        *("14:05 CST", "14:05 UTC+2", "2027-01-31", "2027-01-31+02:00", "01/02/2027 14:05"),
    ],
)
def test_what_could_be_misread_is_refused(text):
    with pytest.raises(ValueError, match="write how long ago"):
        parse_time_us(text, NOW)


@pytest.mark.parametrize(
    "text", ["2026-10-25T02:30:00.000001+02:00", "2026-10-25T02:30:00.999999+01:00"]
)
def test_a_printed_time_is_read_exactly_also_in_the_hour_that_comes_twice(text):
    assert format_time(parse_time_us(text, NOW)) == text
