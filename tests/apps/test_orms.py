"""The libraries on top of SQLAlchemy, with nothing changed but their URL."""

import os
import subprocess
from contextlib import closing

import pytest

import zraft
import zraft.sqlite
from zraft.sqlite import connecting

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

MODELS = """
from sqlmodel import Field, SQLModel

class Item(SQLModel, table=True):
    id: int | None = Field(default=None, primary_key=True)
    price: {price}
"""
FLASK = """
from flask import Flask
from flask_sqlalchemy import SQLAlchemy

app = Flask(__name__)
app.config["SQLALCHEMY_DATABASE_URI"] = "sqlite+zraft:///shop"
db = SQLAlchemy(app)

class Visit(db.Model):
    id = db.Column(db.Integer, primary_key=True)

@app.post("/")
def visit():
    db.session.add(Visit())
    db.session.commit()
    return "ok"

with app.app_context():
    db.create_all()
assert app.test_client().post("/").text == "ok"
"""
SQLMODEL = """
from models import Item
from sqlmodel import Session, create_engine

with Session(create_engine("sqlite+zraft:///shop")) as session:
    session.add(Item(price=3))
    session.commit()
"""


@pytest.fixture
def run(python, tmp_path, monkeypatch):
    """Run the applications' Python in an empty directory, with a cluster selected."""

    def run(*arguments):
        subprocess.run([python, "-B", *arguments], cwd=project, env=os.environ, check=True)

    project = run.project = tmp_path / "project"
    project.mkdir()
    monkeypatch.setenv("ZRAFT_HOME", str(tmp_path))
    with zraft.start(nodes=1) as cluster:
        monkeypatch.setenv("ZRAFT_CLUSTER", cluster.name)
        yield run
        connecting.shared_cluster(None).close()


def rows(sql):
    with closing(zraft.sqlite.connect("shop")) as db:
        return db.execute(sql).fetchall()


def replace(path, old, new):
    text = path.read_text()
    assert old in text
    path.write_text(text.replace(old, new))


def test_flask_sqlalchemy_makes_no_path_of_the_name(run):
    run("-c", FLASK)
    assert rows("SELECT id FROM visit") == [(1,)]
    assert list(run.project.iterdir()) == []


@pytest.mark.parametrize(("template", "driver"), [("generic", "zraft"), ("async", "zraft_aio")])
def test_alembic_generates_and_runs_a_batch_migration_for_sqlmodel(run, template, driver):
    def migrate_to(price):
        (run.project / "models.py").write_text(MODELS.format(price=price))
        run("-m", "alembic", "revision", "--autogenerate")
        run("-m", "alembic", "upgrade", "head")

    run("-m", "alembic", "init", "--template", template, "migrations")
    url = f"sqlite+{driver}:///shop"
    replace(run.project / "alembic.ini", "driver://user:pass@localhost/dbname", url)
    env = run.project / "migrations/env.py"
    replace(env, "target_metadata = None", "import models\ntarget_metadata = models.Item.metadata")
    replace(env, "connection=connection,", "connection=connection, render_as_batch=True,")

    migrate_to("int")
    run("-c", SQLMODEL)
    migrate_to("float")  # SQLite cannot change a column, so Alembic copies the table
    assert rows("SELECT price, typeof(price) FROM item") == [(3.0, "real")]
    run("-m", "alembic", "check")
    run("-m", "alembic", "downgrade", "-1")
    assert rows("SELECT price, typeof(price) FROM item") == [(3, "integer")]
