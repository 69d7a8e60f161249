"""Counts the clicks of each page and minute into Parquet: count_clicks.py hdfs://HOST:PORT

Processes the clicks that have arrived since the previous run, then exits. Remove the trigger to
run continuously.
"""

import os
import sys

from pyspark.sql import SparkSession
from pyspark.sql.functions import col, from_json, window

hdfs = sys.argv[1]
spark = SparkSession.builder.appName("count-clicks").config("spark.sql.session.timeZone", "UTC").getOrCreate()
spark.sparkContext.setLogLevel("ERROR")

clicks = (
    spark.readStream.format("kafka")
    .option("kafka.bootstrap.servers", os.environ["CORELOG_BOOTSTRAP"])
    # By default, Spark also reads the records of aborted transactions.
    .option("kafka.isolation.level", "read_committed")
    .option("subscribe", "clicks")
    .option("startingOffsets", "earliest")
    .load()
    .select(from_json(col("value").cast("string"), "time TIMESTAMP, page STRING").alias("click"))
    .select("click.*")
)

counts = (
    # A minute's counts are written once, when a click shows that the minute ended a minute ago.
    clicks.withWatermark("time", "1 minute")
    .groupBy(window("time", "1 minute"), "page")
    .count()
    .select(col("window.start").alias("minute"), "page", "count")
)

(
    counts.writeStream.format("parquet")
    # The checkpoint holds the offsets and the counts of unfinished minutes.
    .option("checkpointLocation", f"{hdfs}/checkpoints/count-clicks")
    .trigger(availableNow=True)
    .start(f"{hdfs}/warehouse/clicks_per_minute")
    .awaitTermination()
)

# Read the table back from HDFS, as any batch job would.
table = spark.read.parquet(f"{hdfs}/warehouse/clicks_per_minute")
for row in table.selectExpr("date_format(minute, 'HH:mm')", "page", "count").collect():
    print(*row)
