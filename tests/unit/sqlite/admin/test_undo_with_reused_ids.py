"""`zraft sqlite undo` where a new row may have got the id of a deleted one."""

import random

import pytest

from tests.unit.sqlite.admin.test_undo import App
from zraft.errors import Conflict, ControlError

SHOP = """
    CREATE TABLE users (id INTEGER PRIMARY KEY {}, name, is_admin DEFAULT 0, visits DEFAULT 0);
    INSERT INTO users (name, is_admin) VALUES ('ada', 1), ('bob', 1), ('grace', 1);
    CREATE TABLE cards (number PRIMARY KEY, user REFERENCES Users (ID) ON DELETE CASCADE);
    CREATE TABLE roles (
        user REFERENCES users ON DELETE CASCADE, team, role, PRIMARY KEY (team, user)
    );
    CREATE TABLE carts (id INTEGER PRIMARY KEY, user REFERENCES users ON DELETE CASCADE);
    CREATE TABLE items (name, cart REFERENCES carts ON DELETE CASCADE);
    CREATE TABLE profiles (user INTEGER PRIMARY KEY REFERENCES users ON DELETE CASCADE, bio);
    CREATE TABLE photos (file, profile REFERENCES profiles ON DELETE CASCADE);
    INSERT INTO cards SELECT 'of ' || name, id FROM users;
    INSERT INTO roles SELECT id, 'staff', 'owner' FROM users;
    INSERT INTO carts (user) SELECT id FROM users;
    INSERT INTO items SELECT 'tea', id FROM carts;
    INSERT INTO profiles (user) SELECT id FROM users;
    INSERT INTO photos SELECT 'a.png', id FROM users;
"""
NEW_USER = "(SELECT max(id) FROM users)"
STRANGER = f"""
    DELETE FROM users WHERE name = 'grace'; INSERT INTO users (name) VALUES ('stranger');
    INSERT INTO roles VALUES ({NEW_USER}, 'staff', 'guest');
    INSERT INTO carts (user) VALUES ({NEW_USER}); INSERT INTO profiles (user) VALUES ({NEW_USER})
"""
VISIT = "UPDATE users SET visits = 1 WHERE id = {}"
MISTAKES = {
    "a value": "UPDATE users SET is_admin = 0",
    "a deleted child": "DELETE FROM cards",
    "a child that has changed its parent": "UPDATE cards SET user = 1",
    "a key that has the id": "UPDATE roles SET role = 'guest'",
    "the child of a row that has nothing but the id": "DELETE FROM items",
    "the child of a row whose key is the id": "DELETE FROM photos",
}
DOUBT = "id = 3: it may be a new row that has reused the id"


@pytest.fixture
def app(site):
    return App(site)


@pytest.mark.parametrize("keys", [[], ["users.name"]])
@pytest.mark.parametrize("mistake", MISTAKES)
def test_a_new_row_gets_nothing_of_a_deleted_one(app, mistake, keys):
    app.play(SHOP.format(""), MISTAKES[mistake], STRANGER)
    app.natural_keys = keys
    assert DOUBT in app.refusal()


@pytest.mark.parametrize("mistake", MISTAKES)
def test_an_edit_of_the_newest_row_needs_a_natural_key(app, mistake):
    app.play(SHOP.format(""), MISTAKES[mistake], VISIT.format(3))
    with pytest.raises(Conflict, match=r"add --natural-key users\.COLUMN"):
        app.undo()
    app.natural_keys = ["USERS.Name"]
    app.undo()
    app.check()


@pytest.mark.parametrize(("option", "user"), [("", 2), ("AUTOINCREMENT", 3)])
@pytest.mark.parametrize("mistake", MISTAKES)
def test_an_edit_of_a_row_whose_id_cannot_be_reused_stays(app, mistake, option, user):
    app.play(SHOP.format(option), MISTAKES[mistake], VISIT.format(user))
    app.undo()
    app.check()


@pytest.mark.parametrize(
    "mistake", ["DELETE FROM cards WHERE user < 3", "UPDATE users SET is_admin = 0 WHERE id < 3"]
)
def test_a_reused_id_that_the_undo_does_not_need_is_no_obstacle(app, mistake):
    app.play(SHOP.format(""), mistake, STRANGER)
    app.undo()
    app.check()


def test_a_reset_counter_reuses_ids_too(app):
    later = "DELETE FROM users; DELETE FROM sqlite_sequence; INSERT INTO users (name) VALUES ('x')"
    app.play(SHOP.format("AUTOINCREMENT"), "DELETE FROM cards WHERE user = 1", later)
    assert "id = 1: it may be a new row" in app.refusal()


REFILL = """DELETE FROM users; {}
    INSERT INTO users (name, is_admin)
    VALUES ('stranger', 0), ('bob', {admin}), ('grace', {admin})"""
RESET = "UPDATE sqlite_sequence SET seq = 0;"


@pytest.mark.parametrize("keys", [[], ["users.name"]])
@pytest.mark.parametrize(("option", "reset"), [("", ""), ("AUTOINCREMENT", RESET)])
@pytest.mark.parametrize(("mistake", "admin"), [("a value", 0), ("a deleted child", 1)])
def test_equal_rows_of_a_refilled_table_prove_no_other(app, mistake, admin, option, reset, keys):
    app.play(SHOP.format(option), MISTAKES[mistake], REFILL.format(reset, admin=admin))
    app.natural_keys = keys
    assert "id = 1: it may be a new row" in app.refusal()


def test_nor_do_they_if_the_commit_itself_has_refilled_it(app):
    app.play(SHOP.format(""), REFILL.format("", admin=1), "INSERT INTO cards VALUES ('new', 1)")
    assert "id = 1: it may be a new row" in app.refusal()


