//! The level of the cluster's formats: shown, and raised after an upgrade.

use std::fmt;
use std::io::Write;

use client::{Admin, ClientError, Formats};
use protocol::formats::LEVELS;

use crate::support::error::CliError;
use crate::support::print::say;

/// What can be said of a cluster's formats.
pub(super) enum View {
    /// The broker that was asked is of a release without levels.
    Unknown,
    /// The newest that it knows are in use.
    Newest(Formats),
    /// Later ones can be allowed now.
    Possible(Formats),
    /// They cannot yet, and why.
    Hindered(Formats, String),
}

/// Asks for the level, and whether it can rise.
pub(super) async fn look(admin: &Admin) -> Result<View, CliError> {
    let Some(formats) = admin.formats().await? else { return Ok(View::Unknown) };
    if formats.level >= formats.known {
        return Ok(View::Newest(formats));
    }
    Ok(match admin.formats_hindered(formats.known).await {
        Ok(None) => View::Possible(formats),
        Ok(Some(reason)) => View::Hindered(formats, reason),
        // Who may only look is not told.
        Err(ClientError::Refused { code, .. }) => View::Hindered(formats, code.to_string()),
        Err(error) => return Err(error.into()),
    })
}

impl fmt::Display for View {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown => write!(out, "formats: of a release without levels"),
            Self::Newest(it) => write!(out, "formats: level {}", it.level),
            Self::Possible(it) => write!(
                out,
                "formats: level {}, {} possible after 'corelog cluster finalize'",
                it.level, it.known
            ),
            Self::Hindered(it, reason) => {
                write!(out, "formats: level {}, {} not yet: {reason}", it.level, it.known)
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

/// Says what the newest level allows, and has the cluster use it.
pub(super) async fn finalize(
    admin: &Admin,
    dry_run: bool,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let view = look(admin).await?;
    let formats = match view {
        View::Unknown => {
            let why = "the broker that answers is of a release without levels: upgrade it first";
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
        "there is no way back: releases that know only level {} refuse the directories of this cluster then",
        formats.level
    );
    say(out, &warning)?;
    if dry_run {
        return say(out, "nothing was changed");
    }
    admin.finalize_formats(formats.known).await?;
    say(out, &format!("formats: level {} from now on", formats.known))
}
