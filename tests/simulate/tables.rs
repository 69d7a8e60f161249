//! Schedules in which two Iceberg services write an append-only table and an upsert table, while
//! they, the cluster and the object store fail. Every commit that is seen must equal the log.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client::tables::{self, Phase, TableEntry, TableLog};
use client::{ClusterConfig, OffsetQuery, Producer, ProducerConfig, Record};
use futures_lite::future::or;
use futures_util::future::LocalBoxFuture;
use protocol::TopicId;
use protocol::schema_id::SchemaId;
use runtime::sim::{NodeId, ObjectFaults, Sim, SimObjects};
use runtime::{ObjectStore, TaskClass, World};
use service_iceberg::{
    Error, FoundSchema, SchemaSource, StoredRow, Subject, WriterConfig, read_back, run_writer,
};

use crate::Totals;
use crate::health::eventually;
use crate::linking::Site;
use crate::load::create_topic;

/// The value of `--only` that selects these schedules.
pub(crate) const NAME: &str = "iceberg";
const APPENDS: &str = "appends";
const UPSERTS: &str = "upserts";
const SERVICES: [NodeId; 2] = [NodeId(60), NodeId(61)];
const SECOND: Duration = Duration::from_secs(1);

/// An empty registry that is often unavailable, which interrupts a table in the middle of a batch.
struct NoSchemas(World);

impl SchemaSource for NoSchemas {
    fn sync(&self) -> LocalBoxFuture<'_, Result<i64, Error>> {
        Box::pin(async {
            if self.0.random().is_multiple_of(8) {
                Err(Error::Schemas("injected".to_owned()))
            } else {
                Ok(0)
            }
        })
    }

    fn find(&self, _: &Subject, _: SchemaId, _: i64) -> Result<Option<FoundSchema>, Error> {
        Ok(None)
    }
}

struct Rig {
    site: Site,
    objects: SimObjects,
    log: TableLog,
    /// Whether both services use one member id, so that both write every table.
    has_rivals: bool,
    /// The commits that were read.
    seen: RefCell<Vec<(TableEntry, Vec<StoredRow>)>>,
}

impl Rig {
    async fn start(sim: &Sim, world: &World, has_rivals: bool) -> Self {
        let objects = SimObjects::default();
        let site = Site::with_store(sim, world, 1, Some(objects.clone())).await;
        for (topic, upsert) in [(APPENDS, "false"), (UPSERTS, "true")] {
            let configs = [
                ("iceberg.enable", "true"),
                ("iceberg.upsert", upsert),
                ("iceberg.sweep.interval.ms", "1000"),
            ];
            create_topic(&site.cluster, topic, 2, &configs).await;
        }
        let rig = Self {
            log: TableLog::new(&site.cluster),
            site,
            objects,
            has_rivals,
            seen: RefCell::default(),
        };
        SERVICES.into_iter().for_each(|it| rig.start_service(it));
        rig
    }

    fn start_service(&self, node: NodeId) {
        let world = self.site.machines.sim.world(node);
        let config = WriterConfig {
            cluster: ClusterConfig {
                request_timeout: 5 * SECOND,
                ..ClusterConfig::kafka(&self.site.bootstrap)
            },
            store: ObjectStore::simulated(&self.objects),
            instance: format!("service-{}", if self.has_rivals { 0 } else { node.0 }),
            catalog_url: String::new(),
            commit_interval: SECOND / 2,
            memory_bytes: 512 << 20,
            file_bytes: [100, 10_000, 1 << 20][world.random() as usize % 3],
        };
        world.clone().spawn(TaskClass::Serve, async move {
            run_writer(&world, config, Box::new(NoSchemas(world.clone())), Arc::default()).await;
        });
    }

    async fn write_forever(&self) {
        loop {
            let config = ProducerConfig {
                transactional_id: Some(NAME.to_owned()),
                transaction_timeout: 5 * SECOND,
                ..Default::default()
            };
            let producer =
                Producer::new(&self.site.cluster, config).expect("a valid configuration");
            while self.write(&producer).await.is_some() {}
        }
    }

    async fn write(&self, producer: &Producer) -> Option<()> {
        self.site.pause_randomly(500).await;
        producer.begin().await.ok()?;
        for topic in [APPENDS, UPSERTS].repeat(4) {
            let mut value = self.site.world.random().to_be_bytes();
            // The first byte decides whether the value has a schema id.
            value[0] %= 4;
            let key = [value[1] % 32];
            let _receipt = producer
                .send(Record {
                    value: (value[2] > 40).then_some(&value),
                    ..Record::to(topic).key(&key)
                })
                .await
                .ok()?;
        }
        self.site.pause_randomly(300).await;
        if self.site.world.random().is_multiple_of(4) {
            producer.abort().await.ok()
        } else {
            producer.commit().await.ok()
        }
    }

    /// Reads a table from a copy of the store, which has no faults and no sweeps.
    async fn read(
        &self,
        id: TopicId,
        entry: &TableEntry,
    ) -> Result<(Vec<StoredRow>, usize), Error> {
        let copy = SimObjects::default();
        copy.with_objects(|it| *it = self.objects.with_objects(|all| all.clone()));
        read_back(&self.site.world, &ObjectStore::simulated(&copy), id, entry).await
    }

