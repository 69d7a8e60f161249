//! Shows the cluster's format level and raises it after an upgrade (`corelog cluster finalize`).

use std::fmt;
use std::io::Write;

use client::{Admin, ClientError, Formats};
use protocol::formats::LEVELS;

use crate::support::error::CliError;
use crate::support::print::say;

/// The cluster's format level and whether it can be raised.
pub(super) enum View {
    /// The queried broker runs a release that predates format levels.
    Unknown,
    /// The cluster already uses the highest level that the broker supports.
    Newest(Formats),
    /// A higher level can be finalized now.
    Possible(Formats),
    /// A higher level cannot be finalized yet, for the given reason.
    Hindered(Formats, String),
}

/// Queries the current format level and checks whether it can be raised.
pub(super) async fn look(admin: &Admin) -> Result<View, CliError> {
    let Some(formats) = admin.formats().await? else { return Ok(View::Unknown) };
    if formats.level >= formats.known {
        return Ok(View::Newest(formats));
    }
    Ok(match admin.formats_hindered(formats.known).await {
        Ok(None) => View::Possible(formats),
        Ok(Some(reason)) => View::Hindered(formats, reason),
        // A principal with only DESCRIBE permission is not authorized to run the check.
        Err(ClientError::Refused { code, .. }) => View::Hindered(formats, code.to_string()),
        Err(error) => return Err(error.into()),
    })
}

impl fmt::Display for View {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown => write!(out, "formats: unknown (the broker's release has no format levels)"),
            Self::Newest(it) => write!(out, "formats: level {}", it.level),
            Self::Possible(it) => write!(
                out,
                "formats: level {}, {} possible after 'corelog cluster finalize'",
                it.level, it.known
            ),
            Self::Hindered(it, reason) => {
                write!(out, "formats: level {}, {} blocked: {reason}", it.level, it.known)
            }
        }
    }
}

impl View {
    pub(super) fn json(&self) -> serde_json::Value {
        match self {
            Self::Unknown => serde_json::Value::Null,
            Self::Newest(it) | Self::Possible(it) => {
                serde_json::json!({"level": it.level, "possible": it.known})
            }
            Self::Hindered(it, reason) => {
                serde_json::json!({"level": it.level, "possible": it.level, "hindered": reason})
            }
        }
    }
}

/// Prints what the highest supported level enables, then finalizes it unless `dry_run` is set.
pub(super) async fn finalize(
    admin: &Admin,
    dry_run: bool,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let view = look(admin).await?;
    let formats = match view {
        View::Unknown => {
            let why = "the broker runs a release without format levels; upgrade it first";
            return Err(CliError::Unfinished(why.to_owned()));
        }
        View::Newest(_) => return say(out, &view.to_string()),
        View::Hindered(formats, reason) => {
            let stays = format!("formats stay at level {}: {reason}", formats.level);
            return Err(CliError::Unfinished(stays));
        }
        View::Possible(formats) => formats,
    };
    for (level, brings) in LEVELS {
        if (formats.level + 1..=formats.known).contains(level) {
            say(out, &format!("level {level}: {brings}"))?;
        }
    }
    let warning = format!(
        "this cannot be undone: releases that support only level {} will reject this cluster's data directories",
        formats.level
    );
    say(out, &warning)?;
    if dry_run {
        return say(out, "nothing was changed");
    }
    admin.finalize_formats(formats.known).await?;
    say(out, &format!("formats: level {} from now on", formats.known))
}
