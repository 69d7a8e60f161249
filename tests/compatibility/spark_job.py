"""Streams a topic with Spark; see `Job` in engines.py. Exits if the query ends.

    spark_job.py BOOTSTRAP TOPIC kafka OUTPUT_TOPIC
    spark_job.py BOOTSTRAP TOPIC parquet HDFS_URI
"""

import json
import os
import sys
import threading
import traceback

from pyspark.sql import SparkSession

bootstrap, topic, sink, destination = sys.argv[1:]
spark = (SparkSession.builder.master("local[2]")
         .config("spark.ui.enabled", "false")
         .config("spark.ui.showConsoleProgress", "false")
         .getOrCreate())
records = (spark.readStream.format("kafka")
           .option("kafka.bootstrap.servers", bootstrap)
           .option("kafka.isolation.level", "read_committed")
           .option("subscribe", topic)
           .option("startingOffsets", "earliest")
           .load())
writer = records.selectExpr("string(value) AS value").writeStream.trigger(processingTime="1 second")
if sink == "kafka":
    query = writer.start(format=sink, checkpointLocation="checkpoints", topic=destination,
                         **{"kafka.bootstrap.servers": bootstrap})
else:
    query = writer.start(f"{destination}/output", sink, checkpointLocation=f"{destination}/checkpoints")


def respond():
    try:
        for _ in sys.stdin:
            rows = []
            if query.lastProgress:
                files = spark.read.schema("value string").parquet(f"{destination}/output")
                rows = files.selectExpr(
                    "int(value)", "unix_millis(_metadata.file_modification_time)").collect()
            print(json.dumps(rows), flush=True)
    except Exception:
        traceback.print_exc()
    os._exit(1)


print(spark.version, flush=True)
threading.Thread(target=respond, daemon=True).start()
query.awaitTermination()