    async fn observe(&self) {
        for (id, entry) in self.log.read().await.unwrap_or_default() {
            // The entry may be outdated. A file that is lost is still missing in the final check.
            if let Ok((rows, _)) = self.read(id, &entry).await
                && entry.totals.committed_ms > 0
            {
                self.seen.borrow_mut().push((entry, rows));
            }
        }
    }

    async fn inject_fault(&self) {
        let (Site { world, admin, cluster, .. }, sim) = (&self.site, &self.site.machines.sim);
        let (service, topic) = (
            SERVICES[world.random() as usize % 2],
            [APPENDS, UPSERTS][world.random() as usize % 2],
        );
        let kind = world.random() % 12;
        tracing::info!(kind, ?service, topic, "a fault begins");
        match kind {
            0..=2 => {
                sim.end_process(service);
                self.start_service(service);
            }
            3 | 4 => {
                sim.set_paused(service, true);
                self.site.pause_randomly(15_000).await;
                sim.set_paused(service, false);
            }
            5 | 6 => self.site.disrupt().await,
            7 | 8 => {
                self.objects.set_faults(ObjectFaults {
                    fail: world.random() % 60,
                    stall: 3,
                    lose_response: 20,
                    corrupt: 10,
                });
                self.site.pause_randomly(10_000).await;
                self.objects.set_faults(ObjectFaults::default());
            }
            9 => _ = admin.create_partitions(topic, 3).await,
            10 => _ = admin.delete_topic(tables::TOPIC).await,
            _ => _ = tables::drop_table(cluster, topic).await,
        }
    }

    /// The committed records and the end offsets, once no transaction is open.
    async fn records(&self, topic: &str) -> (Vec<StoredRow>, Vec<i64>) {
        let (Site { world, admin, .. }, mut records, mut ends) =
            (&self.site, Vec::new(), Vec::new());
        for partition in eventually(world, "a topic", async || admin.describe_topic(topic).await)
            .await
            .partitions
            .iter()
            .map(|it| it.index)
        {
            let end = eventually(world, "an end", async || {
                admin.list_offset(topic, partition, OffsetQuery::Latest).await
            })
            .await
            .offset;
            let mut offset = 0;
            while Some(offset) < end {
                let read = async || {
                    admin
                        .fetch_committed((topic, partition), offset, 1 << 20)
                        .await
                        .map_err(Some)?
                        .ok_or(None::<client::ClientError>)
                };
                let (fetched, next) = eventually(world, "a fetch", read).await;
                records.extend(fetched.iter().flat_map(client::Fetched::records).map(|it| {
                    (partition, it.offset, it.key.map(Vec::from), it.value.map(Vec::from))
                }));
                offset = next;
            }
            ends.push(offset);
        }
        (records, ends)
    }

    /// Waits until a table has reached `ends` and has no unused files, and returns its rows.
    async fn settled(&self, topic: &str, ends: &[i64]) -> Vec<StoredRow> {
        let began = self.site.world.now();
        loop {
            let found = tables::by_name(self.log.read().await.unwrap_or_default()).remove(topic);
            let is_complete = |it: &TableEntry| {
                it.phase == Phase::Active
                    && it.error.is_none()
                    && it.offsets.iter().sum::<i64>() == ends.iter().sum::<i64>()
            };
            let mut read = None;
            if let Some((id, entry)) = found.as_ref().filter(|it| is_complete(&it.1))
                && let Ok((rows, 0)) = read.insert(self.read(*id, entry).await)
            {
                assert_eq!((entry.totals.rows, entry.totals.gaps), (rows.len() as u64, 0));
                return std::mem::take(rows);
            }
            let unused = read.map(|it| it.map(|it| it.1));
            assert!(
                self.site.world.now().since(began) < 300 * SECOND,
                "{topic} ends at {ends:?}, but has {found:?} and {unused:?} unused files"
            );
            self.site.world.sleep(5 * SECOND).await;
        }
    }

    /// Returns the number of records.
    async fn check(&self) -> usize {
        self.site.until_whole().await;
        // The last transaction times out.
        self.site.world.sleep(20 * SECOND).await;
        let mut count = 0;
        for topic in [APPENDS, UPSERTS] {
            let (records, ends) = self.records(topic).await;
            assert_eq!(
                self.settled(topic, &ends).await,
                expected(topic, &records, &ends),
                "{topic} differs from its log"
            );
            for (entry, rows) in self.seen.borrow().iter().filter(|it| it.0.topic == topic) {
                assert_eq!(
                    *rows,
                    expected(topic, &records, &entry.offsets),
                    "{entry:?} differed from its log"
                );
            }
            count += records.len();
        }
        let failed = self.site.machines.take_failed();
        assert!(failed.is_empty(), "{failed:?}");
        count
    }
}

