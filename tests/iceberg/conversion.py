"""The tests of column types and of their evolution."""

import base64
import json
import random
import struct
import subprocess
import uuid
from datetime import date, datetime
from decimal import Decimal
from pathlib import Path

from confluent_kafka import Producer
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from launcher import TARGET, http_json, until
from readers import DuckDb, Spark
from rig import BINARY, array, assert_equal, in_order, logical, record

SAME = object()
MOMENT = datetime(2001, 9, 9, 1, 46, 40, 123000)


def check(rig, table, expected):
    """DuckDB and Spark compare all values. The others read some null lists as empty, so they count."""
    rig.wait(table)
    for reader in rig.readers():
        assert reader.count(table) == len(expected), reader
        if isinstance(reader, (DuckDb, Spark)):
            rows = [{key: it for key, it in row.items() if not key.startswith("kafka_") or key in ("kafka_error", "kafka_rest", "kafka_key_2")}
                    for row in in_order(reader.rows(table))]
            assert_equal(rows, expected, f"{table} in {type(reader).__name__}")


def check_cases(rig, table, cases, send):
    """Each case has a type, a value, and what the table shows, and gets a column and a row."""
    rig.create(table)
    send({f"c{at}": it[0] for at, it in enumerate(cases)}, [{f"c{at}": it[1]} for at, it in enumerate(cases)])
    check(rig, table, [{f"c{at}": value if shown is SAME else shown} for at, (_, value, shown) in enumerate(cases)])


def types(rig):
    rig.start()
    identifier, most = uuid.UUID(int=7), Decimal("9" * 36 + ".99")
    cases = [
        ("boolean", True, SAME), ("int", -2**31, SAME), ("long", 2**63 - 1, SAME), ("long", -2**63, SAME), ("float", float("-inf"), SAME),
        ("double", float("nan"), SAME), ("string", "", SAME), ("string", "größe" * 20, SAME), ("bytes", b"\xff" * 40, SAME),
        ({"type": "fixed", "name": "Two", "size": 2}, b"ab", SAME), ({"type": "enum", "name": "E", "symbols": ["A", "B"]}, "B", SAME),
        (logical("bytes", "decimal", precision=38, scale=2), most.copy_negate(), SAME),
        (logical("bytes", "decimal", precision=39, scale=2), most, str(most)),
        (logical("string", "uuid"), identifier, str(identifier)),
        (logical("fixed", "uuid", size=16) | {"name": "Id"}, identifier.bytes, str(identifier)),
        (logical("int", "date"), date(9999, 12, 31), SAME), (logical("int", "time-millis"), 1500, 1_500_000),
        (logical("long", "timestamp-millis"), 1_000_000_000_123, MOMENT), (logical("long", "local-timestamp-micros"), MOMENT, SAME),
        (logical("long", "timestamp-nanos"), -1, datetime(1969, 12, 31, 23, 59, 59, 999999)),
        (array("long"), [], SAME), (array(["null", array(["null", "long"])]), [[], None, [1, None]], SAME),
        ({"type": "map", "values": record("P", x="int")}, {"a": {"x": 1}, "b": {"x": 2}}, SAME),
        (array(["null", "long", "string", "P"]), [1, "s", None, {"x": 3}], [{"long": 1}, {"string": "s"}, None, {"P": {"x": 3}}]),
        (record("Empty"), {}, "{}"), (record("Node", next=["null", "Node"]), {"next": {"next": None}}, {"next": '{"next":null}'})]
    check_cases(rig, "avro", cases, lambda fields, values: rig.send(
        "avro", map(rig.avro("avro", record("All", **{name: ["null", it] for name, it in fields.items()})), values)))

    rig.create("nan", "iceberg.enable=false")
    rig.send("nan", map(rig.avro("nan", "double"), [1, float("nan"), 1]))
    rig.alter("nan", "iceberg.enable=true")
    rig.wait("nan")
    assert [it.count("nan", "value != 1.0") for it in rig.readers()] == [1] * len(rig.reader_types)

    def send_protobuf(fields, values):
        imports = [*(f"protobuf/{it}" for it in ("timestamp", "duration", "wrappers", "struct")), "type/date"]
        rig.register("protobuf", 'syntax = "proto3";' + "".join(f'import "google/{it}.proto";' for it in imports) + "message All { oneof one {"
                     + "".join(f"{it} {name} = {at};" for at, (name, it) in enumerate(fields.items(), 1))
                     + "} } enum E { A = 0; } message Empty {} message Node { Node next = 1; repeated sint32 l = 2; map<int32, bool> m = 3; }", "PROTOBUF")
        subprocess.run([BINARY, "produce", "protobuf", "--schema", f"--registry=http://{rig.registry}", "-b", rig.broker.kafka, "--quiet"],
                       input="\n".join(map(json.dumps, values)), text=True, check=True)
    check_cases(rig, "protobuf", [
        ("uint64", 2**64 - 1, SAME), ("fixed32", 2**32 - 1, SAME), ("int32", 0, SAME), ("E", "A", SAME), ("E", 7, "7"), ("Empty", {}, "{}"),
        ("google.protobuf.Timestamp", f"{MOMENT.isoformat()}Z", MOMENT), ("google.protobuf.Duration", "-1.5s", -1_500_000),
        ("google.type.Date", "1969-12-31", date(1969, 12, 31)), ("google.protobuf.StringValue", "", SAME),
        ("google.protobuf.Struct", {"a": True}, '{"a":true}'),
        ("Node", {"next": {}, "m": {"1": True}}, {"next": '{"l":[],"m":{}}', "l": [], "m": {1: True}})], send_protobuf)

    def send_json(fields, values):
        prefix = rig.register("json", json.dumps({"type": "object", "properties": fields}), "JSON")
        rig.send("json", [prefix + json.dumps(it).encode() for it in values])
    integer = {"type": "integer"}
    check_cases(rig, "json", [
        (integer, 1000.0, 1000), ({"type": ["null", "number"]}, 1, 1.0), ({"oneOf": [{"type": "null"}, {"type": "boolean"}]}, False, SAME),
        ({"type": "string", "format": "date-time"}, "2001-09-09T03:46:40.123+02:00", MOMENT), ({"enum": ["a"]}, "a", SAME),
        ({"type": "string", "format": "date"}, "2001-09-09", MOMENT.date()), ({"type": "array", "items": integer}, [1, None], SAME),
        ({"type": "object", "additionalProperties": integer}, {"a": 1}, SAME), ({"type": ["string", "integer"]}, "a", '"a"'),
        ({"properties": {"a.b": integer}}, {"a.b": 1, "z": [2]}, {"a_b": 1, "kafka_rest": '{"z":[2]}'}), ({"$ref": "#"}, {}, "{}")], send_json)


