//! The certificate authority of a cluster, and the certificates that each member signs for itself with it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, GeneralSubtree,
    IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints, PKCS_ECDSA_P256_SHA256, date_time_ymd,
};
use rustls::RootCertStore;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};

use super::domains::Domains;

/// All certificates begin in this year, so that a wrong clock never makes one that is not valid yet.
const FIRST_YEAR: i32 = 2019;
/// An authority ends in this year. Applications have a copy of it, so it must not end by itself.
const LAST_YEAR: i32 = 2100;
/// How many earlier authorities a client may still trust. rustls follows chains of at most six.
const MAX_CROSS_CERTIFICATES: usize = 5;
const BEGIN_CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----";
/// The starts of the two lines after the key that hold the [`Limits`].
const PERMITTED_LINE: &str = "Permitted domains: ";
const IN_USE_LINE: &str = "Domains in use: ";

/// An authority with its key.
pub struct Authority {
    key: KeyPair,
    /// Its own certificate (PEM).
    root: String,
    /// Its certificate by the authority before it, that one's by its predecessor, and so on (PEM). Servers send them,
    /// so that applications and HAProxy go on with an old `root.crt`.
    cross: Vec<String>,
    /// `None` in an authority of version 0.1.0, which can sign for any name.
    limits: Option<Limits>,
}

/// The host names of an authority.
struct Limits {
    /// The name constraints of its certificate.
    permitted: Domains,
    /// Those that the clients of earlier authorities permit too. They refuse a certificate with any other name.
    in_use: Domains,
}

impl Authority {
    /// Creates an authority for these hosts. Clients that trust the `former` one trust it too.
    pub fn new<'a>(former: Option<&Self>, hosts: impl IntoIterator<Item = &'a str>) -> anyhow::Result<Self> {
        let key = new_key()?;
        let limits = if let Some(before) = former.and_then(|former| former.limits.as_ref()) {
            Limits { permitted: before.permitted.widened(hosts), in_use: before.in_use.clone() }
        } else {
            let domains = Domains::around(hosts);
            Limits { permitted: domains.clone(), in_use: domains }
        };
        let mut parameters = parameters(&key);
        parameters.name_constraints = Some(NameConstraints {
            permitted_subtrees: limits.permitted.iter().cloned().map(GeneralSubtree::DnsName).collect(),
            excluded_subtrees: Vec::new(),
        });
        let root = parameters.self_signed(&key)?.pem();
        let mut cross = Vec::new();
        if let Some(former) = former {
            parameters.use_authority_key_identifier_extension = true;
            cross.push(parameters.signed_by(&key, &former.issuer())?.pem());
            cross.extend(former.cross.iter().take(MAX_CROSS_CERTIFICATES - 1).cloned());
        }
        Ok(Self { key, root, cross, limits: Some(limits) })
    }

    /// Reads the result of [`Self::text`].
    pub fn read(text: &str) -> anyhow::Result<Self> {
        let mut parts = text.split(BEGIN_CERTIFICATE);
        let key =
            KeyPair::from_pem(parts.next().unwrap_or_default()).context("it does not begin with a key")?;
        let mut certificates = parts.map(|part| format!("{BEGIN_CERTIFICATE}{}\n", part.trim_end()));
        let root = certificates.next().context("it has no certificate")?;
        let der = CertificateDer::from_pem_slice(root.as_bytes())?;
        ensure!(has_id(&der, &key), "it was not created by matriarch");
        let line = |start: &str| text.lines().find_map(|line| line.strip_prefix(start)).map(Domains::read);
        let limits = line(PERMITTED_LINE)
            .zip(line(IN_USE_LINE))
            .map(|(permitted, in_use)| Limits { permitted, in_use });
        Ok(Self { key, root, cross: certificates.collect(), limits })
    }

    /// Returns the key, the domains, and all certificates (PEM).
    pub fn text(&self) -> String {
        let lines = |it: &Limits| format!("{PERMITTED_LINE}{}\n{IN_USE_LINE}{}\n", it.permitted, it.in_use);
        let limits = self.limits.as_ref().map(lines).unwrap_or_default();
        self.key.serialize_pem() + &limits + &self.root + &self.cross.concat()
    }

    /// True if its certificate permits this host.
    pub fn permits(&self, host: &str) -> bool {
        self.limits.as_ref().is_none_or(|limits| limits.permitted.covers(host))
    }

    /// True if members may put this host into their certificates.
    pub fn signs_for(&self, host: &str) -> bool {
        self.limits.as_ref().is_none_or(|limits| limits.in_use.covers(host))
    }

    /// Lets members use each permitted name. Clients whose `root.crt` does not permit it then refuse them.
    pub fn use_all_names(&mut self) {
        if let Some(limits) = &mut self.limits {
            limits.in_use = limits.permitted.clone();
        }
    }

    /// The certificate that clients trust (PEM).
    pub fn root(&self) -> &str {
        &self.root
    }

    /// A short text that differs for each authority.
    pub fn id(&self) -> String {
        id(&self.key)
    }

    /// True if this authority has replaced `earlier`, directly or through others. Clients of `earlier` then trust it.
    pub fn follows(&self, earlier: &Self) -> bool {
        let names = |certificate: &String| {
            CertificateDer::from_pem_slice(certificate.as_bytes()).is_ok_and(|der| has_id(&der, &earlier.key))
        };
        self.id() != earlier.id() && self.cross.iter().any(names)
    }

    /// Returns a new key, and its certificate for these host names and addresses with its chain (PEM). `end` is the
    /// time since 1970.
    pub fn issue(&self, member: &str, names: &BTreeSet<String>, end: Duration) -> anyhow::Result<String> {
        let key = new_key()?;
        let mut parameters = CertificateParams::new(Vec::from_iter(names.iter().cloned()))?;
        parameters.distinguished_name = common_name(member);
        (parameters.not_before, parameters.not_after) =
            (date_time_ymd(FIRST_YEAR, 1, 1), date_time_ymd(1970, 1, 1) + end);
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        parameters.use_authority_key_identifier_extension = true;
        Ok(parameters.signed_by(&key, &self.issuer())?.pem() + &self.cross.concat() + &key.serialize_pem())
    }

    /// Checks that a result of [`Self::issue`] is of this authority, has the names, and is valid at `time` since 1970.
    pub fn check(&self, issued: &str, names: &BTreeSet<String>, time: Duration) -> anyhow::Result<()> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(self.root.as_bytes())?)?;
        let provider = Arc::new(matriarch_dcs::tls::provider());
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build()?;
        let certificate = CertificateDer::from_pem_slice(issued.as_bytes())?;
        // A clock that is far behind must not replace a certificate that the other hosts accept.
        let first = Duration::from_secs(date_time_ymd(FIRST_YEAR, 1, 1).unix_timestamp().unsigned_abs());
        let time = UnixTime::since_unix_epoch(time.max(first));
        for name in names {
            verifier.verify_server_cert(
                &certificate,
                &[],
                &ServerName::try_from(name.as_str())?,
                &[],
                time,
            )?;
        }
        Ok(())
    }

    fn issuer(&self) -> Issuer<'static, &KeyPair> {
        Issuer::new(parameters(&self.key), &self.key)
    }
}

