use super::*;

#[test]
fn names_are_unique_and_a_number_selects_all_its_workloads() {
    let all = workloads();
    for (index, workload) in all.iter().enumerate() {
        assert!(all[..index].iter().all(|other| other.name != workload.name));
    }
    let names = |requested: &[&str]| -> Vec<&str> {
        let requested: Vec<String> = requested.iter().map(ToString::to_string).collect();
        chosen(&requested, false).unwrap().iter().map(|workload| workload.name).collect()
    };
    assert_eq!(names(&["12"]), ["latency-5k", "latency-20k", "latency-5k-synced"]);
    assert_eq!(names(&["bulk-1k", "6"]), ["bulk-1k", "durable-16k"]);
    assert!(chosen(&["99".to_owned()], false).is_err());
    assert!(chosen(&[], false).unwrap().iter().all(|workload| !workload.full_only));
}

#[test]
fn short_mode_has_enough_pairs() {
    let second_opinion = |workload: &Workload| matches!(workload.load, Load::Java(_));
    for workload in chosen(&[], false).unwrap() {
        if second_opinion(&workload) {
            continue;
        }
        let least = if [1, 2, 6, 10, 12].contains(&workload.number) { 8 } else { 3 };
        assert!(workload.short.pairs >= least, "{}", workload.name);
    }
}
