//! The level of a cluster's formats: what its members may write to disks, and say to each other.
//!
//! A program reads every level up to the newest that it knows, and writes that of the cluster. The level rises only when an
//! operator says so (`corelog cluster finalize`); until then there is a way back to the release before. Whatever changes
//! bytes that an older program would read begins a row here, and asks `metadata::Image::formats`
//! before it writes them.

/// The feature that says at which level a cluster's formats are, by the name that Kafka's tools show.
pub const FORMATS: &str = "corelog.version";

/// The level of a cluster that nothing was decided about.
pub const FIRST: i16 = 1;

/// What is in use from the second level on: registrations are remembered on both sides.
pub const REGISTRATIONS: i16 = 2;

/// The newest level that this program knows.
pub const NEWEST: i16 = REGISTRATIONS;

/// What each level brings, for operators.
pub const LEVELS: &[(i16, &str)] = &[
    (FIRST, "everything up to the release that brought levels"),
    (
        REGISTRATIONS,
        "a broker whose directory was restored from a copy older than its last start is noticed; where others have its \
         records, they are copied again",
    ),
];

const _: () = assert!(LEVELS.len() == NEWEST as usize);

/// What a member knows that says `told` in its hello; older programs say nothing.
pub fn known_by(told: u16) -> i16 {
    i16::try_from(told).unwrap_or(i16::MAX).max(FIRST)
}

/// Why a release that knows the levels up to `known` cannot work with formats of `level`; nothing if it can.
pub fn too_new(level: i16, known: i16) -> Option<String> {
    (level > known).then(|| {
        format!(
            "formats are at level {level}, and this release knows levels up to {known}: run a newer release"
        )
    })
}
