// The Iceberg table of a topic, and how each reader connects to it.

import { path, usePoll } from "../api";
import type { TableList } from "../api-types";
import { Code } from "../components/code";
import { Badge, Card, Empty, Loaded, Notice, Properties } from "../components/layout";
import { MISSING, bytes, count, dateTime, plural, sentence, visible } from "../format";
import type { TableStatus } from "../reports";

function snippets(table: string, catalog: string) {
  const url = catalog.replace(/\/(0\.0\.0\.0|\[::\]):/, `/${location.hostname}:`);
  const load = `from pyiceberg.catalog import load_catalog
table = load_catalog("lake", uri="${url}").load_table("kafka.${table}")`;
  return {
    DuckDB: `ATTACH '' AS lake (TYPE iceberg, ENDPOINT '${url}', AUTHORIZATION_TYPE 'none');
SELECT * FROM lake.kafka."${table}" LIMIT 10;`,
    PyIceberg: `${load}\nprint(table.scan(limit=10).to_arrow())`,
    Polars: `import polars\n${load}\nprint(polars.scan_iceberg(table).head(10).collect())`,
    ClickHouse: `SET allow_experimental_database_iceberg = 1;
CREATE DATABASE lake ENGINE = DataLakeCatalog('${url}/v1')
  SETTINGS catalog_type = 'rest', warehouse = 'lake', vended_credentials = 0;
SELECT * FROM lake."kafka.${table}" LIMIT 10;`,
    Spark: `spark-sql --packages org.apache.iceberg:iceberg-spark-runtime-4.1_2.13:1.12.0 \\
  --conf spark.sql.catalog.lake=org.apache.iceberg.spark.SparkCatalog \\
  --conf spark.sql.catalog.lake.type=rest --conf spark.sql.catalog.lake.uri=${url} \\
  -e 'SELECT * FROM lake.kafka.\`${table}\` LIMIT 10'`,
  };
}

function Status({ table }: { table: TableStatus }) {
  const tone = table.error ? "warning" : table.state === "running" ? "good" : undefined;
  return (
    <Card title={`kafka.${visible(table.name)}`} aside={<Badge tone={tone}>{table.state}</Badge>}>
      <div class="body stack">
        {table.error && <Notice tone="warning">{sentence(visible(table.error))}</Notice>}
        {table.new_gaps > 0 && (
          <Notice tone="critical">{sentence(visible(table.last_gap ?? ""))}</Notice>
        )}
        <Properties
          items={[
            ["Rows", count(table.rows)],
            ["Lag", table.lag === null ? MISSING : plural(table.lag, "offset")],
            ["Bad records", count(table.bad_records)],
            ["Gaps", count(table.gaps)],
            ["Size", `${bytes(table.bytes)} in ${plural(table.files, "file")}`],
            ["Last commit", table.committed_ms ? dateTime(table.committed_ms) : MISSING],
            ["Location", table.location ?? MISSING],
          ]}
        />
      </div>
    </Card>
  );
}

export function IcebergTables({ topic }: { topic: string }) {
  const poll = usePoll<TableList>(path`/topics/${topic}/tables`, 5000);
  const tables: TableStatus[] = poll.data?.tables ?? [];
  const [current] = tables;
  return (
    <Loaded poll={poll}>
      {() => (
        <>
          {!current && <Empty title="No table">Set iceberg.enable to true to create one.</Empty>}
          {tables.map((it) => (
            <Status key={it.name} table={it} />
          ))}
          {current?.catalog && /^[\w.:/[\]-]+$/.test(current.catalog + current.name) && (
            <Card title="Query the table">
              <div class="body stack">
                <p class="muted">
                  A reader needs its own access to the object store, and a user of this cluster if
                  the catalog requires authentication.
                </p>
                {Object.entries(snippets(current.name, current.catalog)).map(([reader, text]) => (
                  <div key={reader}>
                    <h3>{reader}</h3>
                    <Code text={text} />
                  </div>
                ))}
              </div>
            </Card>
          )}
        </>
      )}
    </Loaded>
  );
}
