"""What a change makes of a configuration, whatever the two are."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from zraft.core.configuration import ChangeRefusal, ChangeRefused, changed, final
from zraft.core.model import ChangeKind, Configuration, MemberChange, MemberInfo

pytestmark = pytest.mark.slow

names = st.sampled_from(["", "n1", "n2", "n3", "n4", "n5"])
infos = st.builds(
    MemberInfo,
    st.integers(1, 5),
    names,
    st.sampled_from(["", "10.0.0.1:21000/0", "10.0.0.2:21000/0"]),
    st.sampled_from([b"", b"k" * 32]),
)
changes = st.lists(st.builds(MemberChange, st.sampled_from(ChangeKind), infos), max_size=4)


@st.composite
def configurations(draw: st.DrawFn) -> Configuration:
    """Simple ones over the members 1 … 4, each with a name of its own, or with none."""
    voters = draw(st.sets(st.integers(1, 4), min_size=1))
    learners = draw(st.sets(st.integers(1, 4))) - voters
    joining = {member for member in learners if draw(st.booleans())}
    members = [MemberInfo(i, f"n{i}") for i in sorted(voters | learners) if draw(st.booleans())]
    return Configuration(
        tuple(sorted(voters)),
        learners=tuple(sorted(learners)),
        joining=tuple(sorted(joining)),
        members=tuple(members),
    )


@given(configurations(), infos)
def test_an_update_changes_nothing_but_what_is_known_of_the_member(
    old: Configuration, info: MemberInfo
) -> None:
    """Voters, learners and those who join stay, and the result is not joint."""
    new = changed(old, [MemberChange(ChangeKind.UPDATE, info)])
    known = {member.member_id: member for member in old.members}
    if isinstance(new, ChangeRefused):
        others = {m.name for m in old.members if m.member_id != info.member_id and m.name}
        assert {
            ChangeRefusal.UNKNOWN_MEMBER: info.member_id not in old.everybody,
            ChangeRefusal.ALREADY_SO: info in old.members,
            ChangeRefusal.NAME_TAKEN: info.name in others,
        }[new.reason]
        return
    assert new._replace(members=()) == old._replace(members=())
    assert {member.member_id: member for member in new.members} == {**known, info.member_id: info}


@given(configurations(), changes)
def test_a_change_keeps_what_is_known_of_everybody_it_does_not_name(
    old: Configuration, steps: list[MemberChange]
) -> None:
    """Through the joint configuration, too; nobody is in it who is no member."""
    new = changed(old, steps)
    if isinstance(new, ChangeRefused):
        return
    named = {step.member.member_id for step in steps}
    for configuration in (new, final(new)) if new.is_joint else (new,):
        everybody = configuration.everybody
        assert {member.member_id for member in configuration.members} <= {*everybody}
        kept = {m for m in configuration.members if m.member_id not in named}
        expected = {m for m in old.members if m.member_id not in named}
        assert kept == {member for member in expected if member.member_id in everybody}
