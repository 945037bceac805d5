# Sourced by scripts/long.
# Runs the tests of Django and SQLAlchemy themselves on zraft.sqlite, each on a temporary cluster:
#   scripts/long frameworks django [ARGUMENT...]       all of Django's; its runtests.py gets the arguments
#   scripts/long frameworks django zraft_cache         its tests of caches and sessions, on zraft.django
#   scripts/long frameworks sqlalchemy [ARGUMENT...]   the suite for dialects, on both; pytest gets them
# With --ci as the only argument, each runs the part that CI runs. DJANGO=6.0 or SQLALCHEMY=2.0.59
# takes another release. tests/frameworks/ has the settings and the expected failures, and fails a
# run that did not use the cluster.
unset PYTHONDONTWRITEBYTECODE
python=$root/.venv/bin/python3

: "${DJANGO:=6.1.4}"
: "${SQLALCHEMY:=2.1.11}"

fetch() {  # PACKAGE VERSION: sets $source. Only a source distribution has the tests.
    source=$root/build/frameworks/$1-$2
    [ ! -d "$source" ] || return 0
    mkdir -p "$root/build/frameworks"
    work=$(mktemp -d "$source.XXXXXX")
    "$python" -m pip --disable-pip-version-check download --quiet --no-deps --no-binary "$1" \
        --dest "$work" "$1==$2"
    tar -xf "$work"/*.tar.gz -C "$work" --strip-components=1
    mv "$work" "$source"
}

on_a_cluster() {  # ARGUMENT...: for Python. One node, because these tests cause no faults.
    "$python" -m zraft run -n 1 --no-values -- "$python" "$@"
}

django() (
    fetch django "$DJANGO"
    echo "== Django $DJANGO"
    cd "$source/tests"
    export PYTHONPATH="$source:$root/tests/frameworks"
    on_a_cluster runtests.py --settings django_settings --parallel 1 --noinput "$@"
)

sqlalchemy() (  # DRIVER ARGUMENT...
    fetch sqlalchemy "$SQLALCHEMY"
    url=sqlite+$1:///suite
    shift
    echo "== SQLAlchemy $SQLALCHEMY, $url"
    cd "$source"
    rm -f ./*_test_schema.db  # a local file that the suite attaches; an interrupted run leaves it
    export PYTHONPATH="$source/lib:$root/tests/frameworks" PYTEST_DISABLE_PLUGIN_AUTOLOAD=1
    on_a_cluster -m pytest -p sqlalchemy_plugin -q -rfE --dburi "$url" \
        test/dialect/test_suite.py "$@"
)

case "$*" in
"django --ci") django transactions transaction_hooks basic backends zraft_cache ;;
"sqlalchemy --ci")
    sqlalchemy zraft -k 'not Reflection and not Like and not JSON'
    sqlalchemy zraft_aio -k 'ServerSide or Isolation or Autocommit or Exception or RowFetch'
    ;;
django | "django "*) "$@" ;;
sqlalchemy | "sqlalchemy "*)
    shift
    sqlalchemy zraft "$@"
    sqlalchemy zraft_aio "$@"
    ;;
*) echo "usage: scripts/long frameworks django|sqlalchemy [--ci | ARGUMENT...]" >&2 && exit 2 ;;
esac
