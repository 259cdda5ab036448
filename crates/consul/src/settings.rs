//! The `[consul]` section.

use scatter_service::{Address, InvalidSetting};
use serde::{Deserialize, Serialize};

/// The `[consul]` section.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
#[allow(missing_docs, reason = "the sample files explain each key")]
pub struct ConsulSettings {
    #[serde(deserialize_with = "Address::optional")]
    pub listen: Option<Address>,
    pub datacenter: String,
}

impl ConsulSettings {
    /// Validates the section. Call this from `Settings::check`.
    pub fn check(&self) -> Result<(), InvalidSetting> {
        let name = &self.datacenter;
        if !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)) {
            return Ok(());
        }
        let problem = format!("{name:?} is not a name of letters, digits, `-` and `_`");
        Err(InvalidSetting { key: "consul.datacenter", problem })
    }
}
