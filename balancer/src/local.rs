//! Chooses moves between the shards, and between the directories, of one broker.

/// A shard is overloaded while it is busy for more than this share of the time.
pub const BUSY_MAX: f64 = 0.7;
/// A replica moves only to a shard that is less busy by this share of the time.
const BUSY_GAP_MIN: f64 = 0.2;
/// The move must lower the load of the busier of the two shards by this share of the time, or by
/// half the load of an average replica.
const BUSY_GAIN_MIN: f64 = 0.05;
/// Replicas leave a directory above the first used share, and fill another up to the second.
const USED: (f64, f64) = (0.8, 0.75);
/// A fuller directory may fill another up to this share. The controller, which compares whole
/// brokers, would otherwise not act before the first is full.
const USED_EVENLY_MAX: f64 = 0.88;
/// Two directories may differ by this part of their mean in replica bytes per capacity.
const FILL_GAP_MAX: f64 = 0.2;

/// A replica to move. `from` and `to` are indexes into the shards or the directories.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalMove<Id> {
    /// The replica.
    pub replica: Id,
    /// Where it is.
    pub from: usize,
    /// Where it should be.
    pub to: usize,
    /// The figures that caused the move, in words.
    pub reason: String,
}

/// A storage shard in the last period.
#[derive(Debug, Clone)]
pub struct ShardLoad<Id> {
    /// The index of its directory.
    pub directory: usize,
    /// The share of the time in which it was busy, from 0 to 1.
    pub busy: f64,
    /// Whether `busy` has been above [`BUSY_MAX`] for long enough.
    pub is_overloaded: bool,
    /// The bytes written to and read from all its replicas.
    pub traffic: u64,
    /// The replicas that may move, each with its part of `traffic`.
    pub replicas: Vec<(Id, u64)>,
}

/// The move that most relieves an overloaded shard, without copying data.
pub fn between_shards<Id: Copy>(shards: &[ShardLoad<Id>]) -> Option<LocalMove<Id>> {
    let overloaded = shards.iter().enumerate().filter(|(_, it)| it.is_overloaded);
    let moves = overloaded.filter_map(|(from, source)| {
        let others = shards.iter().enumerate().filter(|(_, it)| it.directory == source.directory);
        let (to, target) = others.min_by(|a, b| a.1.busy.total_cmp(&b.1.busy))?;
        let gap = source.busy - target.busy;
        let gains = source.replicas.iter().map(|(id, traffic)| {
            let load = source.busy * *traffic as f64 / source.traffic.max(1) as f64;
            (load.min(gap - load), *id)
        });
        let (gain, replica) = gains.max_by(|a, b| a.0.total_cmp(&b.0))?;
        let [high, low] = [source, target].map(|it| 100.0 * it.busy);
        let reason = format!("shard {from} is {high:.0} % busy, and shard {to} {low:.0} %");
        (gap >= BUSY_GAP_MIN
            && gain >= BUSY_GAIN_MIN.min(source.busy / (2 * source.replicas.len()) as f64))
        .then_some((gain, LocalMove { replica, from, to, reason }))
    });
    moves.max_by(|a, b| a.0.total_cmp(&b.0)).map(|it| it.1)
}

/// A log directory. All sizes are in bytes.
#[derive(Debug, Clone)]
pub struct DirectoryLoad<Id> {
    /// The size of its file system; 0 if it takes no part.
    pub capacity: u64,
    /// The used space of the file system.
    pub used: u64,
    /// The size of all its replicas.
    pub replica_bytes: u64,
    /// Whether it is healthy and not cordoned.
    pub can_receive: bool,
    /// The replicas that may move, each with its size and whether an operator has put it there.
    pub replicas: Vec<(Id, u64, bool)>,
}

impl<Id> DirectoryLoad<Id> {
    fn share(&self, bytes: u64) -> f64 {
        bytes as f64 / self.capacity as f64
    }
}