def evolution(rig):
    rig.start()
    rig.create("t")
    renamed = record("R", b="int")
    renamed["fields"][0]["aliases"] = ["a"]
    versions = [
        (record("R", a="int", f="float", l=array(["null", record("I", x=array("int"))])), {"a": 1, "f": 0.5, "l": [{"x": [1, 2]}, None, {"x": []}]}, SAME),
        (record("R", f="double", l=array(record("I", y=array("string")))), {"f": 0.1, "l": [{"y": ["new"]}]}, SAME),
        (record("R", a="string", l=array("int")), {"a": "text", "l": [1]}, {"a_2": "text", "l_2": [1]}),
        (renamed, {"b": 2}, {"a": 2}),
        (record("R", F="int", _file="int", kafka_key="int"), {"F": 1, "_file": 2, "kafka_key": 3}, {"F_2": 1, "_file_2": 2, "kafka_key_2": 3}),
        ("long", 5, {"value": 5}),
        (record("R", **{f"w{it}": "null" for it in range(995)}), {}, {"kafka_error": "the table would exceed its limit of 1000 columns"})]
    values, expected = [rig.avro("t", schema)(value) for schema, value, _ in versions], []
    for turn in range(3):
        for value, (_, written, shown) in zip(values, versions):
            rig.send("t", [value])
            expected.append(written if shown is SAME else shown)
            rig.wait("t")
        check(rig, "t", expected)
        rig.broker.kill()
        rig.start()
    assert rig.wait("t")["files"] < 16, "the files of different schemas are merged"


def protobuf_messages(rig):
    """Equal numbers in different messages are different fields, and an Any can hold an unknown type."""
    rig.start()
    rig.create("t")
    prefix = rig.register("t", """syntax = "proto3"; import "google/protobuf/any.proto";
        message Paid { Pay data = 1; } message Shipped { Ship data = 1; google.protobuf.Any more = 2; }
        message Pay { int64 cents = 1; } message Ship { int64 grams = 1; }""", "PROTOBUF")
    rig.send("t", [prefix + b"\0\x0a\2\x08\7", prefix + b"\2\2\x0a\2\x08\x09\x12\5\x0a\3a/b"])
    check(rig, "t", [{"data": {"cents": 7}}, {"data": {"grams": 9}, "more": '{"@type":"a/b","value":""}'}])


