//! Which contract a new version gets, and which stored contracts match a request.

use schema_records::{Contract, Definition};
use serde_json::json;

use crate::error::{Result, error, invalid_rule};
use crate::record::{Config, SchemaVersion};

/// How a stored contract matches a request, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Match {
    /// It is the contract in the request.
    Requested,
    /// It differs from that only in `confluent:version`.
    Renumbered,
    /// It is the contract that a new version would get.
    Inherited,
    /// It has the parts that the request specifies. This is enough only for a lookup.
    Partial,
}

/// The contract of a request. `confluent:version` is kept separately.
pub(crate) struct RequestedContract {
    requested: Contract,
    /// The value of `confluent:version` in the request.
    version: Option<String>,
    /// An error here fails only the requests that need a new version.
    inherited: Result<Contract>,
    /// Whether a new version gets `confluent:version`.
    is_numbered: bool,
    /// Whether the config has a default or an override, which a registration must not bypass.
    is_configured: bool,
}

impl RequestedContract {
    /// `latest` is the subject's latest version, and `config` its effective config.
    pub(crate) fn new(request: &Contract, latest: Option<&Definition>, config: &Config) -> Self {
        let mut requested = request.clone();
        let mut inherited = inherit(request.clone(), latest, config);
        let settings = ["defaultMetadata", "defaultRuleSet", "overrideMetadata", "overrideRuleSet"];
        Self {
            version: requested.take_version(),
            is_numbered: inherited.as_mut().is_ok_and(|it| it.take_version().is_some()),
            is_configured: settings.iter().any(|it| config.contains_key(*it)),
            requested,
            inherited,
        }
    }

    /// The contract of a new `version`. `is_explicit` says whether the request has a version.
    pub(crate) fn of_new_version(&self, version: i32, is_explicit: bool) -> Result<Contract> {
        let mut contract = self.inherited.clone()?;
        if is_explicit || self.is_numbered {
            contract.set_version(version);
        }
        Ok(contract)
    }

    /// How the contract of `stored` matches, in a lookup or else in a registration.
    pub(crate) fn matches(&self, stored: &SchemaVersion, is_lookup: bool) -> Option<Match> {
        let Ok(mut found) = stored.definition.contract() else {
            // An earlier release stored a malformed contract. Its producers keep their id.
            return (self.requested == Contract::default()).then_some(Match::Partial);
        };
        let version = found.take_version();
        let has_same_version = version == self.version;
        let has_version = version.is_some() || self.version.is_some();
        let version = version.unwrap_or_else(|| stored.version.to_string());
        if self.version.as_ref().is_some_and(|it| *it != version) {
            return None;
        }
        let is_equal = |wanted: &Contract| {
            // Removing the version leaves empty metadata where the other side may have none.
            let is_same =
                has_version && eq_or_empty(wanted.metadata.as_ref(), found.metadata.as_ref());
            wanted.rule_set == found.rule_set && (is_same || wanted.metadata == found.metadata)
        };
        if (is_lookup || !self.is_configured) && is_equal(&self.requested) {
            return Some(if has_same_version { Match::Requested } else { Match::Renumbered });
        }
        if self.inherited.as_ref().is_ok_and(is_equal) {
            return Some(Match::Inherited);
        }
        let Contract { metadata, rule_set } = &self.requested;
        (is_lookup
            && (metadata.is_none() || eq_or_empty(metadata.as_ref(), found.metadata.as_ref()))
            && (rule_set.is_none() || eq_or_empty(rule_set.as_ref(), found.rule_set.as_ref())))
        .then_some(Match::Partial)
    }
}

fn eq_or_empty<T: Default + PartialEq>(a: Option<&T>, b: Option<&T>) -> bool {
    let empty = T::default();
    a.unwrap_or(&empty) == b.unwrap_or(&empty)
}

/// Merges the config's defaults, the request or else the latest version, and the overrides.
fn inherit(
    mut contract: Contract,
    latest: Option<&Definition>,
    config: &Config,
) -> Result<Contract> {
    if let Some(latest) = latest {
        contract = contract.inherit(latest).map_err(|cause| {
            error!(
                INVALID_RULE_SET,
                "The latest version has a malformed contract ({cause}). Send metadata and ruleSet \
                 to replace it; {{}} clears either."
            )
        })?;
    }
    let configured = |metadata: &str, rule_set: &str| {
        let value = json!({ "metadata": config.get(metadata), "ruleSet": config.get(rule_set) });
        serde_json::from_value::<Contract>(value)
            .map_err(|cause| error!(INVALID_CONFIG, "Invalid {metadata} or {rule_set}: {cause}"))
    };
    let merged = configured("defaultMetadata", "defaultRuleSet")?
        .merge(contract)
        .override_with(configured("overrideMetadata", "overrideRuleSet")?);
    merged.validate().map_err(invalid_rule)?;
    Ok(merged)
}
