use super::*;
use crate::plan;

fn run(pair: usize, turn: usize, system: System, figures: &[(&str, f64)]) -> RunRow {
    RunRow {
        workload: "bulk-1k".into(),
        system,
        pair,
        turn,
        figures: figures.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect(),
        histograms: BTreeMap::new(),
    }
}

/// Runs floor, Kafka and Corelog in alternating order, with all systems slowing down together.
fn eight_pairs() -> Vec<RunRow> {
    let mut order = [(System::Floor, 0.2), (System::Kafka, 1.5), (System::Corelog, 0.4)];
    let mut runs = Vec::new();
    for pair in 0..8 {
        let drift = 1.0 + pair as f64 / 10.0;
        for (system, cost) in order {
            let turn = runs.len();
            runs.push(run(
                pair,
                turn,
                system,
                &[("cpu_s_per_gb", cost * drift), ("pressure", 5.0)],
            ));
        }
        order.reverse();
    }
    runs
}

fn bulk() -> Workload {
    plan::chosen(&["bulk-1k".to_owned()], false).unwrap().remove(0)
}

fn close(left: f64, right: f64) -> bool {
    (left - right).abs() < 1e-9
}

#[test]
fn common_drift_cancels_out_in_the_ratio() {
    let results = results(&bulk(), &eight_pairs(), false);
    assert_eq!(results.len(), 2);
    let [kafka, floor] = &results[..] else { unreachable!() };
    assert!(close(kafka.summary.median, 0.4 / 1.5), "{kafka:?}");
    assert!(close(kafka.summary.low, kafka.summary.high), "{kafka:?}");
    assert_eq!((kafka.status.as_str(), kafka.discarded, kafka.noisy), ("met", 0, false));
    assert!(close(floor.summary.median, 2.0), "{floor:?}");
    assert_eq!(floor.status, "missed");
    assert!(close(floor.theirs.unwrap(), 0.2 * 1.35), "{floor:?}");
}

#[test]
fn control_compares_consecutive_runs_of_the_same_system() {
    let results = results(&bulk(), &eight_pairs(), false);
    let control = results[0].control.unwrap();
    // Corelog runs twice in a row between pairs 0 and 1, the floor server between pairs 1 and 2,
    // and so on.
    assert_eq!(control.pairs, 7);
    assert!(control.low > 1.0 && control.high < 1.11, "{control:?}");
}

#[test]
fn workload_without_baseline_has_a_result() {
    let workload = plan::chosen(&["steady-100m".to_owned()], false).unwrap().remove(0);
    let runs: Vec<RunRow> =
        (0..8).map(|at| run(at, at, System::Corelog, &[("cost_per_full_speed", 1.5)])).collect();
    let results = results(&workload, &runs, false);
    assert_eq!((results.len(), results[0].status.as_str()), (1, "missed"));
}

#[test]
fn pairs_on_a_busy_machine_are_discarded() {
    let mut runs = eight_pairs();
    for run in &mut runs {
        if run.pair == 3 && run.system == System::Kafka {
            run.figures.insert("pressure".into(), 90.0);
            run.figures.insert("cpu_s_per_gb".into(), 40.0);
        }
    }
    assert_eq!(kept_pairs(&runs), [0, 1, 2, 4, 5, 6, 7]);
    let kept = results(&bulk(), &runs, false);
    assert_eq!((kept[0].summary.pairs, kept[0].discarded, kept[0].noisy), (7, 1, false));
    assert!(kept[0].summary.low > 0.2, "{kept:?}");
    let all = results(&bulk(), &runs, true);
    assert_eq!((all[0].summary.pairs, all[0].discarded, all[0].noisy), (8, 1, true));
}

