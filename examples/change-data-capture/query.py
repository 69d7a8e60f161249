"""Runs the SQL on standard input in DuckDB, with the Iceberg catalog at the given URL as `lake`."""

import sys
from importlib.resources import files

import duckdb

# These packages stand in for `INSTALL iceberg`, which needs the internet.
for name in "avro", "httpfs", "iceberg":
    duckdb.load_extension(str(next(files(f"duckdb_extension_{name}").rglob("*.duckdb_extension"))))
duckdb.execute(f"SET http_proxy = ''; ATTACH '' AS lake (TYPE iceberg, ENDPOINT '{sys.argv[1]}', AUTHORIZATION_TYPE 'none')")
for row in duckdb.execute(sys.stdin.read()).fetchall():
    print(*row, sep="|")
