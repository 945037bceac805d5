"""Replicated objects: a class with typed fields and methods, run as a state machine.

docs/build/classes.md shows how to use them; ADR 14 explains the design.

    classes       the public API: `Replicated`, `@command` and `@query`
    machine       `ObjectMachine`, which runs such a class
    long_loops    lets a node iterate while a method computes
    rules         how its calls run at the newest level
    older_rules   what differs at the levels before
    table         `ObjectTable`: several classes beside the key-value store
    addressed     the codec of calls to those, with their fences
    calls         the codec of calls, results and exceptions
    shell         the codec of the queries of `zraft call` and `zraft sql`
    shell_answers a node's answers to `zraft call`
    typed_text    values as a person types and reads them
    plain_calls   its fast paths, for calls and results that have only scalars
    error_names   the names of an exception's classes in a result, at each level
    error_classes the class that a caller gives to such an exception
    tracebacks    the traceback that a node sends with it
    instances     the `self` of a call, which loads fields lazily
    fields        the fields of a class, and how they map to rows
    hints         annotations that mean the same on every Python
    rows          the encoded content of one field
    views         dict, set and list views over rows
    values        the value codec of levels 1 to 4
    exact         the lossless value codec, from level 5 on
    equal         equal substitutes for what `exact` refuses, from level 6 on
    exact_views   the views from level 5 on
    short         fast paths of the codec for scalars and plain records, from level 8 on
    short_shapes  fast paths of the codec for flat lists and times
    short_views   the views from level 8 on, with fast paths for plain keys and loops
    sorted_set    a set inside a value, from level 8 on
    keys          lookup of dict keys and set members by equality
    tags          type tags for values whose declared type is ambiguous
    sameness      strict equality of values
    schema        a class's recorded signatures and types, and their compatibility
    initial       the recorded initial values of fields

Each codec extends the one before it. A log replays with those of its level (`older_rules`):

    levels  codec                views
    1 to 4  values               views
    5       exact                exact_views
    6, 7    equal                exact_views
    from 8  short, short_shapes  short_views

Never move or rename a module or a class here, or elsewhere in `zraft.machine`. A replicated result
can contain its name, as that of `f"{type(self.items)}"` does. A node would then compute other
results from its log than it has recorded, and refuse to start.
"""