fn expected(topic: &str, records: &[StoredRow], ends: &[i64]) -> Vec<StoredRow> {
    let mut rows =
        Vec::from_iter(records.iter().filter(|it| Some(&it.1) < ends.get(it.0 as usize)).cloned());
    if topic == UPSERTS {
        let latest = BTreeMap::from_iter(rows.iter().map(|it| ((it.0, it.2.clone()), it.1)));
        rows.retain(|it| it.3.is_some() && latest[&(it.0, it.2.clone())] == it.1);
    }
    rows
}

pub(crate) async fn simulate(sim: Sim, world: World) -> Totals {
    let rig = Rig::start(&sim, &world, world.random().is_multiple_of(2)).await;
    let faults = async {
        for _ in 0..8 {
            rig.site.pause_randomly(6_000).await;
            rig.inject_fault().await;
            rig.observe().await;
        }
    };
    or(faults, rig.write_forever()).await;
    if rig.has_rivals {
        sim.end_process(SERVICES[1]);
    }
    Totals { acknowledged: rig.check().await as u64, ..Totals::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn play(test: impl AsyncFnOnce(&Rig) + 'static) {
        let sim = Sim::new(1);
        let played = sim.clone().run(|world| async move {
            let rig = Rig::start(&sim, &world, false).await;
            or(world.sleep(12 * SECOND), rig.write_forever()).await;
            test(&rig).await;
        });
        played.unwrap_or_else(|stuck| panic!("{stuck}"));
    }

    #[test]
    fn rows_that_the_topic_no_longer_has_survive_the_loss_of_the_entries() {
        play(async |rig| {
            rig.check().await;
            let (records, ends) = rig.records(APPENDS).await;
            rig.site.admin.delete_records(APPENDS, 0, None).await.unwrap();
            rig.site.admin.delete_topic(tables::TOPIC).await.unwrap();
            rig.site.world.sleep(5 * SECOND).await;
            assert_eq!(rig.settled(APPENDS, &ends).await, records);
        });
    }

    #[test]
    fn a_table_survives_the_loss_of_the_entries_while_its_hint_is_outdated() {
        play(async |rig| {
            let (id, entry) =
                tables::by_name(rig.log.read().await.unwrap()).remove(APPENDS).unwrap();
            or(rig.site.world.sleep(5 * SECOND), rig.write_forever()).await;
            rig.check().await;
            let (records, ends) = rig.records(APPENDS).await;
            SERVICES.into_iter().for_each(|it| rig.site.machines.sim.end_process(it));
            let (directory, swept) = (tables::directory(id), entry.metadata.unwrap());
            rig.objects.with_objects(|all| {
                all.remove(&format!("{directory}/metadata/{swept}.metadata.json"));
                all.insert(format!("{directory}/metadata/version-hint.text"), swept.into())
                    .unwrap();
            });
            rig.site.admin.delete_records(APPENDS, 0, None).await.unwrap();
            rig.site.admin.delete_topic(tables::TOPIC).await.unwrap();
            rig.site.world.sleep(5 * SECOND).await;
            rig.start_service(SERVICES[0]);
            assert_eq!(rig.settled(APPENDS, &ends).await, records);
        });
    }

    #[test]
    fn a_resumed_upsert_table_reports_the_records_that_were_deleted_while_it_was_stopped() {
        play(async |rig| {
            rig.check().await;
            let entry = async || tables::by_name(rig.log.read().await.unwrap()).remove(UPSERTS);
            let (id, stopped) = entry().await.unwrap();
            let phase = Phase::Stopped([(0, client::LogPosition::at(stopped.offsets[0]))].into());
            let stop =
                |it: Option<&TableEntry>| Some(TableEntry { phase: phase.clone(), ..it?.clone() });
            rig.log.update(id, stop).await.unwrap();
            or(rig.site.world.sleep(5 * SECOND), rig.write_forever()).await;
            rig.site.world.sleep(20 * SECOND).await;
            rig.site.admin.delete_records(UPSERTS, 0, None).await.unwrap();
            tables::resume(&rig.site.cluster, UPSERTS).await.unwrap();
            rig.site.world.sleep(20 * SECOND).await;
            let (_, resumed) = entry().await.unwrap();
            assert_eq!((resumed.phase, resumed.totals.gaps), (Phase::Active, 1));
        });
    }

    #[test]
    fn a_commit_in_progress_fails_once_the_entry_has_changed() {
        play(async |rig| {
            let steps = async {
                rig.objects.set_faults(ObjectFaults { stall: 100, ..ObjectFaults::default() });
                rig.site.world.sleep(3 * SECOND).await;
                let (mut stopped, phase) = (BTreeMap::new(), Phase::Stopped(BTreeMap::new()));
                for id in rig.log.read().await.unwrap().into_keys() {
                    let stop = |it: Option<&TableEntry>| {
                        Some(TableEntry { phase: phase.clone(), ..it?.clone() })
                    };
                    stopped.insert(id, rig.log.update(id, stop).await.unwrap().unwrap());
                }
                rig.objects.set_faults(ObjectFaults::default());
                rig.site.world.sleep(15 * SECOND).await;
                assert_eq!(rig.log.read().await.unwrap(), stopped);
            };
            or(steps, rig.write_forever()).await;
        });
    }
}
