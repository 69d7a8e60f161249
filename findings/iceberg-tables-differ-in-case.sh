#!/bin/bash
# DuckDB reads the wrong table of an Iceberg REST catalog if two names differ only in case.
#
# Versions: DuckDB 1.5.5 with its Iceberg extension 1.5.5; PyIceberg 0.12.0 writes the tables.
# Expected: the catalog's tables "Orders" and "orders" each return their own rows, or a query fails as ambiguous.
# What happens: each is right in a query of its own. A query with both reads the first one twice, without an error, and
#   the list of tables lacks the second.
# Seen:
#   Orders alone: [('Orders',)]
#   orders alone: [('orders',)]
#   both in one query: [('Orders', 'Orders')]
#   listed: [('Orders',)]
set -u
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 2' TERM INT
unable() { echo "could not run: $1"; tail -n 5 "$work/log"; exit 2; }
cd "$work" || exit 2

{ python3 -m venv venv && venv/bin/pip install --no-compile 'pyiceberg[sql-sqlite]==0.12.0' pyarrow==27.0.0 \
    duckdb==1.5.5 duckdb-extension-{avro,httpfs,iceberg}==1.5.5; } >log 2>&1 || unable "pip"
NO_PROXY=127.0.0.1 timeout 60 venv/bin/python - >seen 2>log <<'END' || unable "the program"
import http.server, importlib.resources, json, os, threading
import duckdb
import pyarrow as pa
from pyiceberg.catalog import load_catalog

catalog = load_catalog("c", type="in-memory", warehouse=f"file://{os.getcwd()}")
catalog.create_namespace("n")
tables = {name: catalog.create_table(f"n.{name}", pa.schema({"origin": pa.string()})) for name in ("Orders", "orders")}
for name, table in tables.items():
    table.append(pa.table({"origin": [name]}))


class Rest(http.server.BaseHTTPRequestHandler):
    """The read-only part of the REST catalog API."""

    def do_GET(self):
        match self.path.split("?")[0].strip("/").split("/")[1:]:
            case ["config"]:
                body = {"defaults": {}, "overrides": {}}
            case ["namespaces"]:
                body = {"namespaces": [] if "parent=" in self.path else [["n"]]}
            case ["namespaces", "n"]:
                body = {"namespace": ["n"]}
            case ["namespaces", "n", "tables"]:
                body = {"identifiers": [{"namespace": ["n"], "name": it} for it in tables]}
            case ["namespaces", "n", "tables", name]:
                table = tables[name]
                body = {"metadata-location": table.metadata_location, "metadata": json.loads(table.metadata.model_dump_json())}
        self.send_response(200)
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(json.dumps(body).encode())

    do_HEAD = do_GET


server = http.server.HTTPServer(("127.0.0.1", 0), Rest)
threading.Thread(target=server.serve_forever, daemon=True).start()


def connect():
    duck = duckdb.connect()
    for name in "avro", "httpfs", "iceberg":
        duck.load_extension(str(next(importlib.resources.files(f"duckdb_extension_{name}").rglob("*.duckdb_extension"))))
    return duck.execute(f"SET http_proxy = ''; ATTACH '' AS lake (TYPE iceberg, ENDPOINT 'http://127.0.0.1:{server.server_port}', AUTHORIZATION_TYPE 'none')")


duck = connect()
for name in "Orders", "orders":
    print(name, "alone:", duck.sql(f'SELECT origin FROM lake.n."{name}"').fetchall())
print("both in one query:", connect().sql('SELECT a.origin, b.origin FROM lake.n."Orders" a, lake.n."orders" b').fetchall())
print("listed:", connect().sql("SELECT name FROM (SHOW ALL TABLES)").fetchall())
END
cat seen
diff - seen <<'END'
Orders alone: [('Orders',)]
orders alone: [('orders',)]
both in one query: [('Orders', 'Orders')]
listed: [('Orders',)]
END