def bad_records(rig):
    rig.start()
    rig.create("t")
    serialize = rig.avro("t", record("R", at=logical("long", "timestamp-millis"), nulls=array("null")))
    good, foreign = serialize({"at": 0, "nulls": []}), rig.avro("other", "int")(1)
    bad = [b"", b"text", b"\0\0", b"\0\x7f\0\0\0a", foreign, good[:-1], good + b"!", serialize({"at": 2**62, "nulls": []}),
           good[:-1] + b"\x80\x80\x80\x02\0"]
    rig.send("t", [*bad, None, good], key=b"\xff", headers=[("a", b"1"), ("a", None)], timestamp=1_000_000_000_123)
    guid = uuid.UUID(http_json(f"http://{rig.registry}/subjects/t-value/versions/1")["guid"])
    rig.send("t", [good[5:]], headers={"__value_schema_id": b"\1" + guid.bytes})
    rows = rig.rows("t")
    assert [(it["kafka_value"], bool(it["kafka_error"]), bool(it["at"])) for it in rows] == [
        *((it, True, False) for it in bad), (None, False, False), (None, False, True), (None, False, True)], rows
    assert_equal(rows[-3:-2], [{"kafka_partition": 0, "kafka_offset": len(bad), "kafka_timestamp": MOMENT, "kafka_key": b"\xff",
                                "kafka_headers": [{"key": "a", "value": b"1"}, {"key": "a"}]}], "a tombstone")
    assert json.loads(rig.run("topic", "describe", "t", "--json"))["iceberg"]["bad_records"] == len(bad) == rig.metric("bad_records_total")


def expensive_schemas(rig):
    rig.start(settings='services-memory = "256MiB"')
    rig.create("t")
    symbol, aliased = "S" * 100_000, record("R", **{"n" * 120 + str(it): "null" for it in range(300)})
    for field in aliased["fields"]:
        field["aliases"] = [field["name"] + it * 120 for it in "abcdefg"]
    serialize = rig.avro("t", array({"type": "enum", "name": "E", "symbols": [symbol]}))
    rig.send("t", [*(serialize([symbol] * it) for it in [80, 335] * 3), rig.avro("t", aliased)({})])
    rig.wait("t", rows=7, bad_records=3)
    assert len(json.dumps(rig.metadata("t"))) < 300_000 and "restarting it" not in rig.broker.log.read_text()
    # The limit applies to writable mappings, and the allocator keeps them, so this is their peak.
    status = Path(f"/proc/{rig.broker.children()[0]}/status").read_text()
    assert int(status.split("VmData:")[1].split()[0]) < 224 << 10, status


def little_memory(rig):
    """Tables that need more memory than there is wait or slow down, and the process keeps running."""
    rig.start(settings='services-memory = "512MiB"')
    rig.producer = Producer(rig.client | {"compression.type": "zstd", "message.max.bytes": 100 << 20})
    for topic in "batch", "json", "small":
        rig.create(topic)
    rig.send("batch", [b"x" * (60 << 20)])
    rig.send("json", [rig.register("json", "{}", "JSON") + json.dumps([{"a": "b"}] * 240_000).encode()] * 8)
    for topic, cause in ("batch", "a large batch"), ("json", "a large JSON value"):
        assert cause in rig.wait(topic, state="failing")["error"]
    wide = record("R", **{"n" * 120 + str(it): "null" for it in range(900)})
    for field in wide["fields"]:
        field["aliases"] = [field["name"] + it for it in "abcdefg"]
    for number in range(60):
        rig.create(topic := f"wide-{number}", "iceberg.commit.interval.ms=1000")
        rig.send(topic, [rig.avro(topic, wide)({})])
    until("some tables are closed", lambda: "keeping this table open" in json.dumps(rig.tables()), 120)
    until("all have their row", lambda: sum(it["rows"] for it in rig.tables().values()) == 60, 120)
    rig.send("small", ["value"])
    rig.wait("small", rows=1, state="running")
    assert "restarting it" not in rig.broker.log.read_text()


