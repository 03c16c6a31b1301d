//! The cluster's authorities, join tokens and revocations.
//!
//! Keys, tokens and certificates are created outside, and times are passed in: applying an order gives every member the same
//! state. The private keys of the authorities are part of that state, so that each viewleader can sign certificates.
//!
//! # Replacing the authority
//!
//! 1. [`SecurityOrder::AddAuthority`]: servers and clients trust both authorities, and the old one goes on signing.
//! 2. [`SecurityOrder::UseNewAuthority`]: all holders get a certificate from the new authority.
//! 3. [`SecurityOrder::DropOldAuthority`]: the old authority is no longer trusted.
//!
//! The leader takes the next step only when all servers have carried out the one before.

use crate::command::{Done, Outcome, Refusal};
use crate::security_order::{AuthorityKeys, JoinTokenHash, SecurityOrder};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use types::Trust;

/// The most join tokens that may be valid at the same time.
const TOKENS_MAX: usize = 1000;
/// How many identities may be revoked.
const REVOKED_MAX: usize = 10_000;

/// Everything about certificates that the viewleaders agree on. Its encoding is part of a [`Snapshot`](crate::Snapshot).
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Security {
    generation: u64,
    accepts_plain: bool,
    /// The oldest first. Empty in a cluster without encryption.
    authorities: Vec<AuthorityKeys>,
    /// Whether the newest authority signs certificates, and not the oldest.
    newest_signs: bool,
    revoked: BTreeMap<String, u64>,
    tokens: BTreeMap<JoinTokenHash, JoinToken>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct JoinToken {
    expires_ms: u64,
    uses_max: u32,
    /// The hosts that were admitted with it. A host may ask again if it misses the answer.
    hosts: BTreeSet<String>,
}

impl Security {
    /// What servers and clients need to know; `None` in a cluster without encryption.
    pub fn trust(&self) -> Option<Trust> {
        (!self.authorities.is_empty()).then(|| Trust {
            generation: self.generation,
            authorities: self.authorities.iter().map(|authority| authority.certificate.clone()).collect(),
            revoked: self.revoked.clone(),
            accepts_plain: self.accepts_plain,
        })
    }

    /// Grows with each change that servers and clients have to know.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Until when the certificates of an identity such as `node/7` were revoked, in seconds since 1970.
    pub fn revoked_until(&self, identity: &str) -> Option<u64> {
        self.revoked.get(identity).copied()
    }

    /// The authority that signs certificates now.
    pub fn signer(&self) -> Option<&AuthorityKeys> {
        if self.newest_signs { self.authorities.last() } else { self.authorities.first() }
    }

    /// Whether the token admits this host. Asked before a [`SecurityOrder::Redeem`], so that anonymous clients can't fill the log.
    ///
    /// # Errors
    /// [`Refusal::Security`].
    pub fn check_join_token(&self, hash: &JoinTokenHash, host: &str, now_ms: u64) -> Result<(), Refusal> {
        self.check_uses(hash, host, now_ms)?;
        // A revoked host still knows its token, and could return with its old key or with a new one.
        let admitted = self.tokens.get(hash).into_iter().flat_map(|token| &token.hosts);
        let mut hosts = admitted.map(String::as_str).chain([host]);
        if hosts.any(|host| self.revoked.contains_key(&format!("host/{host}"))) {
            let why = "a host with this join token was revoked; create another token: dhtctl token create --join";
            return Err(Refusal::Security(why.to_owned()));
        }
        Ok(())
    }

    fn check_uses(&self, hash: &JoinTokenHash, host: &str, now_ms: u64) -> Result<(), Refusal> {
        let refuse = |why: &str| Err(Refusal::Security(why.to_owned()));
        match self.tokens.get(hash).filter(|token| token.expires_ms > now_ms) {
            None => refuse("the join token is unknown or has expired; create another: dhtctl token create --join"),
            Some(token) if !token.hosts.contains(host) && token.hosts.len() >= token.uses_max as usize => refuse(
                "the join token has been used; create one for each host (dhtctl token create --join), or one for several with \
                 --uses",
            ),
            Some(_) => Ok(()),
        }
    }

    pub(crate) fn apply(&mut self, order: &SecurityOrder) -> Outcome {
        let refuse = |why: &str| Err(Refusal::Security(why.to_owned()));
        if self.authorities.is_empty() && !matches!(order, SecurityOrder::Begin { .. }) {
            return refuse("this cluster is not encrypted; begin with: dhtctl cert init --running");
        }
        let before = self.trust().zip(self.signer().cloned());
        match order {
            // All founders of a group propose the authority that they were started with.
            SecurityOrder::Begin { authority, .. } if self.authorities.contains(authority) => {}
            SecurityOrder::Begin { .. } if !self.authorities.is_empty() => {
                return refuse("this cluster already has an authority; to replace it: dhtctl cert rotate");
            }
            SecurityOrder::Begin { authority, accepts_plain } => {
                self.authorities.push(authority.clone());
                self.accepts_plain = *accepts_plain;
            }
            SecurityOrder::RequireEncryption => self.accepts_plain = false,
            SecurityOrder::AddAuthority(_) if self.authorities.len() > 1 => {}
            SecurityOrder::AddAuthority(authority) => {
                self.authorities.push(authority.clone());
                self.newest_signs = false;
            }
            SecurityOrder::UseNewAuthority if self.authorities.len() == 1 || self.newest_signs => {}
            SecurityOrder::UseNewAuthority => {
                self.newest_signs = true;
                // All tokens pin the old authority. Only a host that ignores the pin could still use one.
                self.tokens.clear();
            }
            SecurityOrder::DropOldAuthority if self.authorities.len() > 1 && !self.newest_signs => {
                return refuse("the old authority still signs certificates; continue with: dhtctl cert rotate");
            }
            SecurityOrder::DropOldAuthority => {
                self.authorities.drain(..self.authorities.len() - 1);
                self.newest_signs = false;
            }
            SecurityOrder::Revoke { .. } if self.revoked.len() >= REVOKED_MAX => {
                return refuse(
                    "too many identities are revoked; block this one in your firewall, then run: dhtctl cert rotate",
                );
            }
            SecurityOrder::Revoke { identity, until_s } => {
                self.revoked.insert(identity.clone(), *until_s);
            }
            SecurityOrder::CreateToken { hash, uses_max, expires_ms, now_ms } => {
                self.tokens.retain(|_, token| token.expires_ms > *now_ms);
                if self.tokens.len() >= TOKENS_MAX {
                    return refuse("too many join tokens are valid; wait until some of them have expired");
                }
                let token = JoinToken { expires_ms: *expires_ms, uses_max: *uses_max, hosts: BTreeSet::new() };
                self.tokens.insert(*hash, token);
            }
            SecurityOrder::Redeem { hash, host, now_ms } => {
                self.check_uses(hash, host, *now_ms)?;
                if let Some(token) = self.tokens.get_mut(hash) {
                    token.hosts.insert(host.clone());
                }
            }
        }
        // Servers and clients don't need to know about join tokens, so those don't change the generation.
        if before != self.trust().zip(self.signer().cloned()) {
            self.generation += 1;
        }
        Ok(Done::Secured(self.generation))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn authority(name: &'static str) -> AuthorityKeys {
        AuthorityKeys { certificate: Bytes::from_static(name.as_bytes()), key: Bytes::new() }
    }

    fn begun() -> Security {
        let mut security = Security::default();
        security.apply(&SecurityOrder::Begin { authority: authority("old"), accepts_plain: false }).unwrap();
        security
    }

    fn redeem(security: &mut Security, token: u8, host: &str, now_ms: u64) -> bool {
        security.apply(&SecurityOrder::Redeem { hash: [token; 32], host: host.to_owned(), now_ms }).is_ok()
    }

    /// Guards against a token that admits more hosts than it should, or admits them for longer.
    #[test]
    fn a_token_admits_as_many_hosts_as_it_says_until_it_expires() {
        let mut security = begun();
        let generation = security.generation();
        let create =
            |token, uses_max| SecurityOrder::CreateToken { hash: [token; 32], uses_max, expires_ms: 100, now_ms: 1 };
        security.apply(&create(1, 1)).unwrap();
        security.apply(&create(2, 2)).unwrap();
        assert!(!redeem(&mut security, 3, "a", 50), "an unknown token");
        assert!(redeem(&mut security, 1, "a", 50));
        assert!(redeem(&mut security, 1, "a", 50), "the answer may have been lost");
        assert!(!redeem(&mut security, 1, "b", 50), "used");
        assert!(redeem(&mut security, 2, "a", 50) && redeem(&mut security, 2, "b", 50));
        assert!(!redeem(&mut security, 2, "c", 50), "used twice");
        assert!(!redeem(&mut security, 2, "b", 100), "expired");
        assert_eq!(security.generation(), generation, "nobody needs new credentials");
    }

    /// Guards against an authority that is dropped while certificates still depend on it.
    #[test]
    fn the_authority_is_replaced_in_three_steps() {
        let mut security = begun();
        assert_eq!(security.signer(), Some(&authority("old")));
        security.apply(&SecurityOrder::AddAuthority(authority("new"))).unwrap();
        assert_eq!(security.trust().unwrap().authorities, ["old", "new"]);
        assert_eq!(security.signer(), Some(&authority("old")), "not everybody trusts the new one yet");
        assert!(security.apply(&SecurityOrder::DropOldAuthority).is_err());
        security.apply(&SecurityOrder::UseNewAuthority).unwrap();
        assert_eq!(security.signer(), Some(&authority("new")));
        let before = security.generation();
        security.apply(&SecurityOrder::DropOldAuthority).unwrap();
        assert_eq!(security.trust().unwrap().authorities, ["new"]);
        assert_eq!((security.signer(), security.generation()), (Some(&authority("new")), before + 1));
        security.apply(&SecurityOrder::DropOldAuthority).unwrap();
        assert_eq!(security.generation(), before + 1, "a repeated step changes nothing");
    }

    /// Guards against a second authority that locks all servers and clients out, and against orders to a cluster that has none.
    #[test]
    fn the_first_authority_stays() {
        let mut security = Security::default();
        assert!(security.apply(&SecurityOrder::AddAuthority(authority("new"))).is_err());
        assert_eq!(security.trust(), None);
        let mut security = begun();
        let again = |name| SecurityOrder::Begin { authority: authority(name), accepts_plain: true };
        security.apply(&again("old")).unwrap();
        assert!(!security.trust().unwrap().accepts_plain);
        assert!(security.apply(&again("new")).is_err());
    }

    /// Guards against a host that was locked out and returns with a join token that it has kept.
    #[test]
    fn old_tokens_let_no_host_back_in() {
        let mut security = begun();
        for hash in [[1; 32], [2; 32]] {
            security.apply(&SecurityOrder::CreateToken { hash, uses_max: 2, expires_ms: 100, now_ms: 1 }).unwrap();
        }
        assert!(redeem(&mut security, 1, "a", 50));
        security.apply(&SecurityOrder::Revoke { identity: "host/a".to_owned(), until_s: 1 }).unwrap();
        for (token, host, is_admitted) in [(1, "a", false), (1, "b", false), (2, "a", false), (2, "b", true)] {
            assert_eq!(
                security.check_join_token(&[token; 32], host, 50).is_ok(),
                is_admitted,
                "{host} with token {token}"
            );
        }
        security.apply(&SecurityOrder::AddAuthority(authority("new"))).unwrap();
        security.apply(&SecurityOrder::UseNewAuthority).unwrap();
        assert!(security.check_join_token(&[2; 32], "b", 50).is_err(), "a token outlives its authority");
    }
}
