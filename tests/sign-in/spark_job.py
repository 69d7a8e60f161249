"""Writes 100 numbers to the topic `t` and prints those that it reads back. It sets no credentials."""

import sys

from pyspark.sql import SparkSession

spark, options = SparkSession.builder.getOrCreate(), {"kafka.bootstrap.servers": sys.argv[1]}
# An executor that is still starting would miss the token, so wait until it has run a task.
spark.range(1).collect()
# Spark's schedulers for YARN and Kubernetes start this manager, but the standalone one does not.
context = spark.sparkContext._jsc.sc()
spark._jvm.org.apache.spark.deploy.security.HadoopDelegationTokenManager(
    context.conf(), context.hadoopConfiguration(), context.schedulerBackend().driverEndpoint()).start()
spark.range(100).selectExpr("string(id) AS value").write.save(format="kafka", topic="t", **options)
print(sorted(int(it.value) for it in spark.read.load(format="kafka", subscribe="t", **options).collect()))
