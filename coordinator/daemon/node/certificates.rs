//! Finds out when the certificates of this node expire, for an alert.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use config::{NodeConfig, StoreConfig};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use x509_cert::Certificate;
use x509_cert::der::Decode as _;

/// A certificate file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CertificateFile {
    /// A certificate with its chain. It expires when the first of them expires.
    Chain(PathBuf),
    /// Certificate authorities. Such a file often still has old ones, so the latest expiry counts.
    Authorities(PathBuf),
}

/// Returns the certificate files that the node's configuration names.
pub fn configured(node: &NodeConfig) -> Vec<CertificateFile> {
    let (cert, cacert) = match &node.store {
        Some(StoreConfig::Etcd(etcd)) => (etcd.cert.as_ref(), etcd.cacert.as_ref()),
        Some(StoreConfig::Raft(raft)) => raft.tls.as_ref().map(|tls| (&tls.cert, &tls.cacert)).unzip(),
        None => (None, None),
    };
    let chains = [node.restapi.certfile.as_ref(), node.ctl.certfile.as_ref(), cert];
    let authorities = [node.restapi.cafile.as_ref(), node.ctl.cacert.as_ref(), cacert];
    let chains = chains.into_iter().flatten().cloned().map(CertificateFile::Chain);
    chains.chain(authorities.into_iter().flatten().cloned().map(CertificateFile::Authorities)).collect()
}

/// Returns when each file expires, in seconds since 1970. Files that cannot be read are left out.
pub fn expiry_times(files: &[CertificateFile]) -> BTreeMap<String, u64> {
    let end = |file: &CertificateFile| match file {
        CertificateFile::Chain(path) => Some((path.display().to_string(), expiry_of_each(path).min()?)),
        CertificateFile::Authorities(path) => Some((path.display().to_string(), expiry_of_each(path).max()?)),
    };
    // One file can be both. The chains are inserted last, so the earlier expiry counts.
    files.iter().rev().filter_map(end).collect()
}

fn expiry_of_each(path: &Path) -> impl Iterator<Item = u64> {
    let found = CertificateDer::pem_file_iter(path).into_iter().flatten().map_while(Result::ok);
    let read = found.filter_map(|der| Certificate::from_der(&der).ok());
    read.map(|certificate| certificate.tbs_certificate.validity.not_after.to_unix_duration().as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ending_in(year: i32) -> String {
        let mut parameters = rcgen::CertificateParams::new(["n1".to_owned()]).unwrap();
        parameters.not_after = rcgen::date_time_ymd(year, 1, 1);
        parameters.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().pem()
    }

    #[test]
    fn a_chain_ends_with_its_first_certificate_and_authorities_with_their_last() {
        let directory = tempfile::tempdir().unwrap();
        let (path, absent) = (directory.path().join("both.pem"), directory.path().join("absent.pem"));
        std::fs::write(&path, ending_in(2060) + &ending_in(2030)).unwrap();
        let (chain, authorities) = (CertificateFile::Chain(path.clone()), CertificateFile::Authorities(path));
        let times = |files: &[CertificateFile]| expiry_times(files).into_values().collect::<Vec<_>>();
        assert_eq!(times(&[chain.clone(), CertificateFile::Chain(absent)]), [1_893_456_000]);
        assert_eq!(times(std::slice::from_ref(&authorities)), [2_840_140_800]);
        assert_eq!(times(&[chain, authorities]), [1_893_456_000]);
    }
}
