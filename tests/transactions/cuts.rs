//! Cuts power to a standalone broker's disk under a transactional load.

use std::io;
use std::path::Path;
use std::thread;
use std::time::Duration;

use tests::broker::{Broker, BrokerKind, LaunchPlan};
use tests::checker::transactions::Report;
use tests::device::Device;
use tests::seeded::SeededRng;

use crate::load::Load;
use crate::print_line;

/// Upper bound of the random delay between all clients committing and the power cut.
const MAX_FAULT_DELAY_MS: u64 = 800;
/// Size of the disk. The image is sparse.
const DISK_MIB: u64 = 2_048;

/// Cuts the power `cuts` times and checks the clients' history.
pub(crate) fn run(cuts: u64, dir: &Path, seeded: &mut SeededRng) -> io::Result<Report> {
    let image = dir.join("image");
    Device::format(&image, DISK_MIB)?;
    let mut plan = LaunchPlan::new(BrokerKind::Corelog, &dir.join("disk/broker"), seeded)?;
    plan.log = dir.join("broker.log");
    let mut device = Device::mount(&image, dir)?;
    let mut broker = Broker::start(&plan)?;
    let mut load = Load::start(&plan.bootstrap(), plan.kafka, 1, dir)?;
    for round in 1..=cuts {
        load.await_progress()?;
        // Sleep on purpose, so that the power cut happens at a random time.
        thread::sleep(Duration::from_millis(seeded.below(MAX_FAULT_DELAY_MS)));
        let cut = device.cut(seeded)?;
        broker.kill()?;
        drop(device);
        device = Device::mount(&image, dir)?;
        broker = Broker::start(&plan)?;
        let (kept, unflushed) = (cut.kept, cut.unflushed);
        print_line(&format!(
            "  {round}: {kept} of {unflushed} unflushed sectors kept, {} committed",
            load.committed()
        ));
    }
    load.await_progress()?;
    let report = load.finish(usize::try_from(cuts).unwrap_or(usize::MAX))?;
    drop(broker);
    drop(device);
    Ok(report)
}
