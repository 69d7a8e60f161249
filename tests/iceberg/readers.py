"""Five readers of Iceberg tables. Each returns rows as dictionaries, and counts with a filter."""

import datetime
import functools
import importlib.resources
import math
import os

from launcher import TARGET


def s3():
    """Returns the endpoint, key and secret of the running MinIO, or None."""
    names = "READER_ENDPOINT", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"
    return [os.environ[it] for it in names] if names[0] in os.environ else None


def plain(value):
    """Returns a value in the form that is compared: without nulls in structs, NaN or time zones."""
    if hasattr(value, "asDict"):
        value = value.asDict()
    if isinstance(value, dict):
        return {key: plain(it) for key, it in value.items() if it is not None}
    if isinstance(value, list):
        return [plain(it) for it in value]
    if isinstance(value, datetime.datetime):
        return value.replace(tzinfo=None)
    return "NaN" if isinstance(value, float) and math.isnan(value) else value


class PyIceberg:
    def __init__(self, url, **settings):
        from pyiceberg.catalog import load_catalog
        store = dict(zip(["s3.endpoint", "s3.access-key-id", "s3.secret-access-key"], s3() or ()))
        self.catalog = load_catalog("lake", type="rest", uri=url, **store, **settings)

    def load(self, table):
        return self.catalog.load_table(f"kafka.{table}")

    def rows(self, table, columns=("*",)):
        return self.load(table).scan(selected_fields=columns).to_arrow().to_pylist(maps_as_pydicts="strict")

    def count(self, table, where="true"):
        return self.load(table).scan(row_filter=where).count()


class Polars(PyIceberg):
    def scan(self, table):
        import polars
        os.environ["POLARS_ICEBERG_PLANNER"] = "pyiceberg"
        options = s3() and dict(zip(["aws_endpoint_url", "aws_access_key_id", "aws_secret_access_key"], s3()))
        return polars.scan_iceberg(self.load(table), storage_options=options)

    def rows(self, table, columns=("*",)):
        return self.scan(table).select(columns).collect().to_dicts()

    def count(self, table, where="true"):
        return self.scan(table).sql(f"SELECT count(*) FROM self WHERE {where}").collect().item()


class Sql:
    name = "lake.kafka.{}"

    def rows(self, table, columns=("*",)):
        return self.query(f"SELECT {', '.join(columns)} FROM {self.name.format(table)}")

    def count(self, table, where=None):
        return self.query(f"SELECT count(*) AS n FROM {self.name.format(table)} {'WHERE ' + where if where else ''}")[0]["n"]


def duckdb_connection():
    """Loads the extensions from their Python packages, because INSTALL would download them."""
    import duckdb
    connection = duckdb.connect()
    for name in "avro", "httpfs", "iceberg":
        connection.load_extension(str(next(importlib.resources.files(f"duckdb_extension_{name}").rglob("*.duckdb_extension"))))
    return connection.execute("SET http_proxy = ''; SET TimeZone = 'UTC'")


class DuckDb(Sql):
    def __init__(self, url):
        self.connection = duckdb_connection()
        if s3():
            endpoint, key, secret = s3()
            self.connection.execute(f"CREATE SECRET (TYPE s3, KEY_ID '{key}', SECRET '{secret}', "
                                    f"ENDPOINT '{endpoint.removeprefix('http://')}', URL_STYLE 'path', USE_SSL false)")
        self.connection.execute(f"ATTACH '' AS lake (TYPE iceberg, ENDPOINT '{url}', AUTHORIZATION_TYPE 'none')")

    def query(self, text):
        return self.connection.execute(text).to_arrow_table().to_pylist(maps_as_pydicts="strict")


class ClickHouse(Sql):
    name = "lake.`kafka.{}`"

    def __init__(self, url):
        self.session = clickhouse_session()
        keys, store = (", '{}', '{}'".format(*s3()[1:]), f", storage_endpoint = '{s3()[0]}/corelog'") if s3() else ("", "")
        self.session.query("SET allow_experimental_database_iceberg = 1; DROP DATABASE IF EXISTS lake")
        self.session.query(f"CREATE DATABASE lake ENGINE = DataLakeCatalog('{url}/v1'{keys}) "
                           f"SETTINGS catalog_type = 'rest', warehouse = 'lake', vended_credentials = 0{store}")

    def query(self, text):
        return self.session.query(text, "ArrowTable").to_pylist(maps_as_pydicts="strict")


@functools.cache
def clickhouse_session():
    from chdb import session
    return session.Session()


class Spark(Sql):
    def __init__(self, url):
        from pyspark.sql import SparkSession
        os.environ["SPARK_LOCAL_IP"] = "127.0.0.1"
        self.session = SparkSession.builder.master("local[1]").config(map={
            "spark.driver.extraClassPath": f"{TARGET}/tools/iceberg_readers/jars/*", "spark.log.level": "ERROR",
            # Iceberg's Arrow needs Netty's unsafe buffers, which are off by default on Java 25.
            "spark.driver.extraJavaOptions": "--sun-misc-unsafe-memory-access=allow",
            "spark.ui.enabled": "false", "spark.ui.showConsoleProgress": "false"}).getOrCreate().newSession()
        settings = {"": "org.apache.iceberg.spark.SparkCatalog", ".type": "rest", ".uri": url, ".cache-enabled": "false",
                    ".s3.path-style-access": "true", ".client.region": "us-east-1",
                    **dict(zip([".s3.endpoint", ".s3.access-key-id", ".s3.secret-access-key"], s3() or ()))}
        for name, value in settings.items():
            self.session.conf.set(f"spark.sql.catalog.lake{name}", value)

    def query(self, text):
        return [it.asDict() for it in self.session.sql(text).collect()]
