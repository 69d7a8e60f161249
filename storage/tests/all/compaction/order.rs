//! The order in which logs are compacted.

use super::*;

#[test]
fn log_that_is_always_the_dirtiest_does_not_starve_another() {
    let sim = Sim::new(1);
    let config = StoreConfig { journal_bytes: 4 << 20, ..tiny(&mut Random::new(3)) };
    let mut settings = LogConfig { segment_bytes: 12_000, ..settings(&mut Random::new(1)) };
    settings.compaction.as_mut().unwrap().dirty_ratio_min = 0.1;
    sim.run(async |world| {
        let (store, _) = open(&world, &config).await.unwrap();
        let fill = async |log: &Log, keys: &[u8]| {
            for key in keys {
                let mut builder = BatchBuilder::new(Compression::None);
                builder.append(Some(&[*key]), Some(&[b'.'; 3000]), &[], 1_000).unwrap();
                let appended = append_at(log, &builder.take(Vec::new()).unwrap(), 1_000).unwrap();
                store.durable(appended.ticket).await.unwrap();
            }
            store.flush().await.unwrap();
        };
        let hot = store.create(partition(0), settings.clone(), LeaderEpoch::ZERO).await.unwrap();
        let other = store.create(partition(1), settings, LeaderEpoch::ZERO).await.unwrap();
        fill(&other, &Vec::from_iter(0..12)).await;
        assert!(store.compact(1_000).await.unwrap());
        let cleaned = other.cleaned_offset();
        fill(&other, &Vec::from_iter(0..6)).await;
        for _ in 0..3 {
            fill(&hot, &[0; 30]).await;
            assert!(store.compact(1_000).await.unwrap());
        }
        assert!(other.cleaned_offset() > cleaned);
    })
    .expect("the simulation completes");
}
