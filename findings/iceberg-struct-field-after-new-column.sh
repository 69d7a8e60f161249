#!/bin/bash
# ClickHouse cannot select a field of a struct once an Iceberg table has gained an unrelated column.
#
# Versions: chdb 4.5.1 with chdb-core 26.11.1, on a table from PyIceberg 0.12.0.
# Expected: adding a column does not affect queries on other columns.
# What happens: a query that worked fails on the files of the older schema. Selecting the whole struct still works.
# Seen:
#   before: ['1']
#   after: NOT_FOUND_COLUMN_IN_BLOCK
#   the whole struct: ['(1)', '(2)']
set -u
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 2' TERM INT
unable() { echo "could not run: $1"; tail -n 5 "$work/log"; exit 2; }
cd "$work" || exit 2

{ python3 -m venv venv && venv/bin/pip install --no-compile 'pyiceberg[sql-sqlite]==0.12.0' pyarrow==27.0.0 chdb==4.5.1 chdb-core==26.11.1; } >log 2>&1 || unable "pip"
timeout 90 venv/bin/python - >seen 2>log <<'END' || unable "the program"
import os
import pyarrow as pa
from pyiceberg.catalog import load_catalog

catalog = load_catalog("c", type="in-memory", warehouse=f"file://{os.getcwd()}")
catalog.create_namespace("n")
import re
import chdb
from pyiceberg.types import LongType

def select(what):
    try:
        return str(chdb.query(f"SELECT {what} FROM icebergLocal('{table.location()[7:]}') ORDER BY 1", "TSV")).split()
    except Exception as error:
        return re.search(r"\(([A-Z_]+)\)", str(error))[1]

rows = pa.table({"point": [{"x": 1}]})
table = catalog.create_table("n.t", rows.schema)
table.append(rows)
print("before:", select("point.x"))
table.update_schema().add_column("other", LongType()).commit()
table.append(pa.table({"point": [{"x": 2}], "other": [0]}))
print("after:", select("point.x"))
print("the whole struct:", select("point"))
END
cat seen
diff - seen <<'END'
before: ['1']
after: NOT_FOUND_COLUMN_IN_BLOCK
the whole struct: ['(1)', '(2)']
END