/// The next move that keeps a directory from filling. With `min_imbalance_bytes`, directories that
/// differ by more than that are also evened out.
pub fn between_directories<Id: Copy>(
    directories: &[DirectoryLoad<Id>],
    min_imbalance_bytes: Option<u64>,
) -> Option<LocalMove<Id>> {
    let mut order = Vec::from_iter(directories.iter().enumerate().filter(|it| it.1.capacity > 0));
    let key =
        |it: &DirectoryLoad<Id>| (it.share(it.used) > USED.0, it.share(it.replica_bytes).to_bits());
    order.sort_by_key(|it| key(it.1));
    let targets = || order.iter().filter(|it| it.1.can_receive);
    let mut pairs = order.iter().rev().flat_map(|source| targets().map(move |it| (*source, *it)));
    pairs.find_map(|((from, source), (to, target))| {
        let fitting = source.replicas.iter().filter(|it| {
            it.1 > 0
                && target.share(target.used + it.1)
                    <= source.share(source.used.saturating_sub(it.1)).clamp(USED.1, USED_EVENLY_MAX)
        });
        // Thousands of tiny moves would achieve nothing.
        let is_useful =
            |bytes: u64, needed: u64| bytes >= needed / (4 * source.replicas.len() as u64);
        let used = source.share(source.used);
        if used > USED.0 {
            let needed = ((used - USED.1) * source.capacity as f64) as u64;
            let useful = fitting.filter(|it| is_useful(it.1, needed));
            let replica = useful.min_by_key(|it| (it.2, it.1.abs_diff(needed)))?.0;
            let reason = format!("the directory is {:.0} % full", 100.0 * used);
            return Some(LocalMove { replica, from, to, reason });
        }
        let [high, low] = [source, target].map(|it| it.share(it.replica_bytes));
        // Moving this much would make both equal.
        let needed = ((high - low) / (source.share(1) + target.share(1))) as u64;
        if high - low <= FILL_GAP_MAX * f64::midpoint(high, low) || needed < min_imbalance_bytes? {
            return None;
        }
        let useful =
            fitting.filter(|it| !it.2 && is_useful(it.1, needed) && it.1 <= needed + needed / 4);
        let replica = useful.max_by_key(|it| it.1)?.0;
        let [high, low] = [source, target].map(|it| it.replica_bytes >> 20);
        Some(LocalMove {
            replica,
            from,
            to,
            reason: format!("the directories hold {high} and {low} MiB"),
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shard(directory: usize, busy: f64, traffic: &[u64]) -> ShardLoad<usize> {
        let replicas = traffic.iter().copied().enumerate().collect();
        ShardLoad {
            directory,
            busy,
            is_overloaded: busy > BUSY_MAX,
            traffic: traffic.iter().sum(),
            replicas,
        }
    }

    fn directory(sizes: &[u64]) -> DirectoryLoad<usize> {
        let (used, replicas) = (
            sizes.iter().sum(),
            sizes.iter().enumerate().map(|(id, it)| (id, *it, false)).collect(),
        );
        DirectoryLoad { capacity: 1_000, used, replica_bytes: used, can_receive: true, replicas }
    }

    #[test]
    fn a_replica_changes_its_shard_only_if_that_lowers_the_maximum() {
        let moved = |shards: [_; 2]| between_shards(&shards).map(|it| (it.replica, it.to));
        assert_eq!(moved([shard(0, 0.9, &[1, 45, 54]), shard(0, 0.1, &[])]), Some((1, 1)));
        assert_eq!(moved([shard(0, 0.9, &[1, 99]), shard(0, 0.1, &[])]), None, "one hot replica");
        assert!(moved([shard(0, 1.0, &[1; 100]), shard(0, 0.0, &[])]).is_some());
        assert_eq!(moved([shard(0, 0.6, &[50, 50]), shard(0, 0.0, &[])]), None, "not overloaded");
        assert_eq!(moved([shard(0, 0.8, &[1; 10]), shard(0, 0.65, &[])]), None, "a small gap");
        assert_eq!(moved([shard(0, 0.9, &[50, 50]), shard(1, 0.0, &[])]), None, "another disk");
    }

    #[test]
    fn new_directories_get_their_share_and_the_moves_end() {
        let mut sizes = [Vec::from_iter(1..=35), vec![], vec![]];
        assert_eq!(between_directories(&sizes.each_ref().map(|it| directory(it)), None), None);
        let mut copied = 0;
        while let Some(next) =
            between_directories(&sizes.each_ref().map(|it| directory(it)), Some(1))
        {
            let size = sizes[next.from].remove(next.replica);
            sizes[next.to].push(size);
            copied += size;
            assert!(copied <= 450, "{sizes:?}");
        }
        assert!(sizes.iter().all(|it| (180..=240).contains(&it.iter().sum::<u64>())), "{sizes:?}");
    }

    #[test]
    fn a_full_directory_is_relieved_without_filling_another() {
        let moved = |target| {
            between_directories(&[directory(&[700, 100, 50]), target], None).map(|it| it.replica)
        };
        assert_eq!(moved(directory(&[])), Some(1));
        assert_eq!(moved(directory(&[690])), Some(2));
        assert_eq!(moved(directory(&[740])), Some(2));
        assert_eq!(moved(directory(&[760])), None);
        assert_eq!(moved(DirectoryLoad { can_receive: false, ..directory(&[]) }), None);
    }
}