/// Each login with TLS signs and verifies with these keys. OpenSSL 3.0 and ring have fast code for P-256, but not for
/// P-384, which is the default of rcgen.
fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

/// The fields of an authority's certificate that follow from its key, so the certificate need not be parsed.
fn parameters(key: &KeyPair) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = common_name(&format!("matriarch authority {}", id(key)));
    (parameters.not_before, parameters.not_after) =
        (date_time_ymd(FIRST_YEAR, 1, 1), date_time_ymd(LAST_YEAR, 1, 1));
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    parameters
}

fn common_name(text: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    // X.509 allows 64 characters.
    name.push(DnType::CommonName, text.chars().take(64).collect::<String>());
    name
}

/// True if the subject or the issuer of the certificate is the authority with this key.
fn has_id(certificate: &[u8], key: &KeyPair) -> bool {
    let id = id(key);
    certificate.windows(id.len()).any(|part| part == id.as_bytes())
}

fn id(key: &KeyPair) -> String {
    matriarch_api::identity::fingerprint(key.public_key_raw())
        .iter()
        .take(8)
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

    fn names(list: &[&str]) -> BTreeSet<String> {
        list.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn a_certificate_is_checked_for_its_authority_its_names_and_its_end() {
        let authority = Authority::read(&Authority::new(None, ["db1"]).unwrap().text()).unwrap();
        let own = names(&["10.0.0.1", "db1", "fd00::1"]);
        let issued = authority.issue("n1", &own, 60 * YEAR).unwrap();
        authority.check(&issued, &own, 59 * YEAR).unwrap();
        authority.check(&issued, &own, Duration::ZERO).unwrap();
        authority.check(&issued, &own, 61 * YEAR).unwrap_err();
        authority.check(&issued, &names(&["db2"]), 59 * YEAR).unwrap_err();
        Authority::new(Some(&authority), []).unwrap().check(&issued, &own, 59 * YEAR).unwrap_err();
    }

    /// True if a client of OpenSSL with the certificate of `trusted` accepts one by `signer` for these names.
    fn openssl_accepts(trusted: &Authority, signer: &Authority, hosts: &[&str]) -> bool {
        let dir = tempfile::tempdir().unwrap();
        let [server, root] = ["server.pem", "root.crt"].map(|name| dir.path().join(name));
        std::fs::write(&server, signer.issue("n1", &names(hosts), 120 * YEAR).unwrap()).unwrap();
        std::fs::write(&root, trusted.root()).unwrap();
        let mut verify = std::process::Command::new("openssl");
        verify.args(["verify", "-x509_strict", "-purpose", "sslserver", "-CAfile"]).arg(&root);
        verify.arg("-untrusted").args([&server, &server]).output().unwrap().status.success()
    }

    #[test]
    fn openssl_trusts_the_newest_authority_by_each_earlier_one() {
        let mut all = Vec::new();
        for _ in 0..MAX_CROSS_CERTIFICATES + 2 {
            all.push(Authority::read(&Authority::new(all.last(), ["db1"]).unwrap().text()).unwrap());
        }
        for (index, authority) in all.iter().enumerate() {
            assert_eq!(openssl_accepts(authority, all.last().unwrap(), &["db1"]), index > 0, "{index}");
        }
    }

    #[test]
    fn no_client_accepts_a_certificate_for_another_site() {
        let authority = Authority::new(None, ["db1.example.com", "10.0.0.1"]).unwrap();
        for (host, is_own) in [("db4.example.com", true), ("10.9.9.9", true), ("www.example.org", false)] {
            assert_eq!(openssl_accepts(&authority, &authority, &["localhost", host]), is_own, "{host}");
            let issued = authority.issue("n1", &names(&[host]), 60 * YEAR).unwrap();
            assert_eq!(authority.check(&issued, &names(&[host]), 59 * YEAR).is_ok(), is_own, "{host}");
        }
    }

    #[test]
    fn a_new_name_waits_until_the_clients_have_the_new_authority() {
        let (first, name) = (Authority::new(None, ["db1"]).unwrap(), "db.example.org");
        let second = Authority::new(Some(&first), [name]).unwrap();
        let mut third = Authority::read(&Authority::new(Some(&second), []).unwrap().text()).unwrap();
        assert!(
            !first.permits(name) && third.permits(name) && !third.signs_for(name) && third.signs_for("db2")
        );
        third.use_all_names();
        assert!(Authority::read(&third.text()).unwrap().signs_for(name));
        assert!(
            openssl_accepts(&second, &third, &["db1", name])
                && !openssl_accepts(&first, &third, &["db1", name])
        );
    }

    #[test]
    fn the_authorities_of_all_releases_are_read() {
        let formats = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../chaos/tests/formats");
        let sample = std::fs::read_to_string(formats.join("0.2.0/authority")).unwrap();
        let limited = Authority::read(&sample).unwrap();
        assert!(limited.text() == sample && limited.signs_for("db2") && !limited.permits("example.org"));
        let is_old = |line: &&str| !line.starts_with(PERMITTED_LINE) && !line.starts_with(IN_USE_LINE);
        let old = Authority::read(&Vec::from_iter(sample.lines().filter(is_old)).join("\n")).unwrap();
        let next = Authority::new(Some(&old), ["proxy"]).unwrap();
        assert!(old.signs_for("example.org") && next.signs_for("proxy") && !next.permits("example.org"));
    }

    #[test]
    fn an_authority_follows_only_those_that_it_has_replaced() {
        let first = Authority::new(None, ["db1"]).unwrap();
        let [second, rival] = [(); 2].map(|()| Authority::new(Some(&first), []).unwrap());
        let third = Authority::new(Some(&second), []).unwrap();
        assert!(second.follows(&first) && third.follows(&first) && third.follows(&second));
        assert!(!first.follows(&second) && !second.follows(&second) && !third.follows(&rival));
    }

    #[test]
    fn another_authority_is_refused() {
        let key = KeyPair::generate().unwrap();
        let foreign = key.serialize_pem() + &CertificateParams::default().self_signed(&key).unwrap().pem();
        for text in [foreign.as_str(), "", "garbage", &key.serialize_pem()] {
            assert!(Authority::read(text).is_err(), "{text}");
        }
    }
}