#[test]
fn all_noisy_pairs_are_reported_and_marked() {
    let mut runs = eight_pairs();
    for run in &mut runs {
        run.figures.insert("pressure".into(), 99.0);
    }
    let results = results(&bulk(), &runs, false);
    assert_eq!((results[0].summary.pairs, results[0].discarded, results[0].noisy), (8, 8, true));
    let rows: Vec<Row> = results.into_iter().map(Row::Result).collect();
    assert!(table(&rows).contains("met, noisy"), "{}", table(&rows));
}

#[test]
fn only_the_latency_of_a_saturated_system_is_withheld() {
    let table_of = |name: &str, key, kafka_share| {
        let workload = plan::chosen(&[name.to_owned()], false).unwrap().remove(0);
        let runs = [
            run(0, 0, System::Kafka, &[(key, 900.0), ("machine_share", kafka_share)]),
            run(0, 1, System::Corelog, &[(key, 225.0), ("machine_share", 0.5)]),
        ];
        table(&[Row::Result(results(&workload, &runs, false).remove(0))])
    };
    let text = table_of("steady-replicated", "ack_p99_us", 0.9);
    assert!(text.contains("| 225 | saturated |  |") && text.contains("\n0 targets"), "{text}");
    for text in
        [table_of("steady-replicated", "ack_p99_us", 0.8), table_of("bulk-1k", "cpu_s_per_gb", 0.9)]
    {
        assert!(text.contains("| 225 | 900 | 0.250") && text.contains("1 met"), "{text}");
    }
}

#[test]
fn incomplete_pair_is_ignored() {
    let mut runs = eight_pairs();
    runs.retain(|run| run.pair != 2 || run.system != System::Corelog);
    assert_eq!(kept_pairs(&runs), [0, 1, 3, 4, 5, 6, 7]);
}

#[test]
fn rows_round_trip_and_table_has_all_columns() {
    let results = results(&bulk(), &eight_pairs(), false);
    let mut rows: Vec<Row> = eight_pairs().into_iter().map(Row::Run).collect();
    rows.extend(results.into_iter().map(Row::Result));
    rows.push(Row::Failure { workload: "lz4".into(), why: "a | b".into() });
    let lines: Vec<String> = rows.iter().map(|row| serde_json::to_string(row).unwrap()).collect();
    let back: Vec<Row> = lines.iter().map(|line| serde_json::from_str(line).unwrap()).collect();
    let text = table(&back);
    assert_eq!(text, table(&rows));
    for line in text.lines().filter(|line| line.starts_with('|')) {
        assert_eq!(line.matches('|').count(), 15, "{line}");
    }
    assert!(text.contains("2 targets: 1 met, 0 median met, 1 missed."), "{text}");
}

#[test]
fn results_are_sorted_and_revisions_are_merged() {
    let setting = |revision: &str, scale| {
        Row::Setting(Setting {
            mode: "full".into(),
            revision: revision.into(),
            kernel: "6".into(),
            cpu: "x".into(),
            cpus: 2,
            kafka: "4".into(),
            java: Vec::new(),
            pinned: true,
            scale,
        })
    };
    let result = |number| {
        let first = results(&bulk(), &eight_pairs(), false).remove(0);
        Row::Result(ResultRow { number, ..first })
    };
    let rows =
        [setting("aaa", 1.0), result(13), setting("bbb", 1.0), result(9), setting("ccc", 0.5)];
    let text = table(&rows);
    let [nine, thirteen] = ["| 9 |", "| 13 |"].map(|it| text.find(it).expect("it is there"));
    assert!(nine < thirteen, "{text}");
    assert!(text.contains("revision aaa, bbb,") && text.contains("revision ccc,"), "{text}");
}

#[test]
fn table_is_written_between_markers() {
    let page = format!("before\n{BEGIN}\nold\n{END}\nafter\n");
    let text = between_markers(&page, "new\n").unwrap();
    assert_eq!(text, format!("before\n{BEGIN}\nnew\n{END}\nafter\n"));
    assert!(between_markers("no markers", "new").is_err());
}
