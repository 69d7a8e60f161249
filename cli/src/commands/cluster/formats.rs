//! Shows the cluster's format level and raises it after an upgrade (`corelog cluster finalize`).

use std::fmt;
use std::io::Write;

use client::{Admin, ClientError, FormatLevels};
use protocol::formats::LEVELS;
use serde_json::json;

use crate::support::error::CliError;
use crate::support::print::{print_line, print_result, text_output};

/// The cluster's format level and whether it can be raised.
pub(super) enum FormatStatus {
    /// Every responding broker runs a release that predates format levels.
    Unknown,
    /// The cluster already uses the highest level that any broker supports.
    Newest(FormatLevels),
    /// A higher level can be finalized now.
    Upgradable(FormatLevels),
    /// A higher level cannot be finalized yet, for the given reason.
    Blocked(FormatLevels, String),
}

/// Queries the current format level and checks whether it can be raised.
pub(super) async fn status(admin: &Admin) -> Result<FormatStatus, CliError> {
    let Some(formats) = admin.highest_formats().await? else { return Ok(FormatStatus::Unknown) };
    if formats.level >= formats.supported {
        return Ok(FormatStatus::Newest(formats));
    }
    Ok(match admin.finalize_blocker(formats.supported).await {
        Ok(None) => FormatStatus::Upgradable(formats),
        Ok(Some(reason)) => FormatStatus::Blocked(formats, reason),
        // A principal with only DESCRIBE permission is not authorized to run the check.
        Err(ClientError::Rejected { code, .. }) => FormatStatus::Blocked(formats, code.to_string()),
        Err(error) => return Err(error.into()),
    })
}

impl fmt::Display for FormatStatus {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown => {
                write!(out, "formats: unknown (the broker's release has no format levels)")
            }
            Self::Newest(it) => write!(out, "formats: level {}", it.level),
            Self::Upgradable(it) => write!(
                out,
                "formats: level {}, {} possible after 'corelog cluster finalize'",
                it.level, it.supported
            ),
            Self::Blocked(it, reason) => {
                write!(out, "formats: level {}, {} blocked: {reason}", it.level, it.supported)
            }
        }
    }
}

impl FormatStatus {
    pub(super) fn json(&self) -> serde_json::Value {
        match self {
            Self::Unknown => serde_json::Value::Null,
            Self::Newest(it) | Self::Upgradable(it) => {
                json!({"level": it.level, "possible": it.supported})
            }
            Self::Blocked(it, reason) => {
                json!({"level": it.level, "possible": it.level, "hindered": reason})
            }
        }
    }
}

/// Prints what the highest supported level enables, then finalizes it unless it is a dry run.
pub(super) async fn finalize(
    admin: &Admin,
    args: &super::FinalizeArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let view = status(admin).await?;
    let formats = match view {
        FormatStatus::Unknown => {
            let why = "the broker runs a release without format levels; upgrade it first";
            return Err(CliError::Unfinished(why.to_owned()));
        }
        FormatStatus::Newest(_) => {
            return print_result(out, args.json, &view.json(), &view.to_string());
        }
        FormatStatus::Blocked(formats, reason) => {
            let stays = format!("formats stay at level {}: {reason}", formats.level);
            return Err(CliError::Unfinished(stays));
        }
        FormatStatus::Upgradable(formats) => formats,
    };
    for (level, brings) in LEVELS {
        if (formats.level + 1..=formats.supported).contains(level) {
            print_line(&mut text_output(args.json, out), &format!("level {level}: {brings}"))?;
        }
    }
    let warning = format!(
        "this cannot be undone: releases that support only level {} will reject this cluster's \
         data directories",
        formats.level
    );
    print_line(&mut text_output(args.json, out), &warning)?;
    if args.dry_run {
        return print_result(out, args.json, &view.json(), "nothing was changed");
    }
    admin.finalize_formats(formats.supported).await?;
    print_result(
        out,
        args.json,
        &json!({ "level": formats.supported, "possible": formats.supported }),
        &format!("formats: level {} from now on", formats.supported),
    )
}
