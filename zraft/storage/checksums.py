"""Finds the single bytes whose change would explain a wrong CRC-32.

A CRC is linear: the XOR of the right and the wrong checksum is the register's state after it has
read only the error. One wrong byte, followed by n right ones, is that byte shifted n + 1 times. So
shifting backwards meets a value below 256 at the byte's position. By chance, that also happens once
in 16 MiB.
"""

import zlib
from collections.abc import Iterator

_MASK = 0xFFFF_FFFF
_FORWARD = [zlib.crc32(bytes([byte]), _MASK) ^ _MASK for byte in range(256)]
_BACKWARD = {entry >> 24: (entry << 8 & _MASK) | byte for byte, entry in enumerate(_FORWARD)}


def one_byte_repairs(data: bytes, crc: int) -> Iterator[tuple[int, int]]:
    """Yield each offset and XOR mask that would give `data` the checksum `crc`."""
    state = zlib.crc32(data) ^ crc
    for offset in reversed(range(len(data))):
        state = (state << 8 & _MASK) ^ _BACKWARD[state >> 24]
        if state < 256:
            yield offset, state
