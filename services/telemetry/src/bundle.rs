//! The debug bundle: one archive with what is needed to diagnose a cluster from elsewhere.
//!
//! It has no records and no secrets, but it does have the names of topics, users and clients, and
//! client addresses.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use client::{Admin, ClientError, Cluster};
use flate2::Compression;
use flate2::write::GzEncoder;
use inspect::Query;
use inspect::build::BuildQuery;
use inspect::clients::ClientsQuery;
use inspect::cluster::ClusterQuery;
use inspect::diagnostics::{MetricsQuery, SettingsQuery};
use inspect::latency::{HeatmapQuery, IncidentsQuery, SummaryQuery};

use crate::trace;

const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
const SUMMARY_WINDOW_US: u64 = 15 * 60 * 1_000_000;
const INCIDENTS_MAX: usize = 1_000;

/// The files of a debug bundle.
#[derive(Debug, Clone, Default)]
pub struct Bundle {
    files: BTreeMap<String, Vec<u8>>,
    /// What could not be collected, as sentences. The archive has them in `missing.txt`.
    pub missing: Vec<String>,
    /// In seconds since the Unix epoch.
    created: u64,
}

/// Collects the reports of every live broker, and a trace of `trace_duration` unless that is zero.
///
/// # Errors
/// No broker responds, or the principal may not describe the cluster. Anything else that fails is
/// listed in [`Bundle::missing`].
pub async fn collect(cluster: &Cluster, trace_duration: Duration) -> Result<Bundle, ClientError> {
    let admin = Admin::new(cluster);
    let now_us = u64::try_from(cluster.world().wall_ms()).unwrap_or(0).saturating_mul(1000);
    let mut bundle = Bundle { created: now_us / 1_000_000, ..Bundle::default() };
    // Only the brokers that respond now get the other queries, so that a hung broker costs one
    // timeout.
    let (mut brokers, mut failure) = (Vec::new(), None);
    for (broker, build) in admin.inspect_all(&BuildQuery {}, REPORT_TIMEOUT).await? {
        match build {
            Ok(_) => brokers.push(broker),
            Err(error) => {
                bundle.missing.push(format!("broker {broker}: {error}"));
                failure = Some(error);
            }
        }
    }
    if let Some(error) = failure.filter(|_| brokers.is_empty()) {
        return Err(error);
    }
    let summary = SummaryQuery {
        from_unix_us: Some(now_us.saturating_sub(SUMMARY_WINDOW_US)),
        to_unix_us: None,
    };
    let incidents = IncidentsQuery { limit: Some(INCIDENTS_MAX), ..IncidentsQuery::default() };
    let clients = ClientsQuery { closed: true, brokers: true, ..ClientsQuery::default() };
    for broker in brokers {
        let mut source = Source { cluster, broker, bundle: &mut bundle };
        source.add_json(&BuildQuery {}).await;
        source.add_json(&SettingsQuery {}).await;
        source.add_json(&ClusterQuery {}).await;
        source.add_json(&summary).await;
        source.add_json(&incidents).await;
        source.add_json(&HeatmapQuery::default()).await;
        source.add_json(&clients).await;
        if let Some(metrics) = source.report(&MetricsQuery {}).await {
            bundle.add(&format!("broker-{broker}/metrics.txt"), metrics.text.into());
        }
    }
    if !trace_duration.is_zero() {
        match trace::capture(cluster, trace_duration).await {
            Ok(trace) => {
                bundle.missing.extend(trace.gaps().iter().map(|gap| format!("trace: {gap}")));
                bundle.add("trace.json", trace.to_chrome_json());
            }
            Err(error) => bundle.missing.push(format!("trace: {error}")),
        }
    }
    Ok(bundle)
}

/// One broker's part of a bundle.
struct Source<'a> {
    cluster: &'a Cluster,
    broker: i32,
    bundle: &'a mut Bundle,
}

impl Source<'_> {
    async fn report<Q: Query>(&mut self, query: &Q) -> Option<Q::Report> {
        let admin = Admin::new(self.cluster);
        let queried = admin.inspect(self.broker, query);
        let error = match self.cluster.world().timeout(REPORT_TIMEOUT, queried).await {
            Ok(Ok(report)) => return Some(report),
            Ok(Err(error)) => error.to_string(),
            Err(_elapsed) => "no response".to_owned(),
        };
        self.bundle.missing.push(format!("broker {}, {}: {error}", self.broker, Q::NAME));
        None
    }

    async fn add_json<Q: Query>(&mut self, query: &Q) {
        let report = self.report(query).await;
        if let Some(Ok(json)) = report.as_ref().map(serde_json::to_vec_pretty) {
            self.bundle.add(&format!("broker-{}/{}.json", self.broker, Q::NAME), json);
        }
    }
}

impl Bundle {
    /// Adds a file under the relative path `name`, or replaces it.
    pub fn add(&mut self, name: &str, content: Vec<u8>) {
        self.files.insert(name.to_owned(), content);
    }

    /// Returns a gzip-compressed tar archive with the files in the directory `corelog-debug`.
    ///
    /// # Errors
    /// A name that was passed to [`Self::add`] is not a relative path.
    pub fn to_tar_gz(&self) -> io::Result<Vec<u8>> {
        let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
        let missing: String = self.missing.iter().map(|line| format!("{line}\n")).collect();
        let files = self.files.iter().map(|(name, content)| (name.as_str(), &content[..]));
        for (name, content) in files.chain([("missing.txt", missing.as_bytes())]) {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            header.set_mode(0o600);
            header.set_mtime(self.created);
            archive.append_data(&mut header, format!("corelog-debug/{name}"), content)?;
        }
        archive.into_inner()?.finish()
    }
}
