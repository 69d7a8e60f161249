//! Runs `scenarios.txt`, which also describes its format.

use inspect::groups::Rebalance;

use super::*;
use crate::OldestUnread;

const NOW_MS: i64 = 1_000_000;

/// Builds the earlier sample for `side` 0, and the current one for 1.
fn sample(lines: &[&str], side: usize) -> LagSample {
    let at_ms = [NOW_MS - 20_000, NOW_MS][side];
    let mut sample = LagSample { at_ms, state: "Stable".into(), ..LagSample::default() };
    for (port, line) in (0..).zip(lines).filter(|it| !it.1.starts_with("says ")) {
        let words: Vec<&str> = line.split(' ').collect();
        let text = |name: &str| {
            let value = words.iter().find_map(|it| it.strip_prefix(name)?.strip_prefix('='))?;
            Some(value.split("..").nth(side).unwrap_or(value)).filter(|it| *it != "-")
        };
        let number = |name: &str| text(name).map(|it| it.parse::<i64>().unwrap());
        let count = |name: &str| number(name).map(i64::unsigned_abs);
        let (topic, partition) = words[1].split_once(':').unwrap_or(("", "0"));
        let (topic, partition) = (topic.to_owned(), partition.parse().unwrap());
        let member = text("member").map(str::to_owned);
        sample.members.extend(member.clone().map(|it| (it.clone(), (it, "host".into()))));
        match words[0] {
            "group" => {
                sample.state = text("state").unwrap().into();
                sample.is_simple = words.contains(&"simple");
            }
            "partition" => {
                let (committed, end, is_absent) =
                    (number("committed"), number("end"), words.contains(&"markers"));
                let timestamp_ms = (committed < end && !is_absent)
                    .then(|| at_ms - 1000 * number("age").unwrap_or(100));
                let oldest = OldestUnread { timestamp_ms, is_absent, retention: None };
                let (stable, is_offline) = (number("stable").or(end), words.contains(&"offline"));
                sample.partitions.push(PartitionLag {
                    topic,
                    partition,
                    committed,
                    start: Some(0),
                    end,
                    stable,
                    is_offline,
                    member,
                    oldest,
                    examined_at_ms: Some(at_ms),
                });
            }
            "fetcher" => {
                let fetcher = Fetcher {
                    host: "host".into(),
                    port,
                    user: "User:shop".into(),
                    client_id: text("client").unwrap().into(),
                    is_read_committed: words.contains(&"read_committed"),
                    fetches: count("fetches").unwrap_or(40 * side as u64),
                    fetching_ms: 1000 * count("fetching").unwrap_or(20 * side as u64),
                    throttled_ms: 1000 * count("throttled").unwrap_or(0),
                    offsets: [(topic, [(partition, number("offset").unwrap())].into())].into(),
                };
                sample.may_inspect = true;
                sample.fetchers.insert((1, "host".into(), port), fetcher);
            }
            "rebalance" => sample.rebalances.push(Rebalance {
                at_ms: NOW_MS - 1000 * number("ago").unwrap(),
                duration_ms: count("took").map(|it| it * 1000),
                members: count("size").unwrap() as usize,
                cause: "a member left".into(),
                ..Rebalance::default()
            }),
            other => assert!(matches!(other, "first" | "then"), "{line}"),
        }
    }
    sample
}

#[test]
fn scenarios_have_their_causes() {
    for scenario in include_str!("scenarios.txt").split("\n\n").skip(1) {
        let lines: Vec<&str> = scenario.lines().filter(|it| !it.starts_with('#')).collect();
        let expected = |word| lines.iter().find_map(|it| it.strip_prefix(word));
        let causes = |findings: &[LagFinding]| match findings {
            [] => "nothing".to_owned(),
            _ => Vec::from_iter(findings.iter().map(|it| format!("{:?}", it.cause))).join(" "),
        };
        let (before, now) = (sample(&lines, 0), sample(&lines, 1));
        assert_eq!(
            causes(&diagnose_lag(None, &now)),
            expected("first ").unwrap_or("Observing"),
            "{scenario}"
        );
        let findings = diagnose_lag(Some(&before), &now);
        assert_eq!(Some(&*causes(&findings)), expected("then "), "{scenario}");
        assert!(
            expected("says ").is_none_or(|it| findings[0].evidence.contains(it)),
            "{findings:?}"
        );
    }
}