def random_avro_type(depth, in_union=False):
    kind, name = random.choice(["leaf", "array", "map", "record"] + ["union"] * (not in_union)), f"N{random.getrandbits(40)}"
    if depth == 0 or kind == "leaf":
        return random.choice(["boolean", "int", "long", "float", "double", "string", "bytes"])
    if kind == "union":
        branches = {branch_name(it): it for it in ["null", *(random_avro_type(depth - 1, True) for _ in range(random.randint(1, 3)))]}
        return random.sample(list(branches.values()), len(branches))
    if kind == "record":
        return record(name, **{f"f{it}": random_avro_type(depth - 1) for it in range(random.randint(1, 3))})
    return {"type": kind, "items" if kind == "array" else "values": random_avro_type(depth - 1)}


def branch_name(schema):
    return schema if isinstance(schema, str) else schema.get("name", schema["type"])


def from_avro_json(schema, value):
    if isinstance(schema, list):
        shown = {branch_name(it): from_avro_json(it, value[branch_name(it)]) for it in schema if branch_name(it) in (value or ())}
        return shown or None if len(schema) > 2 else next(iter(shown.values()), None)
    if isinstance(schema, str):
        return value.encode("latin-1") if schema == "bytes" else struct.unpack("f", struct.pack("f", value))[0] if schema == "float" else value
    if "fields" in schema:
        return {it["name"]: from_avro_json(it["type"], value[it["name"]]) for it in schema["fields"]}
    if "items" in schema:
        return [from_avro_json(schema["items"], it) for it in value]
    return {key: from_avro_json(schema["values"], it) for key, it in value.items()}


def random_avro(rig):
    """Java's Avro generates the records. Each schema adds a column, so older files lack some."""
    rig.start()
    rig.create("t")
    schemas, count, expected = [record("R", **{f"c{it}": random_avro_type(4)}) for it in range(60)], 20, []
    lines = iter(subprocess.run(["java", "-cp", f"{TARGET}/tools/avro/jars/*", Path(__file__).with_name("RandomRecords.java"), str(count)],
                                input="\n".join(map(json.dumps, schemas)), text=True, capture_output=True, check=True).stdout.splitlines())
    for schema in schemas:
        prefix, records = rig.register("t", json.dumps(schema)), [list(map(bytes.fromhex, next(lines).split(" "))) for _ in range(count)]
        rig.send("t", [prefix + it[0] for it in records])
        expected += [from_avro_json(schema, json.loads(it[1])) for it in records]
    check(rig, "t", expected)


def random_protobuf(rig):
    rig.start()
    rig.create("t")
    signed, unsigned = (lambda bits: [-2**(bits - 1), 0, 2**(bits - 1) - 1]), (lambda bits: [0, 1, 2**bits - 1])
    scalars = {"BOOL": [False, True], "FLOAT": [0.0, -1.5], "DOUBLE": [0.0, 1e308], "STRING": ["", "ä"], "BYTES": [b"", b"\xff"],
               **{f"{name}{bits}": values(bits) for bits in (32, 64)
                  for name, values in [("INT", signed), ("SINT", signed), ("SFIXED", signed), ("UINT", unsigned), ("FIXED", unsigned)]}}
    file, fields, expected = descriptor_pb2.FileDescriptorProto(name="t.proto", syntax="proto3"), {}, []
    for index in range(20):
        message = file.message_type.add(name=f"M{index}")
        for number in random.sample(range(1, 30), 5):
            kind, is_list = random.choice([*scalars, *list(fields)[:min(index, 5)]]), random.random() < 0.4
            message.field.add(name=f"m{index}_{number}", number=number, label="LABEL_REPEATED" if is_list else "LABEL_OPTIONAL",
                              **{"type": f"TYPE_{kind}"} if kind in scalars else {"type": "TYPE_MESSAGE", "type_name": f".{kind}"})
            fields.setdefault(message.name, []).append((message.field[-1].name, kind, is_list))

    def generate(kind):
        if kind in scalars:
            return random.choice(scalars[kind])
        return {name: [generate(inner) for _ in range(random.randrange(3))] if is_list else generate(inner)
                for name, inner, is_list in fields[kind] if is_list or inner in scalars or random.random() < 0.7}
    prefix = rig.register("t", base64.b64encode(file.SerializeToString()).decode(), "PROTOBUF")
    classes = message_factory.GetMessages([file], descriptor_pool.DescriptorPool())
    for index, name in enumerate(fields):
        values = [generate(name) for _ in range(20)]
        rig.send("t", [prefix + bytes([2, 2 * index]) + classes[name](**it).SerializeToString() for it in values])
        expected += values
    check(rig, "t", expected)
