"""Consumes a topic with ClickHouse's Kafka table engine; see `Job` in engines.py.

    clickhouse_job.py BOOTSTRAP TOPIC
"""

import json
import sys

from chdb.session import Session

bootstrap, topic = sys.argv[1:]
session = Session("clickhouse")
session.query("CREATE DATABASE test")
session.query("""
    CREATE TABLE test.stored (number Int64, written DateTime64(3))
    ENGINE = MergeTree ORDER BY number""")
try:
    session.query(f"""
        CREATE TABLE test.queue (number Int64) ENGINE = Kafka
        SETTINGS kafka_broker_list = '{bootstrap}', kafka_topic_list = '{topic}',
            kafka_group_name = 'clickhouse', kafka_format = 'CSV', kafka_flush_interval_ms = 500""")
except RuntimeError as error:
    # chDB reports an error although it has created the table. Otherwise the next statement fails.
    print(error, file=sys.stderr)
session.query("""
    CREATE MATERIALIZED VIEW test.consumer TO test.stored
    AS SELECT number, now64(3) AS written FROM test.queue""")

print(str(session.query("SELECT version()", "TSV")).strip(), "(chDB)", flush=True)
for _ in sys.stdin:
    rows = session.query("SELECT number, toUnixTimestamp64Milli(written) FROM test.stored", "TSV")
    print(json.dumps([list(map(int, row.split())) for row in str(rows).splitlines()]), flush=True)
