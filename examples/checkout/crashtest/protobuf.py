"""Reads protobuf messages by their field numbers, so that the test needs no generated code."""

from io import BytesIO

_VARINT, _FIXED64, _DELIMITED, _FIXED32 = 0, 1, 2, 5


class Fields:
    """Keeps the last value of a repeated field. An absent field is 0 or empty."""

    def __init__(self, message: bytes) -> None:
        self._numbers: dict[int, int] = {}
        self.delimited: dict[int, bytes] = {}
        """The strings and nested messages."""
        source = BytesIO(message)
        while source.tell() < len(message):
            field, kind = divmod(_varint(source), 8)
            if kind == _VARINT:
                self._numbers[field] = _varint(source)
            elif kind == _DELIMITED:
                self.delimited[field] = source.read(_varint(source))
            elif kind in (_FIXED64, _FIXED32):
                size = 8 if kind == _FIXED64 else 4
                self._numbers[field] = int.from_bytes(source.read(size), "little")
            else:
                raise ValueError(f"not a protobuf message: {message!r}")

    def number(self, field: int) -> int:
        return self._numbers.get(field, 0)

    def message(self, field: int) -> Fields:
        return Fields(self.delimited.get(field, b""))


def _varint(source: BytesIO) -> int:
    value = shift = 0
    while (byte := int.from_bytes(source.read(1), "big")) >= 0x80:
        value |= (byte - 0x80) << shift
        shift += 7
    return value | byte << shift
