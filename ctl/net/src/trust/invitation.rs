// SPDX-License-Identifier: GPL-2.0
//! Invitations: shared secrets that an administrator carries to a joining host. The secret never goes over the network.

use crate::trust::invalid;
use crate::trust::Trust;
use crate::trust::TrustError;
use hmac::Hmac;
use hmac::KeyInit;
use hmac::Mac;
use pmig_proto::Schema;
use serde::Deserialize;
use serde::Serialize;
use sha2::Sha256;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;
use std::time::SystemTime;
use std::time::UNIX_EPOCH;

/// The file of issued invitations.
const INVITATIONS: &str = "invitations.json";
const SCHEMA: Schema = Schema(1);

/// A token that lets hosts join until it expires.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    /// Its ID.
    pub(crate) number: u32,
    secret: [u8; 16],
    /// When it expires, in seconds since the Unix epoch.
    expires: u64,
}

/// An HMAC-SHA256, which proves that a message's sender knows the secret.
pub(crate) type Proof = [u8; 32];

fn now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_secs())
}

impl Invitation {
    /// Issues an invitation that is valid for `time`.
    pub fn new(trust: &Trust, time: Duration) -> Result<Self, TrustError> {
        let mut random = [0; 20];
        getrandom::fill(&mut random).map_err(invalid("a random number"))?;
        let (number, secret) = random.split_at(4);
        let new = Self {
            number: number.try_into().map_or(0, u32::from_be_bytes),
            secret: secret.try_into().unwrap_or_default(),
            expires: now().saturating_add(time.as_secs()),
        };
        let mut all = Self::all(trust)?;
        all.push(new.clone());
        Self::keep(trust, &all)?;
        Ok(new)
    }

    /// Ends all invitations.
    pub(crate) fn withdraw_all(trust: &Trust) -> Result<(), TrustError> {
        Self::keep(trust, &[])
    }

    fn keep(trust: &Trust, all: &[Self]) -> Result<(), TrustError> {
        let list = serde_json::to_vec(&SCHEMA.tag_all(all));
        trust.write(
            INVITATIONS,
            &list.map_err(invalid("the list of invitations"))?,
        )
    }

    /// Returns the unexpired invitations.
    fn all(trust: &Trust) -> Result<Vec<Self>, TrustError> {
        let list = match trust.read(INVITATIONS) {
            Err(TrustError::Missing) => return Ok(Vec::new()),
            list => list?,
        };
        let path = trust.path(INVITATIONS);
        let mut all: Vec<Self> = SCHEMA
            .parse_all(&list)
            .map_err(invalid(&path.to_string_lossy()))?;
        all.retain(|one| one.expires > now());
        Ok(all)
    }

    pub(crate) fn find(trust: &Trust, number: u32) -> Result<Option<Self>, TrustError> {
        let mut all = Self::all(trust)?.into_iter();
        Ok(all.find(|one| one.number == number))
    }

    fn mac(&self, parts: &[&[u8]]) -> Hmac<Sha256> {
        // A shorter key is padded with zeros (RFC 2104).
        let mut key = [0; 64];
        key.iter_mut()
            .zip(self.secret)
            .for_each(|(to, from)| *to = from);
        let mut mac = Hmac::<Sha256>::new(&key.into());
        for part in parts {
            mac.update(&(part.len() as u64).to_le_bytes());
            mac.update(part);
        }
        mac
    }

    pub(crate) fn proof(&self, parts: &[&[u8]]) -> Proof {
        self.mac(parts).finalize().into_bytes().into()
    }

    /// Verifies that `proof` is the HMAC of `parts`.
    pub(crate) fn is_proven(&self, parts: &[&[u8]], proof: &Proof) -> bool {
        self.mac(parts).verify_slice(proof).is_ok()
    }
}

impl fmt::Display for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.number)?;
        self.secret
            .iter()
            .try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl FromStr for Invitation {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let wrong = || {
            "an invitation has 40 hexadecimal digits, as `pmigctl trust invite` prints them"
                .to_owned()
        };
        let is_right = text.len() == 40 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let (number, secret) = text
            .split_at_checked(8)
            .filter(|_| is_right)
            .ok_or_else(wrong)?;
        let secret = u128::from_str_radix(secret, 16).map_err(|_| wrong())?;
        Ok(Self {
            number: u32::from_str_radix(number, 16).map_err(|_| wrong())?,
            secret: secret.to_be_bytes(),
            expires: 0,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_has_the_secret_can_prove_it() {
        let directory = tempfile::tempdir().expect("a directory");
        let trust = Trust::new(directory.path());
        let own = Invitation::new(&trust, Duration::from_secs(60)).expect("made");
        let carried: Invitation = own.to_string().parse().expect("the same");
        let proof = carried.proof(&[b"a", b"bc"]);
        let found = Invitation::find(&trust, carried.number).expect("read");
        let found = found.expect("the same");
        assert!(found.is_proven(&[b"a", b"bc"], &proof));
        assert!(!found.is_proven(&[b"ab", b"c"], &proof));
        let over = Invitation::new(&trust, Duration::ZERO).expect("made");
        assert_eq!(Invitation::find(&trust, over.number).expect("read"), None);
        for invalid in ["", "12", &"g".repeat(40), &"é".repeat(20)] {
            let error = invalid
                .parse::<Invitation>()
                .map(drop)
                .expect_err("refused");
            assert!(error.contains("40 hexadecimal digits"), "{error}");
        }
    }
}
