//! Handles ElectLeaders (KIP-460): preferred and unclean leader elections.

use metadata::control::Election;
use metadata::image::Partition;
use protocol::{ErrorCode, TopicPartition};

use super::seats::Seat;
use super::{Draft, Refusal};

impl Draft<'_> {
    pub(super) fn elect(
        &mut self,
        partitions: Option<Vec<TopicPartition>>,
        kind: Election,
    ) -> Vec<(TopicPartition, Result<(), Refusal>)> {
        let Some(partitions) = partitions else {
            let needed = |partition: &Partition| match kind {
                Election::Preferred => partition.leader != partition.replicas.first().copied(),
                Election::Unclean => partition.leader.is_none(),
            };
            let seats = self.seats(needed);
            return seats.into_iter().map(|seat| (seat.id, self.elect_one(seat, kind))).collect();
        };
        let elect = |id: TopicPartition| {
            let topic = self.image.topic(id.topic);
            let Some(topic) = topic.filter(|topic| topic.partition(id.index).is_some()) else {
                let message = "This server does not host this topic-partition.";
                return (id, Err(Refusal::new(ErrorCode::UnknownTopicOrPartition, message)));
            };
            let seat = self.seat(id, topic);
            (id, self.elect_one(seat, kind))
        };
        partitions.into_iter().map(elect).collect()
    }

    fn elect_one(&mut self, seat: Seat, kind: Election) -> Result<(), Refusal> {
        let refuse = |code, message: &str| Err(Refusal::new(code, message));
        let partition = self.image.partition(seat.id.topic, seat.id.index);
        let partition = partition.expect("the caller found it");
        match kind {
            Election::Preferred => {
                let preferred = partition.replicas.first().copied();
                if partition.leader == preferred {
                    return refuse(
                        ErrorCode::ElectionNotNeeded,
                        "Leader election not needed for topic partition.",
                    );
                }
                if !preferred.is_some_and(|it| partition.in_sync.contains(&it) && self.serves(it)) {
                    return refuse(
                        ErrorCode::PreferredLeaderNotAvailable,
                        "The preferred leader was not available.",
                    );
                }
                self.reseat(seat, |record| record.leader = preferred);
            }
            Election::Unclean => {
                if partition.leader.is_some() {
                    return refuse(
                        ErrorCode::ElectionNotNeeded,
                        "Leader election not needed for topic partition.",
                    );
                }
                let Some(winner) = partition.replicas.iter().copied().find(|it| self.serves(*it))
                else {
                    return refuse(
                        ErrorCode::EligibleLeadersNotAvailable,
                        "No replica of the partition is alive.",
                    );
                };
                // The winner's log becomes authoritative; other replicas may have to truncate.
                self.reseat(seat, |record| {
                    record.in_sync = vec![winner];
                    record.eligible.clear();
                });
            }
        }
        Ok(())
    }
}
