# planted_bugs.py, for etcdctl:   sh planted_bugs.sh WRITES [POSITION...]

has_bug() { case " $BUGS " in *" $1 "*) ;; *) return 1 ;; esac; }
field() { sed -n "s/^\"$1\" : //p" | head -n 1; }
is_held() { [ -n "$(etcdctl get --keys-only "$ETCD_LOCK_KEY")" ]; }

# The block under the lock. It leaves its outcome in a file: "done", or the position of a bug.
if [ "$1" = turn ]; then
    if ! is_held; then
        has_bug $((90 + $2)) && echo $((90 + $2)) >"$WORK/outcome"
        exit 0
    fi
    fence="create(\"$ETCD_LOCK_KEY\") > \"0\"\n"
    has_bug $((100 + $2)) && fence=
    printf "$fence\nput receipts/$2 paid\n\n\n" | etcdctl txn | grep -q SUCCESS || exit 0
    if is_held; then echo done; else echo $((100 + $2)); fi >"$WORK/outcome"
    exit 0
fi

writes=$1
shift
BUGS="$*" WORK=$(mktemp -d)
export BUGS WORK
trap 'rm -r "$WORK"' EXIT

for position in $(seq "$writes"); do
    key=accounts/$position once="create(\"accounts/$position\") = \"0\"\n"
    has_bug "$position" && once=
    attempts=1
    until printf "$once\nput $key 1\n\n\n" | etcdctl txn >/dev/null; do attempts=2; done
    [ $attempts = 1 ] || [ "$(etcdctl get "$key" -w fields | field Version)" = 1 ] || exit "$position"
done

for turn in 1 2; do
    rm -f "$WORK/outcome"
    until [ -s "$WORK/outcome" ]; do etcdctl lock till -- sh "$0" turn $turn; done
    read -r outcome <"$WORK/outcome"
    [ "$outcome" = done ] || exit "$outcome"
done

# follow POSITION EVENT WORDS...: make a change, and learn of it by a watch.
follow() {
    position=$1 wanted=$2
    shift 2
    before=$(etcdctl get prices/tea -w fields | field Revision)
    until etcdctl "$@" >/dev/null; do :; done
    mkfifo "$WORK/$position"
    etcdctl watch --prefix prices/ --rev $((before + 1)) >"$WORK/$position" &
    if read -r event <"$WORK/$position"; then
        kill $! 2>/dev/null
    else
        has_bug "$position" && exit "$position"
        if [ -n "$(etcdctl get --keys-only prices/tea)" ]; then event=PUT; else event=DELETE; fi
    fi
    [ "$event" = "$wanted" ] || exit 200
}
follow 111 PUT put prices/tea 3
follow 112 DELETE del prices/tea
