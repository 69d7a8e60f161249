//! Starts the Iceberg service, for a broker or on its own, and prints the state of tables.

use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use client::ClusterConfig;
use client::tables::{GROUP, TableStatus};
use runtime::{IoBackend, ShardsConfig, World};
use serde::{Deserialize, Serialize};
use service_http::{Context, Server};
use service_iceberg::{WriterConfig, WriterMetrics, catalog, run_writer};
use service_registry::SchemaReader;

use crate::support::error::CliError;
use crate::support::http_service::HttpSettings;
use crate::support::object_storage;
use crate::support::print::new_table;
use crate::support::services::LocalBroker;
use crate::support::size::human_bytes;

const FILE_BYTES_MAX: u64 = 32 << 20;
/// Receive buffers that the writer's thread keeps for reuse.
const POOL_BYTES: usize = 16 << 20;

#[derive(Serialize, Deserialize)]
pub(crate) struct IcebergSettings {
    pub(crate) http: HttpSettings,
    pub(crate) object_storage: String,
    /// See [`WriterConfig`] for these three.
    pub(crate) instance: String,
    pub(crate) catalog_url: String,
    pub(crate) memory_bytes: u64,
    pub(crate) is_dev: bool,
}

impl IcebergSettings {
    /// Starts the threads of the catalog and of the writer. The writer runs until the process ends.
    pub(crate) fn start(
        self,
        folder: &Path,
        io: Option<IoBackend>,
        broker: Option<&LocalBroker>,
    ) -> Result<Server, CliError> {
        let cluster = ClusterConfig {
            client_id: GROUP.to_owned(),
            ..self.http.cluster_config(folder, broker)?
        };
        let (store, metrics) =
            (object_storage::open(&self.object_storage)?, Arc::<WriterMetrics>::default());
        let config = WriterConfig {
            // A fetch has several megabytes.
            cluster: ClusterConfig {
                request_timeout: 3 * cluster.request_timeout,
                ..cluster.clone()
            },
            store: store.clone(),
            instance: self.instance,
            catalog_url: self.catalog_url,
            commit_interval: Duration::from_secs(if self.is_dev { 5 } else { 60 }),
            memory_bytes: self.memory_bytes,
            file_bytes: FILE_BYTES_MAX.min(self.memory_bytes / 32),
        };
        let ((sender, schemas), scraped) = (mpsc::channel(), Arc::clone(&metrics));
        let service = move |context: Context| {
            context.metrics.add_collector(move |page| scraped.collect(page));
            drop(sender.send(SchemaReader::new(&context)));
            catalog(store, context)
        };
        let server = self.http.start(folder, io, cluster, Box::new(service))?;
        let schemas =
            Box::new(schemas.recv().map_err(|it| CliError::Services(std::io::Error::other(it)))?);
        let (started, has_started) = mpsc::channel();
        let thread =
            std::thread::Builder::new().name("iceberg-writer".to_owned()).spawn(move || {
                let (engine, failed) = (
                    ShardsConfig { io, pool_bytes: POOL_BYTES, ..ShardsConfig::default() },
                    started.clone(),
                );
                drop(failed.send(runtime::block_on_with(&engine, |world: World| async move {
                    drop(started.send(Ok(())));
                    run_writer(&world, config, schemas, metrics).await;
                })));
            });
        thread
            .and_then(|_| has_started.recv().map_err(std::io::Error::other)?)
            .map_err(CliError::Services)?;
        Ok(server)
    }
}

/// Formats tables as one row each, and one line for each error and gap.
pub(crate) fn tables_text(tables: &[TableStatus]) -> String {
    let (mut rows, mut notes) = (
        new_table(&["TABLE", "STATE", "LAG", "ROWS", "BAD RECORDS", "GAPS", "FILES", "SIZE"]),
        String::new(),
    );
    for table @ TableStatus { name, totals, .. } in tables {
        let lag = table.lag.map_or_else(|| "-".to_owned(), |it| it.to_string());
        let counts =
            [totals.rows, totals.bad_records, totals.gaps, totals.files].map(|it| it.to_string());
        rows.add_row(
            [
                &[name.clone(), table.state.to_owned(), lag][..],
                &counts,
                &[human_bytes(totals.bytes)],
            ]
            .concat(),
        );
        notes.extend(
            table
                .error
                .iter()
                .chain(totals.last_gap.iter().filter(|_| table.new_gaps > 0))
                .map(|it| format!("\n{name}: {it}")),
        );
    }
    rows.trim_fmt() + &notes
}
