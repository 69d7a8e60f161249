//! The metrics of the writer. They name no table, because every user of the catalog can read them.

use std::sync::atomic::{AtomicU64, Ordering};

use openmetrics::Page;

macro_rules! metrics {
    ($($kind:ident $name:ident $suffix:literal $help:literal;)*) => {
        /// The figures of one instance of the service.
        #[derive(Default)]
        pub struct WriterMetrics {
            $(pub(crate) $name: Figure,)*
        }

        impl WriterMetrics {
            /// Adds the figures to a scrape.
            pub fn collect(&self, page: &mut Page) {
                $(page.$kind(concat!("corelog_iceberg_", stringify!($name), $suffix), $help, &[], self.$name.0.load(Ordering::Relaxed) as f64);)*
            }
        }
    };
}

metrics! {
    counter records "_total" "Records that were committed to tables.";
    counter bad_records "_total" "Records that were committed with kafka_error.";
    counter commits "_total" "Commits of tables.";
    counter conflicts "_total" "Commits that another writer or an operator prevented.";
    counter failures "_total" "Failed attempts to find, write or maintain tables.";
    counter merged_files "_total" "Data files that were merged into others.";
    counter deleted_files "_total" "Unused files that were deleted.";
    gauge blocked "" "1 if this instance cannot find its tables or must not write them.";
    gauge tables "" "Tables that this instance writes.";
    gauge failing_tables "" "Those that are failing or stopped.";
    gauge tables_with_gaps "" "Those with a gap that no operator has acknowledged.";
    gauge lag_records "" "Offsets that they lacked after their latest commits.";
    gauge lag_seconds "" "The longest time since one of them had all records of its topic.";
    gauge upsert_keys "" "Keys of upsert tables in memory.";
    gauge upsert_keys_limit "" "The most keys that upsert tables may have.";
}

#[derive(Default)]
pub(crate) struct Figure(AtomicU64);

impl Figure {
    pub(crate) fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    pub(crate) fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }
}
