-- Each row is the latest change event of a key. Debezium sends a tombstone after a deletion.
SELECT after.* FROM lake.kafka.lake_public_customers WHERE op <> 'd' ORDER BY after.id;
