//! Connections with an operator's own certificates.

#![allow(clippy::unwrap_used, reason = "what fails here fails the test")]

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use std::path::{Path, PathBuf};
use tls::{CertificateFiles, FileAcceptor};

struct Authority(CertifiedIssuer<'static, KeyPair>);

/// rcgen is built without its feature for this.
fn write_pem(path: PathBuf, label: &str, der: &[u8]) -> PathBuf {
    let text = base64::Engine::encode(&base64::prelude::BASE64_STANDARD, der);
    std::fs::write(&path, format!("-----BEGIN {label}-----\n{text}\n-----END {label}-----\n")).unwrap();
    path
}

impl Authority {
    fn new() -> Authority {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Authority(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    /// The files of a holder who trusts `trusted`.
    fn issue(&self, directory: &Path, name: &str, trusted: &Authority) -> CertificateFiles {
        let (mut params, key) =
            (CertificateParams::new(["localhost".to_owned()]).unwrap(), KeyPair::generate().unwrap());
        params.distinguished_name.remove(DnType::CommonName);
        params.distinguished_name.push(DnType::OrganizationName, "not the name");
        params.distinguished_name.push(DnType::CommonName, name);
        let write =
            |extension, label, der: &[u8]| write_pem(directory.join(name).with_extension(extension), label, der);
        let certificate = write("pem", "CERTIFICATE", params.signed_by(&key, &self.0).unwrap().der());
        let own = Some((certificate, write("key", "PRIVATE KEY", &key.serialize_der())));
        CertificateFiles { own, authority: Some(write("ca", "CERTIFICATE", trusted.0.der())) }
    }
}

/// The client's name; `None` if the handshake fails.
async fn connect(server: &FileAcceptor, client: &CertificateFiles) -> Option<Option<String>> {
    let (near, far) = tokio::io::duplex(64 << 10);
    let (accepted, connected) = tokio::join!(server.accept(near, false), client.connect("localhost", far));
    connected.and(accepted).ok().map(|(_, holder)| holder.map(|holder| holder.user))
}

#[tokio::test]
async fn only_the_trusted_authority_names_clients() {
    let (directory, ours, theirs) = (tempfile::tempdir().unwrap(), Authority::new(), Authority::new());
    let server = FileAcceptor::new(ours.issue(directory.path(), "server", &ours)).unwrap();
    let (ann, eve) = (ours.issue(directory.path(), "ann", &ours), theirs.issue(directory.path(), "eve", &ours));
    assert_eq!(connect(&server, &ann).await, Some(Some("ann".to_owned())));
    assert_eq!(connect(&server, &CertificateFiles { own: None, ..ann.clone() }).await, Some(None));
    assert_eq!(connect(&server, &eve).await, None);

    // A file that is half written changes nothing. Complete ones count at once.
    std::fs::write(directory.path().join("server.pem"), "").unwrap();
    assert!(connect(&server, &ann).await.is_some());
    let replaced = ours.issue(directory.path(), "server", &theirs).authority.unwrap();
    std::fs::File::open(replaced).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    assert_eq!((connect(&server, &ann).await, connect(&server, &eve).await), (None, Some(Some("eve".to_owned()))));
}

#[tokio::test]
async fn files_may_begin_with_a_byte_order_mark() {
    let (directory, authority) = (tempfile::tempdir().unwrap(), Authority::new());
    let [server, ann] = ["server", "ann"].map(|name| authority.issue(directory.path(), name, &authority));
    for file in std::fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().path()) {
        let text = std::fs::read_to_string(&file).unwrap();
        std::fs::write(file, format!("\u{feff}{}", text.replace('\n', "\r\n"))).unwrap();
    }
    assert_eq!(connect(&FileAcceptor::new(server).unwrap(), &ann).await, Some(Some("ann".to_owned())));
}

#[test]
fn an_error_names_the_file() {
    let (directory, authority) = (tempfile::tempdir().unwrap(), Authority::new());
    let [a, b] = ["a", "b"].map(|name| authority.issue(directory.path(), name, &authority).own.unwrap());
    for (own, named) in [((a.0.clone(), b.1), "b.key its key?"), ((a.1.clone(), a.1), "a.key: it has no certificate")] {
        let error = FileAcceptor::new(CertificateFiles { own: Some(own), authority: None }).unwrap_err();
        assert!(error.contains(named), "{error}");
    }
}

/// Guards against refusing etcd's clients 3.5.0 to 3.5.7.
#[tokio::test]
async fn a_client_may_speak_tls_1_2() {
    let (directory, authority) = (tempfile::tempdir().unwrap(), Authority::new());
    let server = FileAcceptor::new(authority.issue(directory.path(), "server", &authority)).unwrap();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(authority.0.der().clone()).unwrap();
    let old = crate::old_client();
    let old =
        tokio_rustls::TlsConnector::from(std::sync::Arc::new(old.with_root_certificates(roots).with_no_client_auth()));
    let (near, far) = tokio::io::duplex(64 << 10);
    let (accepted, connected) =
        tokio::join!(server.accept(near, false), old.connect("localhost".try_into().unwrap(), far));
    connected.and(accepted).map(drop).unwrap();
}

/// Guards against a copy that can't read an etcd of those versions.
#[tokio::test]
#[allow(deprecated, reason = "the product uses this provider, too")]
async fn a_server_may_speak_tls_1_2() {
    use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
    let (directory, authority) = (tempfile::tempdir().unwrap(), Authority::new());
    let files = authority.issue(directory.path(), "server", &authority);
    let (chain, key) = files.own.as_ref().unwrap();
    let (chain, key) = (CertificateDer::from_pem_file(chain).unwrap(), PrivateKeyDer::from_pem_file(key).unwrap());
    let old = rustls::ServerConfig::builder_with_protocol_versions(&[&rustls::version::TLS12]).with_no_client_auth();
    let old = tokio_rustls::TlsAcceptor::from(std::sync::Arc::new(old.with_single_cert(vec![chain], key).unwrap()));
    let (near, far) = tokio::io::duplex(64 << 10);
    let (accepted, connected) = tokio::join!(old.accept(near), files.connect("localhost", far));
    connected.and(accepted).map(drop).unwrap();
}
