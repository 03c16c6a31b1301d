//! Reads what matters from a certificate: whose it is, and how long it is valid.
//!
//! rustls checks signatures and chains, and then only tells that they are right. So the fields are read here.

use crate::Error;
use crate::clock::CLOCKS_DIFFER_MAX;
use crate::identity::{AUTHORITY, Identity};
use time::{Date, Month, OffsetDateTime};
use types::ClusterId;

const BOOLEAN: u8 = 0x01;
const INTEGER: u8 = 0x02;
const OCTET_STRING: u8 = 0x04;
const OBJECT_ID: u8 = 0x06;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
const VERSION: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa3;
/// Within the alternative names.
const URI: u8 = 0x86;
/// 2.5.4.3
pub(crate) const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];
/// 2.5.4.11
pub(crate) const UNIT_NAME: &[u8] = &[0x55, 0x04, 0x0b];
/// 2.5.29.17
const SUBJECT_ALTERNATIVE_NAME: &[u8] = &[0x55, 0x1d, 0x11];

/// What a certificate says about its holder. Whether that is true is checked elsewhere.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Certificate {
    pub cluster: ClusterId,
    /// `None` for an authority.
    pub identity: Option<Identity>,
    /// Seconds since 1970. A renewal keeps this date.
    pub issued_s: u64,
    /// Seconds since 1970.
    pub expires_s: u64,
}

impl Certificate {
    /// # Errors
    /// [`Error::Certificate`] if it is malformed, or if this program did not create it.
    pub fn read(der: &[u8]) -> Result<Certificate, Error> {
        let (uri, valid_from_s, expires_s) = fields(der).ok_or(Error::Certificate)?;
        let (cluster, path) = Identity::split_uri(uri).ok_or(Error::Certificate)?;
        let identity = match path {
            AUTHORITY => None,
            path => Some(path.parse().map_err(|_| Error::Certificate)?),
        };
        // Certificates are valid a little earlier, for machines whose clocks are behind.
        let issued_s = valid_from_s.saturating_add(CLOCKS_DIFFER_MAX.as_secs());
        Ok(Certificate { cluster, identity, issued_s, expires_s })
    }

    /// When it was issued or last renewed.
    pub fn renewed_s(&self) -> u64 {
        let lifetime = self.identity.as_ref().map(Identity::certificate_lifetime);
        self.issued_s.max(lifetime.map_or(0, |lifetime| self.expires_s.saturating_sub(lifetime.as_secs())))
    }

    /// When it should be replaced: after half of its time.
    pub fn renew_at_s(&self) -> u64 {
        self.renewed_s() + self.expires_s.saturating_sub(self.renewed_s()) / 2
    }
}

/// The SHA-256 of a certificate.
pub fn fingerprint(der: &[u8]) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(ring::digest::digest(&ring::digest::SHA256, der).as_ref());
    hash
}

/// Values in the Distinguished Encoding Rules: a tag, a length and the content.
struct Values<'a>(&'a [u8]);

impl<'a> Values<'a> {
    fn next(&mut self) -> Option<(u8, &'a [u8])> {
        let (&tag, rest) = self.0.split_first()?;
        let (&first, rest) = rest.split_first()?;
        let (length, rest) = match first {
            0..=0x7f => (usize::from(first), rest),
            0x81..=0x83 => {
                let (digits, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
                (digits.iter().fold(0, |length, digit| length << 8 | usize::from(*digit)), rest)
            }
            _ => return None,
        };
        let (content, rest) = rest.split_at_checked(length)?;
        self.0 = rest;
        Some((tag, content))
    }

    fn expect(&mut self, tag: u8) -> Option<&'a [u8]> {
        self.next().filter(|(found, _)| *found == tag).map(|(_, content)| content)
    }
}

/// The URI of the holder, and the time in which the certificate is valid.
fn fields(der: &[u8]) -> Option<(&str, u64, u64)> {
    let mut certificate = Values(Values(der).expect(SEQUENCE)?);
    let mut content = Values(certificate.expect(SEQUENCE)?);
    // Serial number, algorithm and issuer come first.
    for tag in [VERSION, INTEGER, SEQUENCE, SEQUENCE] {
        content.expect(tag)?;
    }
    let mut validity = Values(content.expect(SEQUENCE)?);
    let (from, until) = (seconds(validity.next()?)?, seconds(validity.next()?)?);
    // The subject and its key.
    for tag in [SEQUENCE, SEQUENCE] {
        content.expect(tag)?;
    }
    let mut extensions = Values(Values(content.expect(EXTENSIONS)?).expect(SEQUENCE)?);
    loop {
        let mut extension = Values(extensions.expect(SEQUENCE)?);
        let is_names = extension.expect(OBJECT_ID)? == SUBJECT_ALTERNATIVE_NAME;
        let names = match extension.next()? {
            (BOOLEAN, _) => extension.expect(OCTET_STRING)?,
            (_, names) => names,
        };
        if is_names {
            let mut names = Values(Values(names).expect(SEQUENCE)?);
            loop {
                if let (URI, uri) = names.next()? {
                    return Some((std::str::from_utf8(uri).ok()?, from, until));
                }
            }
        }
    }
}

