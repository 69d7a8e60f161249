#!/bin/bash
# In PyIceberg, whether `!=` returns a row with null depends on when the row was written.
#
# Versions: PyIceberg 0.12.0, PyArrow 27.0.0.
# Expected: two rows in which a column is null both match a filter on that column, or neither does.
# What happens: the row from before the column was added matches, and the row with a stored null does not. Rewriting
#   the table with the same rows changes the result.
# Seen:
#   amount is null: [1, 2]
#   amount != 5: [1]
#   after a rewrite: []
set -u
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 2' TERM INT
unable() { echo "could not run: $1"; tail -n 5 "$work/log"; exit 2; }
cd "$work" || exit 2

{ python3 -m venv venv && venv/bin/pip install --no-compile 'pyiceberg[sql-sqlite]==0.12.0' pyarrow==27.0.0; } >log 2>&1 || unable "pip"
timeout 90 venv/bin/python - >seen 2>log <<'END' || unable "the program"
import os
import pyarrow as pa
from pyiceberg.catalog import load_catalog

catalog = load_catalog("c", type="in-memory", warehouse=f"file://{os.getcwd()}")
catalog.create_namespace("n")
from pyiceberg.types import LongType

table = catalog.create_table("n.t", pa.schema({"id": pa.int64()}))
table.append(pa.table({"id": [1]}))
table.update_schema().add_column("amount", LongType()).commit()
table.append(pa.table({"id": [2, 3], "amount": [None, 5]}))
ids = lambda where: sorted(table.scan(row_filter=where).to_arrow()["id"].to_pylist())
print("amount is null:", ids("amount is null"))
print("amount != 5:", ids("amount != 5"))
table.overwrite(table.scan().to_arrow().combine_chunks())
print("after a rewrite:", ids("amount != 5"))
END
cat seen
diff - seen <<'END'
amount is null: [1, 2]
amount != 5: [1]
after a rewrite: []
END
