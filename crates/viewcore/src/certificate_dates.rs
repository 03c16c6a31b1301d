//! When a certificate is renewed, and for which time the new one is valid.
//!
//! A renewal only widens the validity: the new certificate is valid whenever the old one was. So a renewal by a wrong clock never
//! locks its holder out, neither from servers whose clocks are right nor after the clock is corrected.

/// A certificate is not renewed just because it begins up to this far in the future. Certificates are accepted an hour early.
const EARLY_MAX_S: u64 = 1800;

/// The validity of a certificate, in seconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Dates {
    pub issued_s: u64,
    pub expires_s: u64,
}

/// The rules for the certificates of one holder.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    /// How long a certificate lasts from its renewal.
    pub lifetime_s: u64,
    /// The holder's certificates that were issued up to this time are refused.
    pub revoked_until_s: Option<u64>,
}

impl Terms {
    /// The dates of a certificate that is signed now, for a holder whose current certificate has the dates `held`, if it has one.
    pub fn dates(self, held: Option<Dates>, now_s: u64) -> Dates {
        // A holder that returns after a revocation gets a certificate that the revocation doesn't cover.
        let first_s = self.revoked_until_s.map_or(0, |until_s| until_s + 1);
        let fresh = Dates { issued_s: now_s.max(first_s), expires_s: now_s.max(first_s) + self.lifetime_s };
        held.map_or(fresh, |held| Dates {
            issued_s: held.issued_s.min(now_s).max(first_s),
            expires_s: held.expires_s.max(fresh.expires_s),
        })
    }

    /// Whether a renewal is due: half of the lifetime is over, or the clock was set back to before the certificate's start.
    pub fn is_due(self, held: Dates, now_s: u64) -> bool {
        held.expires_s <= now_s + self.lifetime_s / 2
            || self.dates(Some(held), now_s).issued_s + EARLY_MAX_S < held.issued_s
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_S: u64 = 24 * 3600;
    const TERMS: Terms = Terms { lifetime_s: 8 * DAY_S, revoked_until_s: None };

    fn days(issued: u64, expires: u64) -> Dates {
        Dates { issued_s: issued * DAY_S, expires_s: expires * DAY_S }
    }

    /// Guards against a renewal by a wrong clock that the right clocks refuse, and against renewals without end.
    #[test]
    fn a_renewal_only_widens_the_validity() {
        let held = days(100, 108);
        assert_eq!(TERMS.dates(None, 100 * DAY_S), held);
        for (today, is_due, renewed) in [
            (103, false, days(100, 111)),
            (104, true, days(100, 112)),
            (130, true, days(100, 138)),
            (70, true, days(70, 108)),
        ] {
            assert_eq!(TERMS.is_due(held, today * DAY_S), is_due, "day {today}");
            assert_eq!(TERMS.dates(Some(held), today * DAY_S), renewed, "day {today}");
            assert!(!TERMS.is_due(renewed, today * DAY_S), "day {today}");
        }
    }

    /// Guards against a holder that was admitted again and gets a certificate which counts as revoked.
    #[test]
    fn no_certificate_begins_before_a_revocation() {
        let terms = Terms { revoked_until_s: Some(105 * DAY_S - 1), ..TERMS };
        let renewed = terms.dates(Some(days(100, 108)), 102 * DAY_S);
        assert_eq!(renewed, days(105, 113));
        assert!(!terms.is_due(renewed, 102 * DAY_S));
    }
}