/// One part of any certificate's subject.
pub(crate) fn subject<'a>(der: &'a [u8], part: &[u8]) -> Option<&'a str> {
    let mut content = Values(Values(Values(der).expect(SEQUENCE)?).expect(SEQUENCE)?);
    // Serial number, algorithm, issuer and validity come first.
    for tag in [VERSION, INTEGER, SEQUENCE, SEQUENCE, SEQUENCE] {
        content.expect(tag)?;
    }
    let mut subject = Values(content.expect(SEQUENCE)?);
    loop {
        let mut attribute = Values(Values(subject.expect(SET)?).expect(SEQUENCE)?);
        if attribute.expect(OBJECT_ID)? == part {
            return std::str::from_utf8(attribute.next()?.1).ok();
        }
    }
}

/// `991231235959Z`, or with a year of four digits.
fn seconds((tag, text): (u8, &[u8])) -> Option<u64> {
    let text = std::str::from_utf8(text).ok()?.strip_suffix('Z')?;
    let (year, rest) = match tag {
        UTC_TIME => {
            let (year, rest) = text.split_at_checked(2)?;
            let year: i32 = year.parse().ok()?;
            (if year < 50 { 2000 + year } else { 1900 + year }, rest)
        }
        GENERALIZED_TIME => {
            let (year, rest) = text.split_at_checked(4)?;
            (year.parse().ok()?, rest)
        }
        _ => return None,
    };
    let part = |index: usize| rest.get(2 * index..2 * index + 2)?.parse::<u8>().ok();
    let date = Date::from_calendar_date(year, Month::try_from(part(0)?).ok()?, part(1)?).ok()?;
    let moment: OffsetDateTime = date.with_hms(part(2)?, part(3)?, part(4)?).ok()?.assume_utc();
    u64::try_from(moment.unix_timestamp()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Clock;
    use crate::credentials::provider;
    use crate::verifier::Verifier;
    use crate::{Authority, PrivateKey, Request};
    use rustls::pki_types::UnixTime;
    use std::sync::Arc;
    use std::time::Duration;
    use types::{NodeId, Trust};

    /// Guards against a panic when somebody sends a damaged certificate, and against reading one wrongly.
    #[test]
    fn damaged_certificates_are_refused() {
        let now_s = 1_800_000_000;
        let authority = Authority::create(ClusterId(7), now_s).unwrap();
        let key = PrivateKey::generate().unwrap();
        let identity = Identity::Node(NodeId(3));
        let (public_key, valid) = (key.public_key(), Duration::from_secs(1000));
        let request = Request { identity: &identity, public_key, hosts: &["10.0.0.1".to_owned()], valid };
        let der = authority.sign(&request, now_s).unwrap();
        let read = Certificate::read(&der).unwrap();
        assert_eq!(read.identity, Some(identity));
        assert_eq!((read.cluster, read.issued_s, read.expires_s), (ClusterId(7), now_s, now_s + 1000));
        assert_eq!(read.renew_at_s(), now_s + 500);
        assert_eq!(Certificate::read(authority.certificate()).unwrap().identity, None);
        let trust = Arc::new(Trust { authorities: vec![authority.certificate().to_vec().into()], ..Trust::default() });
        let verifier = Verifier::new(trust, provider(), Clock::default()).unwrap();
        let check =
            |der: Vec<u8>| verifier.check(&[der.into()], UnixTime::since_unix_epoch(Duration::from_secs(now_s)));
        assert_eq!(check(der.clone()).unwrap(), read);
        for at in 0..der.len() {
            let mut damaged = der.clone();
            damaged[at] ^= 0x81;
            // Others may read it before its signature is checked.
            let _no_panic = Certificate::read(&damaged);
            assert!(check(damaged).is_err(), "damaged at {at}");
            assert!(Certificate::read(&der[..at]).is_err(), "cut at {at}");
        }
    }

    #[test]
    fn times_of_both_forms_are_read() {
        assert_eq!(seconds((UTC_TIME, b"700101000001Z")), Some(1));
        assert_eq!(seconds((GENERALIZED_TIME, b"20500101000000Z")), Some(2_524_608_000));
        assert_eq!(seconds((UTC_TIME, b"701301000001Z")), None);
        assert_eq!(seconds((UTC_TIME, b"7001010000Z")), None);
    }
}
