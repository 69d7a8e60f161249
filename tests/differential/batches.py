"""Record batches (magic 2) as dictionaries, so that they can be compared field by field."""

import functools
import struct

from aiokafka import codec as compression
from aiokafka.record.util import calc_crc32c

from kafka_wire import uvarint

PREFIX = struct.Struct(">qiibI")
HEADER = struct.Struct(">hiqqqhii")
HEADER_FIELDS = ("Attributes", "LastOffsetDelta", "BaseTimestamp", "MaxTimestamp", "ProducerId", "ProducerEpoch",
                 "BaseSequence", "Count")
CODECS = [None, "gzip", "snappy", "lz4", "zstd"]
CODEC_MASK, TRANSACTIONAL = 7, 16


def varint(number):
    return uvarint(number << 1 ^ number >> 63)


def sized(data):
    return varint(-1) if data is None else varint(len(data)) + data


def build(records, attributes, producer):
    """`records` are (timestamp, key, value, headers), and `producer` is (id, epoch, sequence)."""
    first, payload = records[0][0], bytearray()
    for delta, (timestamp, key, value, headers) in enumerate(records):
        fields = [b"\0", varint(timestamp - first), varint(delta), sized(key), sized(value), varint(len(headers))]
        payload += sized(b"".join(fields + [sized(part) for header in headers for part in header]))
    payload = bytes(payload)
    if name := CODECS[attributes & CODEC_MASK]:
        payload = bytes(getattr(compression, name + "_encode")(payload))
    values = (attributes, len(records) - 1, first, max(it[0] for it in records), *producer, len(records))
    return dict(zip(HEADER_FIELDS, values), Payload=payload)


def encode(batch):
    body = HEADER.pack(*(batch[name] for name in HEADER_FIELDS)) + batch["Payload"]
    return PREFIX.pack(0, len(body) + 9, -1, 2, calc_crc32c(body)) + body


def decode(data):
    """Returns the batches in `data`. A truncated last batch has only the field "Truncated"."""
    found, at = [], 0
    while at < len(data):
        end = at + 12 + int.from_bytes(data[at + 8:at + 12], "big")
        found.append(dict(decode_one(data[at:end])) if end <= len(data) else {"Truncated": len(data) - at})
        at = end
    return found


@functools.lru_cache(1024)
def decode_one(data):
    offset, _, epoch, magic, crc = PREFIX.unpack_from(data)
    batch = dict(zip(HEADER_FIELDS, HEADER.unpack_from(data, PREFIX.size)))
    payload = data[PREFIX.size + HEADER.size:]
    if name := CODECS[batch["Attributes"] & CODEC_MASK]:
        payload = bytes(getattr(compression, name + "_decode")(payload))
    return dict(BaseOffset=offset, LeaderEpoch=epoch, Magic=magic, Size=len(data),
                IsCrcValid=calc_crc32c(data[PREFIX.size:]) == crc, **batch, Payload=payload)