def test_a_copied_table_has_lost_its_counter(app):
    columns = "(id INTEGER PRIMARY KEY AUTOINCREMENT, name, is_admin)"
    app.play(
        f"""CREATE TABLE "users" {columns};
        INSERT INTO users (name, is_admin) VALUES ('ada', 1), ('ada', 1), ('ada', 1)""",
        MISTAKES["a value"],
        f"""DELETE FROM users WHERE id = 3; CREATE TABLE "copy" {columns};
        INSERT INTO copy SELECT * FROM users; DROP TABLE users; ALTER TABLE copy RENAME TO users;
        INSERT INTO users (name, is_admin) VALUES ('stranger', 0)""",
    )
    assert DOUBT in app.refusal()


def test_a_parent_that_the_commit_has_changed_is_doubted_without_a_foreign_key(app):
    notes = "CREATE TABLE notes (text, user); INSERT INTO notes VALUES ('of grace', 3)"
    app.play(SHOP.format("") + notes, f"DELETE FROM notes; {MISTAKES['a value']}", STRANGER)
    assert DOUBT in app.refusal()


ACCOUNTS = """
    CREATE TABLE users (id INTEGER PRIMARY KEY AUTOINCREMENT, email UNIQUE, joined, seen, is_admin);
    INSERT INTO users VALUES (1, 'a@', 'May', 10, 1), (2, 'b@', 'June', 20, 1),
        (3, 'c@', 'July', 30, 1), (4, NULL, NULL, NULL, 1);
"""


def test_a_changed_unique_value_needs_a_natural_key(app):
    app.play(ACCOUNTS, MISTAKES["a value"], "UPDATE users SET email = 'new@' WHERE id = 3")
    assert DOUBT in app.refusal()
    app.natural_keys = ["users.joined"]
    app.undo()
    app.check()


def test_a_natural_key_that_differs_outweighs_all_that_has_stayed(app):
    app.play(ACCOUNTS, MISTAKES["a value"], "UPDATE users SET joined = 'now' WHERE id = 3")
    app.natural_keys = ["users.joined"]
    assert DOUBT in app.refusal()


def test_a_natural_key_counts_where_the_id_is_a_foreign_key(app):
    later = "UPDATE profiles SET bio = 'new' WHERE user = 3"
    app.play(SHOP.format(""), "DELETE FROM photos", later)
    app.natural_keys = ["profiles.bio"]
    assert "user = 3: it may be a new row" in app.refusal()


@pytest.mark.parametrize("mistake", [MISTAKES["a value"], "UPDATE users SET joined = NULL"])
def test_with_autoincrement_all_rows_may_have_been_edited_since(app, mistake):
    later = """UPDATE users SET seen = 100 + id; UPDATE users SET email = 'd@' WHERE id = 4;
        INSERT INTO users (email) VALUES ('new@')"""
    app.play(ACCOUNTS, mistake, later)
    app.undo()
    app.check()


@pytest.mark.parametrize("later", [VISIT.format(3), "INSERT INTO cards VALUES ('new', 3)"])
def test_a_deleted_row_gets_nothing_of_one_that_the_same_commit_has_added(app, later):
    app.play(SHOP.format(""), STRANGER, later)
    app.natural_keys = ["users.name"]
    assert DOUBT in app.refusal()


def test_rows_that_have_kept_their_names_were_not_replaced(app):
    app.play(SHOP.format(""), MISTAKES["a value"], "INSERT INTO cards VALUES ('new', 3)")
    app.undo()
    app.check()


def test_an_id_that_is_reused_after_the_question_counts(app):
    app.play(SHOP.format(""), MISTAKES["a value"], "")
    with app.reversal() as reversal:
        app.commit(STRANGER)
        with pytest.raises(Conflict, match=DOUBT):
            reversal.apply()


@pytest.mark.parametrize("key", ["users", "users.nmae", "users.id", "cards.user", "", "\udcff"])
def test_a_natural_key_is_a_column_besides_the_id(app, key):
    app.play(SHOP.format(""), MISTAKES["a value"], "")
    app.natural_keys = [key]
    with pytest.raises(ControlError, match="cannot be a natural key"):
        app.undo()


@pytest.mark.slow
def test_whatever_users_come_and_go_none_gets_what_another_had(app):
    chance, outcomes = random.Random(1), set()
    app.commit(SHOP.format(""))
    for turn in range(30):
        app.db.executescript(f"""BEGIN; INSERT INTO users (name) VALUES ('a{turn}'), ('b{turn}');
            UPDATE users SET is_admin = name; REPLACE INTO cards SELECT name, id FROM users;
            DELETE FROM cards WHERE number LIKE 'of %'; COMMIT""")
        app.err(chance.choice([MISTAKES["a value"], MISTAKES["a deleted child"]]))
        for step in range(3):
            recent = f"id = {NEW_USER} - {chance.randrange(2)}"
            statements = [
                f"DELETE FROM users WHERE {recent}",
                f"UPDATE users SET visits = visits + 1 WHERE {recent}",
                f"INSERT INTO users (name) VALUES ('new {turn} {step}')",
            ]
            app.db.execute(chance.choice(statements))
        app.natural_keys = chance.choice([[], ["users.name"]])
        try:
            app.undo()
            outcomes.add("undone")
        except Conflict as refusal:
            outcomes.add("doubtful" if "reused" in refusal.why else "deleted")
        mixed = "LEFT JOIN cards ON user = id WHERE is_admin NOT IN (0, name) OR number != name"
        assert app.db.execute(f"SELECT * FROM users {mixed}").fetchall() == []
    assert outcomes == {"undone", "doubtful", "deleted"}
