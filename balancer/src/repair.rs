//! The goals that protect records, and an operator's changes of the replicas.

use std::collections::BTreeSet;

use crate::planner::{Load, Planner, USED_MARGIN};
use crate::{Goal, Mobility, PlanError, State};

/// Replicas start to leave a disk above this use.
const USED_START: f64 = 0.8;
/// They also start if this use is expected within an hour.
const PROJECTED_START: f64 = 0.9;
/// Below this use, growth is no reason to move: retention may not have begun yet.
const PROJECT_FROM: f64 = 0.5;
/// A rebuild may fill a disk up to this share. From 90 % on, deleted topics are purged.
const REBUILD_USED_MAX: f64 = 0.85;
/// The same limit for an operator's request.
const REQUEST_USED_MAX: f64 = 0.9;

impl Planner {
    /// Replaces the replicas of lost brokers, first in the partitions with the fewest copies.
    pub(crate) fn rebuild(&mut self) {
        let outage = self.large_outage();
        let mut order = Vec::from_iter(0..self.partitions.len());
        order.sort_by_key(|it| self.partitions[*it].in_sync);
        for index in order {
            let (mut lost, mut replaced) = (self.on_brokers(index, State::Lost), Vec::new());
            lost.extend(
                self.partitions[index].lost.iter().filter(|it| self.state(**it) != State::Lost),
            );
            // All are replaced in one move, which could otherwise not reach `min.insync.replicas`.
            while let Some(from) = lost.pop() {
                let is_down = self.state(from) == State::Lost;
                match self.replacement(index, from, outage.as_deref()) {
                    Ok(to) => {
                        self.replace(index, from, to);
                        replaced.push(match is_down {
                            true => format!("broker {from} is down"),
                            false => format!("a directory of broker {from} is offline"),
                        });
                    }
                    Err(_) if self.fits_in_place(index, from) => {
                        self.update(index, |it| it.offline.retain(|id| *id != from));
                        self.local_rebuilds.push((index, from));
                    }
                    Err(_) if !is_down && self.partitions[index].leader.is_some() => {
                        self.stall(Goal::Rebuild, format!("a directory of broker {from} is offline, and neither its other directories nor another broker can take all its replicas; replace the disk"));
                    }
                    Err(why) => {
                        self.stall(Goal::Rebuild, format!("replicas of broker {from}: {why}"));
                    }
                }
            }
            if !replaced.is_empty() {
                self.add_move(index, Goal::Rebuild, replaced.join(", "));
            }
        }
    }

    /// Whether the other directories of `broker` can take its offline replica.
    fn fits_in_place(&self, index: usize, broker: i32) -> bool {
        let (partition, load) = (&self.partitions[index], &self.loads[&broker]);
        partition.mobility != Mobility::Fixed
            && load.can_receive()
            && load.has_disk_for(partition)
            && load.pressure_with(partition) <= 1.0
    }

    fn on_brokers(&self, index: usize, state: State) -> Vec<i32> {
        self.partitions[index]
            .replicas
            .iter()
            .copied()
            .filter(|it| self.state(*it) == state)
            .collect()
    }

