"""Encodes and decodes Kafka messages as dictionaries, from Kafka's own message definitions.

Keys are the field names of the definitions. The encoder leaves out the fields that a version lacks
and uses the default for a field that is not given. The decoder returns every field of the version.
"""

import functools
import io
import json
import re
import struct

from brokers import JAVA
from kafka_wire import uvarint

NUMBERS = {name: struct.Struct(">" + code) for name, code in
           dict(bool="?", int8="b", int16="h", uint16="H", int32="i", int64="q", float64="d").items()}
NO_UUID = "0" * 32


@functools.cache
def definition(name):
    """Returns the definition of a message, such as "FetchRequest", with shared structs inlined."""
    text = (JAVA / f"definitions/common/message/{name}.json").read_text()
    message = json.loads(re.sub(r"(?m)^\s*//.*$", "", text))
    shared = {it["name"]: it["fields"] for it in message.get("commonStructs", [])}

    def inline(fields):
        for field in fields:
            inline(field.get("fields", []))
            if (kind := field["type"].removeprefix("[]")) in shared:
                field["fields"] = shared[kind]

    for fields in [message.get("fields", []), *shared.values()]:
        inline(fields)
    return message


@functools.cache
def versions(text):
    """Parses a range of versions, such as "3+", "0-7" or "none"."""
    if text == "none":
        return range(0)
    low, _, high = text.rstrip("+").partition("-")
    return range(int(low), 1 << 15 if text.endswith("+") else int(high or low) + 1)


def read_exactly(source, count):
    data = source.read(count)
    if len(data) != count:
        raise ValueError("the message is truncated")
    return data


def read_uvarint(source):
    number = shift = 0
    while (byte := read_exactly(source, 1)[0]) > 127:
        number, shift = number | (byte & 127) << shift, shift + 7
    return number | byte << shift


class Codec:
    """One version of one message."""

    def __init__(self, name, version):
        self.message, self.version = definition(name), version
        self.is_flexible = version in versions(self.message["flexibleVersions"])

    def encode(self, value):
        return self.encode_struct(self.message["fields"], value)

    def decode(self, data):
        """Raises ValueError unless `data` is exactly one message."""
        source = io.BytesIO(data)
        value = self.decode_struct(self.message["fields"], source)
        if source.read(1):
            raise ValueError("bytes follow the message")
        return value

    def present(self, fields):
        return [it for it in fields if self.version in versions(it["versions"])]

    def default(self, field):
        kind, text = field["type"], str(field.get("default", ""))
        if text == "null":
            return None
        if kind.startswith("[]"):
            return []
        if "fields" in field:
            return {it["name"]: self.default(it) for it in self.present(field["fields"])}
        if kind == "bool":
            return text.lower() == "true"
        if kind in NUMBERS:
            return int(text or "0", 0)
        return {"string": text, "uuid": NO_UUID}.get(kind, b"")

    def encode_length(self, kind, length):
        if self.is_flexible:
            return uvarint(length + 1)
        return NUMBERS["int16" if kind == "string" else "int32"].pack(length)

    def encode_struct(self, fields, value):
        unknown = value.keys() - {it["name"] for it in fields}
        assert not unknown, f"{self.message['name']} has no fields {unknown}"
        out, tags = [], []
        for field in self.present(fields):
            name = field["name"]
            data = self.encode_value(field, field["type"], value[name] if name in value else self.default(field))
            if "tag" not in field:
                out.append(data)
            elif name in value:
                tags.append(uvarint(int(field["tag"])) + uvarint(len(data)) + data)
        return b"".join([*out, uvarint(len(tags)), *tags] if self.is_flexible else out)

    def is_nullable(self, field):
        return self.version in versions(field.get("nullableVersions", "none"))

    def encode_value(self, field, kind, value):
        if kind in NUMBERS:
            return NUMBERS[kind].pack(value)
        if kind == "uuid":
            return bytes.fromhex(value)
        if "fields" in field and not kind.startswith("[]"):
            if kind == field["type"] and self.is_nullable(field):
                return b"\xff" if value is None else b"\1" + self.encode_struct(field["fields"], value)
            return self.encode_struct(field["fields"], value)
        if value is None:
            assert self.is_nullable(field), f"{field['name']} cannot be null in version {self.version}"
            return self.encode_length(kind, -1)
        if kind.startswith("[]"):
            return self.encode_length(kind, len(value)) + b"".join(self.encode_value(field, kind[2:], it) for it in value)
        data = value.encode() if kind == "string" else value
        return self.encode_length(kind, len(data)) + data

    def decode_struct(self, fields, source):
        value, tagged = {}, {}
        for field in self.present(fields):
            if "tag" in field:
                value[field["name"]], tagged[int(field["tag"])] = self.default(field), field
            else:
                value[field["name"]] = self.decode_value(field, field["type"], source)
        for _ in range(read_uvarint(source) if self.is_flexible else 0):
            tag = read_uvarint(source)
            data = read_exactly(source, read_uvarint(source))
            if field := tagged.get(tag):
                value[field["name"]] = self.decode_value(field, field["type"], io.BytesIO(data))
            else:
                value[f"Tag{tag}"] = data
        return value

    def decode_value(self, field, kind, source):
        if kind in NUMBERS:
            return NUMBERS[kind].unpack(read_exactly(source, NUMBERS[kind].size))[0]
        if kind == "uuid":
            return read_exactly(source, 16).hex()
        if "fields" in field and not kind.startswith("[]"):
            if kind == field["type"] and self.is_nullable(field) and read_exactly(source, 1) == b"\xff":
                return None
            return self.decode_struct(field["fields"], source)
        if self.is_flexible:
            length = read_uvarint(source) - 1
        else:
            length = self.decode_value(field, "int16" if kind == "string" else "int32", source)
        if length < 0:
            if not self.is_nullable(field):
                raise ValueError(f"{field['name']} is null")
            return None
        if kind.startswith("[]"):
            return [self.decode_value(field, kind[2:], source) for _ in range(length)]
        data = read_exactly(source, length)
        return data.decode() if kind == "string" else data
