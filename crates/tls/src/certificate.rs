//! Reads what matters from a certificate: whose it is, and how long it is valid.
//!
//! rustls checks signatures and chains, and then only tells that they are right. So the fields are read here.

use crate::Error;
use crate::clock::CLOCKS_DIFFER_MAX;
use crate::identity::{AUTHORITY, Identity};
use der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use der::{Decode, Reader, SliceReader, Tag, TagNumber, Tagged};
use types::ClusterId;

// Positions in the signed part of a certificate (RFC 5280, section 4.1).
const VALIDITY: usize = 4;
const SUBJECT: usize = 5;
const EXTENSIONS: usize = 7;

/// Within the alternative names.
const URI: Tag = Tag::ContextSpecific { constructed: false, number: TagNumber(6) };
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
        let fields = signed_fields(der).ok_or(Error::Certificate)?;
        let (valid_from_s, expires_s) = validity_s(&fields).ok_or(Error::Certificate)?;
        let uri = holder_uri(&fields).ok_or(Error::Certificate)?;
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

fn items(sequence: AnyRef<'_>) -> Option<Vec<AnyRef<'_>>> {
    sequence.decode_as().ok()
}

fn signed_fields(certificate: &[u8]) -> Option<Vec<AnyRef<'_>>> {
    items(*items(AnyRef::from_der(certificate).ok()?)?.first()?)
}

/// The value of the first extension or attribute with this ID. Each of them begins with its ID, and ends with its value.
fn value_of<'a>(id: &[u8], entries: impl IntoIterator<Item = AnyRef<'a>>) -> Option<&'a [u8]> {
    let has_id = |entry: &Vec<AnyRef<'_>>| entry.first().is_some_and(|first| first.value() == id);
    Some(entries.into_iter().filter_map(items).find(has_id)?.last()?.value())
}

/// From when and until when the certificate is valid.
fn validity_s(fields: &[AnyRef<'_>]) -> Option<(u64, u64)> {
    let [from, until] = items(*fields.get(VALIDITY)?)?[..] else { return None };
    Some((seconds(from)?, seconds(until)?))
}

/// Times from 2050 on have another form.
fn seconds(time: AnyRef<'_>) -> Option<u64> {
    let since_1970 = match time.tag() {
        Tag::UtcTime => time.decode_as::<UtcTime>().ok()?.to_unix_duration(),
        _ => time.decode_as::<GeneralizedTime>().ok()?.to_unix_duration(),
    };
    Some(since_1970.as_secs())
}

/// The first URI among the alternative names.
fn holder_uri<'a>(fields: &[AnyRef<'a>]) -> Option<&'a str> {
    let extensions = Vec::<AnyRef<'_>>::from_der(fields.get(EXTENSIONS)?.value()).ok()?;
    let names = Vec::<AnyRef<'_>>::from_der(value_of(SUBJECT_ALTERNATIVE_NAME, extensions)?).ok()?;
    str::from_utf8(names.iter().find(|name| name.tag() == URI)?.value()).ok()
}

/// One part of any certificate's subject.
pub(crate) fn subject<'a>(der: &'a [u8], part: &[u8]) -> Option<&'a str> {
    // A subject is a sequence of sets of attributes. Almost always, a set has only one.
    let sets = items(*signed_fields(der)?.get(SUBJECT)?)?;
    let attributes = sets.into_iter().filter_map(|set| SliceReader::new(set.value()).ok()?.decode().ok());
    str::from_utf8(value_of(part, attributes)?).ok()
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
        assert!(Certificate::read(b"\x30\x0a\x30\x88\xff\xff\xff\xff\xff\xff\xff\xf6").is_err(), "a length near 2^64");
    }

    #[test]
    fn times_of_both_forms_are_read() {
        let seconds = |der: &[u8]| seconds(AnyRef::from_der(der).unwrap());
        assert_eq!(seconds(b"\x18\x1399991231235959-0100"), None);
        assert_eq!(seconds(b"\x17\x0d700101000001Z"), Some(1));
        assert_eq!(seconds(b"\x18\x0f20500101000000Z"), Some(2_524_608_000));
        assert_eq!(seconds(b"\x17\x0d701301000001Z"), None);
        assert_eq!(seconds(b"\x17\x0b7001010000Z"), None);
    }
}
