//! User names, and the keys that belong to a user.

use crate::error::{Error, Result};
use scatter_client::Key;
use serde::{Deserialize, Serialize};
use std::fmt;

const MAX_LENGTH: usize = 15;

/// A valid user name. It has no slash, so it cannot reach into the keys of another user.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Name(String);

impl Name {
    /// Returns one of the user's keys. The part before the slash is the partition, so the keys of one user are sorted
    /// and adjacent, while the users are spread over the cluster.
    pub(crate) fn key(&self, path: &str) -> Key {
        Key::new(format!("chirp.{self}/{path}")).expect("names and paths are short")
    }

    /// Returns the key of a post. Leading zeros make the keys sort by number.
    pub(crate) fn post_key(&self, number: u64) -> Key {
        self.key(&format!("posts/{number:010}"))
    }
}

impl TryFrom<String> for Name {
    type Error = Error;

    fn try_from(name: String) -> Result<Self> {
        let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_');
        if !(1..=MAX_LENGTH).contains(&name.len()) || !name.bytes().all(is_allowed) {
            return Err(Error::Invalid(format!("a name has 1 to {MAX_LENGTH} characters from a-z, 0-9 and _")));
        }
        Ok(Self(name))
    }
}

impl std::str::FromStr for Name {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self> {
        name.to_owned().try_into()
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
