//! Checks exactly-once copying: a group's output records and its offsets must be committed
//! atomically.

use std::collections::{BTreeMap, BTreeSet};

use super::view::View;
use super::{Class, Report};

/// Source offsets that have a visible copy, by group and source partition.
type Copied<'a> = BTreeMap<(&'a str, &'a str), BTreeSet<u64>>;

/// Checks that every record below a group's committed offset was copied once and in order, and that
/// no other record was.
pub(super) fn exactly_once(view: &View<'_>, report: &mut Report) {
    let copied = copies(view, report);
    let known: BTreeSet<_> = copied.keys().chain(view.groups.keys()).copied().collect();
    for (group, p) in known {
        // A group without a committed offset starts at offset 0.
        let next = view.groups.get(&(group, p)).copied().unwrap_or(0);
        let copied = copied.get(&(group, p));
        for (offset, value) in view.visible(p) {
            match (offset < next, copied.is_some_and(|copied| copied.contains(&offset))) {
                (true, false) => report.add_anomaly(Class::OffsetsWithoutRecords, || {
                    format!("{p} offset {offset}: {value} has no copy, and {group} is at {next}")
                }),
                (false, true) => report.add_anomaly(Class::RecordsWithoutOffsets, || {
                    format!("{p} offset {offset}: {value} is copied, and {group} is at {next}")
                }),
                _ => {}
            }
        }
    }
}

fn copies<'a>(view: &View<'a>, report: &mut Report) -> Copied<'a> {
    let mut copied: Copied<'a> = BTreeMap::new();
    for p in view.partitions.keys() {
        for (offset, value) in view.visible(p) {
            let Some((transaction, sent)) = view.sender(value) else { continue };
            let (Some(group), Some(from)) = (&transaction.group, &sent.from) else { continue };
            let offsets = copied.entry((group, &from.p)).or_default();
            let last = offsets.last().copied();
            if !offsets.insert(from.offset) {
                report.add_anomaly(Class::CopiedTwice, || {
                    format!(
                        "{p} offset {offset}: {} of {} was copied again by {group}",
                        from.offset, from.p
                    )
                });
            } else if last.is_some_and(|last| last > from.offset) {
                report.add_anomaly(Class::Reordered, || {
                    format!(
                        "{p} offset {offset}: {} of {} was copied out of order by {group}",
                        from.offset, from.p
                    )
                });
            }
        }
    }
    copied
}
