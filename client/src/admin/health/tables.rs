//! The problems of Iceberg tables.

use std::collections::BTreeMap;

use inspect::tables::TablesQuery;

use super::{ClusterHealth, NAMED_MAX, Severity, report};
use crate::{Admin, Cluster, tables};

impl ClusterHealth {
    pub(super) async fn check_tables(&mut self, cluster: &Cluster, responding: &[i32]) {
        let (one, query) =
            (&responding[..responding.len().min(1)], TablesQuery { check_store: false });
        let reports = Admin::new(cluster).inspect_each(one, &query, report::QUERY_TIMEOUT).await;
        if reports.iter().flat_map(|it| &it.1).all(|it| it.topics.is_empty()) {
            return;
        }
        let described =
            cluster.world().timeout(report::QUERY_TIMEOUT, tables::describe(cluster, None, false));
        let remedy = "'corelog table list' shows the details";
        let Ok(Ok(tables)) = described.await else {
            return self.add(
                Severity::Notice,
                "tables_unknown",
                "the Iceberg tables could not be checked".to_owned(),
                remedy,
            );
        };
        let mut problems = BTreeMap::<_, Vec<_>>::new();
        for table in &tables {
            let kind = if table.state == "stopped" { "table_stopped" } else { "table_failing" };
            let gap = table.totals.last_gap.as_ref().filter(|_| table.new_gaps > 0);
            for (kind, detail) in [(kind, table.error.as_ref()), ("table_gap", gap)] {
                problems.entry(kind).or_default().extend(detail.map(|it| (&table.name, it)));
            }
        }
        for (kind, tables) in problems {
            let Some(((name, detail), others)) = tables.split_first() else { continue };
            let (severity, remedy) = match kind {
                "table_gap" => (
                    Severity::Critical,
                    "see docs/user/iceberg.md; 'corelog table resume' acknowledges the gap",
                ),
                "table_stopped" => (
                    Severity::Critical,
                    "'corelog table resume' keeps the rows and continues; 'corelog table drop' builds the table again",
                ),
                _ => (Severity::Warning, remedy),
            };
            let mut message = format!("Iceberg table {name}: {detail}");
            if !others.is_empty() {
                let names = Vec::from_iter(others.iter().take(NAMED_MAX).map(|it| it.0.as_str()));
                message += &format!("; {} more, such as {}", others.len(), names.join(", "));
            }
            self.add(severity, kind, message, remedy);
        }
    }
}