    fn replacement<'a>(
        &self,
        index: usize,
        from: i32,
        outage: Option<&'a str>,
    ) -> Result<i32, &'a str> {
        let partition = &self.partitions[index];
        if partition.leader.is_none_or(|it| self.state(it) == State::Lost) {
            return Err("some have no leader to copy from; see 'corelog cluster health'");
        }
        if partition.mobility == Mobility::Fixed {
            return Err("some wait for an operator's reassignment, or for their leader's report");
        }
        let is_urgent = partition.in_sync < partition.in_sync_min;
        if let Some(outage) = outage.filter(|_| !is_urgent) {
            return Err(outage);
        }
        let in_rack = |it: &Load| is_urgent || self.keeps_rack_spread(index, from, it.broker.id);
        let has_space = |it: &Load| {
            it.used(it.outgoing + partition.bytes as f64) <= REBUILD_USED_MAX
                && it.has_disk_for(partition)
        };
        self.destination(index, Some(from), |it| in_rack(it) && has_space(it)).ok_or_else(|| {
            if self.destination(index, Some(from), in_rack).is_some() {
                "the brokers that could take them would be over 85 % full; add space or a broker"
            } else if self.destination(index, Some(from), |_| true).is_some() {
                "moving them would put more replicas into one rack; add a broker to its rack"
            } else {
                "every available broker already has these partitions; start it, add a broker, or \
                 end another's cordon or maintenance"
            }
        })
    }

    /// Describes an outage that is more likely to be one of power or of the network than a loss of
    /// disks. Rebuilding all its replicas could overload the remaining brokers.
    fn large_outage(&self) -> Option<String> {
        let is_down = |it: &&Load| matches!(it.broker.state, State::Down | State::Lost);
        // Replicas that can never be rebuilt must not make their broker count for ever.
        let led = self.partitions.iter().filter(|it| it.leader.is_some());
        let in_use: BTreeSet<i32> = led.flat_map(|it| &it.replicas).copied().collect();
        let brokers =
            self.loads.values().filter(|it| in_use.contains(&it.broker.id) || !is_down(it));
        let (down, all) = (brokers.clone().filter(is_down).count(), brokers.clone().count());
        let rack = brokers.clone().filter_map(|it| it.broker.rack.as_ref()).find(|rack| {
            let mut members = brokers.clone().filter(|it| it.broker.rack.as_ref() == Some(rack));
            members.clone().count() > 1 && members.all(|it| is_down(&it))
        });
        let what = match rack {
            Some(rack) => format!("all of rack {rack:?} is down"),
            None if down > 1 && 3 * down > all => format!("{down} of {all} brokers are down"),
            None => return None,
        };
        Some(format!(
            "{what}, so only partitions below min.insync.replicas are rebuilt; if they are lost \
             for good, add brokers as needed and run 'corelog cluster decommission'"
        ))
    }

    /// Moves replicas off disks that are filling. `active` has the brokers for which that has
    /// begun.
    pub(crate) fn relieve_disks(&mut self, active: &mut BTreeSet<i32>) {
        let is_filling = |it: &&Load| {
            let (used, projected) = (it.used(0.0), it.used(it.growth));
            let continues = active.contains(&it.broker.id) && it.pressure(0.0, 0.0) > 1.0;
            !matches!(it.broker.state, State::Down | State::Lost)
                && used > PROJECT_FROM
                && (continues || used > USED_START || projected > PROJECTED_START)
        };
        let mut filling = Vec::from_iter(self.loads.values().filter(is_filling));
        filling.sort_by(|a, b| b.used(0.0).total_cmp(&a.used(0.0)));
        let filling = Vec::from_iter(filling.iter().map(|it| it.broker.id));
        *active = filling.iter().copied().collect();
        filling.into_iter().for_each(|id| self.relieve_disk(id));
    }

    fn relieve_disk(&mut self, from: i32) {
        let load = &self.loads[&from];
        let (used, projected) = (load.used(load.outgoing), load.used(load.growth));
        let trend = if used <= USED_START && projected > PROJECTED_START {
            " and growing towards 90 %"
        } else {
            ""
        };
        let reason =
            format!("the disk of broker {from} is {:.0} % full{trend}", 100.0 * used.min(1.0));
        let mut held = Vec::from_iter((0..self.partitions.len()).filter(|it| {
            let it = &self.partitions[*it];
            it.bytes > 0
                && it.mobility != Mobility::Fixed
                && it.replicas.contains(&from)
                && !it.recent.contains(&from)
                && !it.offline.contains(&from)
        }));
        // A replica that is much larger than necessary frees nothing for a long time.
        let excess = load.excess_bytes();
        held.sort_by_key(|it| {
            let it = &self.partitions[*it];
            let size = it.bytes.saturating_add_signed(it.growth);
            (
                it.mobility == Mobility::Pinned,
                it.bytes > 2 * excess,
                excess.saturating_sub(size),
                it.bytes,
            )
        });
        let is_relieved =
            |load: &Load| load.pressure(0.0, 0.0) <= 1.0 || load.used(0.0) <= PROJECT_FROM;
        for index in held {
            if is_relieved(&self.loads[&from]) {
                return;
            }
            let fits = |it: &Load| {
                self.can_take(index, it) && self.keeps_rack_spread(index, from, it.broker.id)
            };
            if let Some(to) = self.destination(index, Some(from), fits) {
                self.replace(index, from, to);
                self.add_move(index, Goal::Disk, reason.clone());
            }
        }
        if !is_relieved(&self.loads[&from]) {
            let load = &self.loads[&from];
            let why = if load.bytes < load.excess_bytes() as f64 {
                "moving all its replicas would not suffice; delete other files or add space"
            } else {
                "no other broker can take enough of its replicas; add space or a broker, or \
                 shorten the retention"
            };
            self.stall(Goal::Disk, format!("{reason}, and {why}"));
        }
    }

    fn can_take(&self, index: usize, load: &Load) -> bool {
        let partition = &self.partitions[index];
        load.has_disk_for(partition)
            && load.pressure_with(partition) <= 1.0
            && !partition.recent.contains(&load.broker.id)
    }

    /// Moves replicas that share a rack to racks that have fewer.
    pub(crate) fn spread_over_racks(&mut self) {
        for index in 0..self.partitions.len() {
            if self.partitions[index].mobility != Mobility::Free {
                continue;
            }
            let mut replicas = self.partitions[index].replicas.clone();
            let fill = |id: &i32| self.loads[id].bytes / self.loads[id].weight;
            replicas.sort_by(|a, b| fill(b).total_cmp(&fill(a)));
            for from in replicas {
                let others = self.in_rack(index, Some(from), from);
                if others == 0 {
                    continue;
                }
                let is_better = |it: &Load| {
                    it.broker.rack.is_some()
                        && self.in_rack(index, Some(from), it.broker.id) < others
                };
                let rack = self.loads[&from].broker.rack.as_deref().unwrap_or_default();
                let reason = format!("{} replicas are in rack {rack:?}", others + 1);
                if let Some(to) = self
                    .destination(index, Some(from), |it| is_better(it) && self.can_take(index, it))
                {
                    self.replace(index, from, to);
                    self.add_move(index, Goal::Racks, reason);
                } else if self.destination(index, Some(from), is_better).is_some() {
                    let why =
                        "the brokers of other racks have no space, or had the partition recently";
                    self.stall(Goal::Racks, format!("{reason}, and {why}"));
                }
            }
        }
    }

    /// Adds or removes replicas until the partition has `factor`.
    pub(crate) fn resize(&mut self, index: usize, factor: usize) -> Result<(), PlanError> {
        while self.partitions[index].replicas.len() > factor {
            let replicas = self.partitions[index].replicas.iter().enumerate();
            // The preferred leader stays if its broker is available.
            let removable =
                replicas.filter(|(position, id)| *position > 0 || !self.loads[id].can_receive());
            let worst = removable.max_by_key(|(_, id)| {
                let (load, state) = (&self.loads[id], self.state(**id));
                let absent = (
                    state == State::Draining,
                    matches!(state, State::Down | State::Lost),
                    !load.can_receive(),
                );
                (
                    absent,
                    self.in_rack(index, Some(**id), **id),
                    load.replicas as u64,
                    load.bytes as u64,
                )
            });
            let Some((position, _)) = worst else { break };
            self.update(index, |it| _ = it.replicas.remove(position));
        }
        while self.partitions[index].replicas.len() < factor {
            let to = self.requested_destination(index, None)?;
            self.update(index, |it| {
                it.replicas.push(to);
                it.adding.push(to);
            });
        }
        Ok(())
    }

    /// The broker for a replica that an operator wants. It is in the best rack, and has space.
    fn requested_destination(&self, index: usize, from: Option<i32>) -> Result<i32, PlanError> {
        let best =
            self.destination(index, from, |_| true).ok_or(PlanError::TooFewBrokers(index))?;
        let fits = |it: &Load| {
            let limit = REQUEST_USED_MAX.max(it.used(-it.incoming) + USED_MARGIN);
            it.used(self.partitions[index].bytes as f64) <= limit
                && self.in_rack(index, from, it.broker.id) == self.in_rack(index, from, best)
        };
        self.destination(index, from, fits).ok_or(PlanError::NoSpace(index, best))
    }

    /// Replaces the replicas on draining brokers, even if that worsens the rack spread.
    pub(crate) fn drain(&mut self, index: usize) -> Result<(), PlanError> {
        if self.partitions[index].mobility != Mobility::Fixed {
            for from in self.on_brokers(index, State::Draining) {
                let to = self.requested_destination(index, Some(from))?;
                self.replace(index, from, to);
            }
        }
        Ok(())
    }
}
