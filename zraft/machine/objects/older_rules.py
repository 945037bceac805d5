"""The rules of the levels before the newest, and the choice between them.

    level   what differs from the next newer rules
    6, 7    no fast paths (`short`), so zraft's frames below a field's view are deeper
    5       a value that cannot come back as it was is refused, even if an equal one could (`equal`)
    1 to 4  values are converted to their declared types (`values`); a marked method cannot be
            hidden; RecursionError and SystemExit stop the node

These are replicated results, down to the depth at which a command overflows: never change one.
"""

import math
from collections.abc import Mapping
from typing import Any, NamedTuple

from msgspec import Raw

from zraft.machine.levels import (
    WITH_EQUAL_VALUES,
    WITH_PLAIN_DICTS,
    WITH_SHORT_PATHS,
    WITH_STRICT_OBJECTS,
)
from zraft.machine.objects import calls
from zraft.machine.objects.classes import AnyMethod, Signature, in_force_before_level_5
from zraft.machine.objects.fields import EqualField, ExactField, ShortField, fields_of
from zraft.machine.objects.instances import Load, exact_lazy_class, lazy_class, shared_collections
from zraft.machine.objects.rules import Loader, Plan, Rules, made_dicts
from zraft.machine.objects.values import MISFITS, Codec, ValueCodec, to_bytes


class RuleBook:
    """The fields and the rules of one class, at each level."""

    def __init__(self, kind: type, load: Load) -> None:
        """Take the fields of a new object; ConfigError. `load` supplies one to a method."""
        new = kind()
        fields, values = fields_of(new), vars(new)
        self.exact_fields = {name: ExactField(fields[name], values[name]) for name in fields}
        self.equal_fields = {name: EqualField(fields[name], values[name]) for name in fields}
        self.plain_dicts = {
            name: type(values[name]) for name in made_dicts(self.equal_fields, values)
        }
        """The fields whose initial value becomes a plain dict, and the type that it has."""
        converting = _RulesOfLevel1(kind, fields, lazy_class(kind, fields, load))
        self.exact_class = exact_lazy_class(kind, fields, load)
        """The class of `self` from level 5 on."""
        short_fields, strict_fields = (
            {name: ShortField(field, strict=strict) for name, field in self.equal_fields.items()}
            for strict in (False, True)
        )
        common = self.exact_class, shared_collections(kind, fields)
        self._since: dict[int, Rules] = {
            0: converting,
            WITH_STRICT_OBJECTS: _RulesOfLevel5(kind, self.exact_fields, *common),
            WITH_EQUAL_VALUES: _RulesOfLevel6(kind, self.equal_fields, *common),
            WITH_SHORT_PATHS: _RulesOfLevel8(kind, short_fields, *common),
            WITH_PLAIN_DICTS: Rules(kind, strict_fields, *common),
        }

    def rules_at(self, level: int) -> Rules:
        """Return the rules of a level."""
        return self._since[max(since for since in self._since if since <= level)]

    def fields_at(self, level: int) -> Mapping[str, ExactField]:
        """Return the fields as the schema of a level records them."""
        return self.equal_fields if level >= WITH_EQUAL_VALUES else self.exact_fields


class _RulesOfLevel8(Rules):
    warns_of_dicts = True


class _RulesOfLevel6(_RulesOfLevel8):
    def _codecs(self, signature: Signature) -> tuple[Mapping[str, Loader], ValueCodec]:
        return signature.exact_parameters, signature.equal_result


class _RulesOfLevel5(Rules):
    def _codecs(self, signature: Signature) -> tuple[Mapping[str, Loader], ValueCodec]:
        return signature.exact_parameters, signature.exact_result


class _RulesOfLevel1(Rules):
    is_exact = False
    max_error_bytes = math.inf

    def methods(self, version: int) -> Mapping[str, AnyMethod]:
        return in_force_before_level_5(self.kind, version)

    def _codecs(self, signature: Signature) -> tuple[Mapping[str, Loader], ValueCodec]:
        parameters = {name: _Converted(codec) for name, codec in signature.parameters.items()}
        return parameters, signature.result

    def unpack(
        self, plan: Plan, body: bytes, call: calls.Call
    ) -> tuple[dict[str, Raw], ValueCodec]:
        return call.arguments, plan.result

    def stops_node(self, error: BaseException) -> bool:
        return isinstance(error, MemoryError | RecursionError) or not isinstance(error, Exception)

    def is_misfit(self, error: Exception) -> bool:
        return isinstance(error, MISFITS)


class _Converted(NamedTuple):
    """Decodes an argument at levels 1 to 4."""

    codec: Codec

    def load(self, data: Raw) -> Any:
        value = self.codec.load(data)
        if not self.codec.is_scalar:
            to_bytes(value)  # refuses what is so deep that another node could not decode it
        return value
