//! Handles AlterClientQuotas (KIP-546).

use std::collections::BTreeSet;

use metadata::control::AlterQuotas;
use metadata::quota::{Amount, EntityName, QuotaEntity, QuotaKey};
use metadata::record::Record;
use protocol::ErrorCode;

use super::{CommandError, Draft, Mode};

/// The maximum number of quota entities in a cluster.
pub const QUOTAS_MAX: usize = 100_000;
/// The maximum length of a quota entity's name, in bytes.
const NAME_BYTES_MAX: usize = 4_096;

impl Draft<'_> {
    pub(super) fn alter_quotas(
        &mut self,
        entries: &[AlterQuotas],
        mode: Mode,
    ) -> Vec<Result<(), CommandError>> {
        entries.iter().map(|entry| self.alter_quota(entry, mode)).collect()
    }

    /// Applies all changes of one entry, or none.
    fn alter_quota(&mut self, entry: &AlterQuotas, mode: Mode) -> Result<(), CommandError> {
        let entity = entity(&entry.entity)?;
        let mut changes = Vec::with_capacity(entry.changes.len());
        for (name, value) in &entry.changes {
            changes.push((key(&entity, name, *value)?, *value));
        }
        if self.image.quotas().len() >= QUOTAS_MAX && self.image.quotas().of(&entity).is_none() {
            let message = format!("A cluster has quotas for at most {QUOTAS_MAX} names.");
            return Err(CommandError::new(ErrorCode::PolicyViolation, message));
        }
        if mode == Mode::Apply {
            for (key, value) in changes {
                if self.image.quotas().get(&entity, key) != value {
                    self.add_record(Record::QuotaChanged { entity: entity.clone(), key, value });
                }
            }
        }
        Ok(())
    }
}

fn reject<T>(message: String) -> Result<T, CommandError> {
    Err(CommandError::new(ErrorCode::InvalidRequest, message))
}

/// Parses and validates a request's quota entity, using Kafka's error messages.
fn entity(names: &[(String, Option<String>)]) -> Result<QuotaEntity, CommandError> {
    let mut entity = QuotaEntity::default();
    let mut seen = BTreeSet::new();
    for (kind, name) in names {
        if !seen.insert(kind) {
            return reject(format!(
                "Invalid client quota entity, duplicate entity entry for {kind}"
            ));
        }
        let Some(component) = entity.component_mut(kind) else {
            return reject(format!("Unhandled client quota entity type: {kind}"));
        };
        *component = Some(match name {
            Some(name) if name.is_empty() => return reject(format!("Empty {kind} not supported")),
            Some(name) if name.len() > NAME_BYTES_MAX => {
                return reject(format!("The name of this {kind} is too long."));
            }
            Some(name) => EntityName::Exactly(name.clone()),
            None => EntityName::Default,
        });
    }
    match &entity {
        QuotaEntity { user: None, client_id: None, ip: None } => {
            reject("Invalid empty client quota entity".to_owned())
        }
        QuotaEntity { ip: Some(_), user, client_id } if user.is_some() || client_id.is_some() => reject(
            "Invalid quota entity combination, IP entity should not be combined with User or ClientId"
                .to_owned(),
        ),
        QuotaEntity { ip: Some(EntityName::Exactly(ip)), .. }
            if ip.parse::<std::net::IpAddr>().is_err() =>
        {
            reject(format!("{ip} is not a valid IP or resolvable host."))
        }
        _ => Ok(entity),
    }
}

/// Parses a quota key and validates `value` for it.
fn key(entity: &QuotaEntity, name: &str, value: Option<Amount>) -> Result<QuotaKey, CommandError> {
    let key = QuotaKey::named(name).filter(|key| key.is_for_addresses() == entity.ip.is_some());
    let Some(key) = key else { return reject(format!("Invalid configuration key {name}")) };
    let Some(value) = value.map(Amount::get) else { return Ok(key) };
    if value.is_nan() || value <= 0.0 {
        return reject(format!("Quota {name} must be greater than 0"));
    }
    let Some((most, kind)) = key.integer_limit() else { return Ok(key) };
    if value > most {
        return reject(format!("Proposed value for {name} is too large for {kind}."));
    }
    if value.fract() > 1e-6 {
        return reject(format!("{name} cannot be a fractional value."));
    }
    Ok(key)
}
