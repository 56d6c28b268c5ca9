//! The certificate authority of a service mesh. It issues workloads' certificates in the shapes of SPIRE, Istio and
//! cert-manager's csi-driver-spiffe with their default settings.

use crate::error::{ErrorContext, Result};
use crate::pki::TestCredentials;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PKCS_RSA_SHA256, SanType, date_time_ymd,
};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

const HOUR: Duration = Duration::from_secs(3_600);
/// A certificate is valid from this long before it was issued.
const BACKDATED_BY: Duration = Duration::from_secs(10);

/// The product whose certificates are imitated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MeshProduct {
    /// P-256. All workloads have the same subject, and an authority has the URI of its trust domain.
    Spire,
    /// RSA with 2,048 bits. A workload has no subject, so its URI is critical. Its chain ends with the root.
    Istio,
    /// P-256. A workload has no subject.
    CertManager,
}

/// A root or an intermediate authority. Its key is only in memory.
pub struct MeshAuthority {
    product: MeshProduct,
    domain: String,
    issuer: Issuer<'static, KeyPair>,
    root_pem: String,
    /// The certificates between a workload's and the root.
    intermediates_pem: String,
}

impl MeshAuthority {
    /// Creates the root of a trust domain.
    pub fn create(product: MeshProduct, domain: &str) -> Result<MeshAuthority> {
        let (params, key) = (authority_params(product, domain)?, generate_key(product)?);
        let (root_pem, domain) = (params.self_signed(&key)?.pem(), domain.to_owned());
        let issuer = Issuer::new(params, key);
        Ok(MeshAuthority { product, domain, issuer, root_pem, intermediates_pem: String::new() })
    }

    /// Creates an authority below this one.
    pub fn create_intermediate(&self) -> Result<MeshAuthority> {
        let (mut params, key) = (authority_params(self.product, &self.domain)?, generate_key(self.product)?);
        params.distinguished_name.push(DnType::OrganizationalUnitName, "intermediate");
        params.use_authority_key_identifier_extension = true;
        Ok(MeshAuthority {
            product: self.product,
            domain: self.domain.clone(),
            root_pem: self.root_pem.clone(),
            intermediates_pem: params.signed_by(&key, &self.issuer)?.pem() + &self.intermediates_pem,
            issuer: Issuer::new(params, key),
        })
    }

    /// The root's certificate.
    pub fn root_pem(&self) -> &str {
        &self.root_pem
    }

    /// Writes the root's certificate to `file`, and returns the section of a node's configuration that trusts it.
    pub fn write_root_and_get_toml(&self, file: &Path) -> Result<String> {
        fs::write(file, &self.root_pem).context(file.display())?;
        Ok(format!("[tls.workloads]\n{:?} = {file:?}\n", self.domain))
    }

    /// Issues a certificate for an hour, with any URIs. Writes its chain to `{prefix}.crt`, and its key to `{prefix}.key`.
    pub fn issue(&self, uris: &[&str], prefix: &Path) -> Result<TestCredentials> {
        let (mut params, key) = (base_params(uris, HOUR)?, generate_key(self.product)?);
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        if self.product == MeshProduct::Spire {
            params.key_usages.push(KeyUsagePurpose::KeyAgreement);
            params.distinguished_name.push(DnType::CountryName, "US");
            params.distinguished_name.push(DnType::OrganizationName, "SPIRE");
        }
        let root = if self.product == MeshProduct::Istio { self.root_pem.as_str() } else { "" };
        let files = TestCredentials { cert: prefix.with_extension("crt"), key: prefix.with_extension("key") };
        fs::write(&files.cert, params.signed_by(&key, &self.issuer)?.pem() + &self.intermediates_pem + root)?;
        fs::write(&files.key, key.serialize_pem())?;
        fs::set_permissions(&files.key, Permissions::from_mode(0o600))?;
        Ok(files)
    }
}

fn generate_key(product: MeshProduct) -> Result<KeyPair> {
    Ok(KeyPair::generate_for(match product {
        MeshProduct::Istio => &PKCS_RSA_SHA256,
        MeshProduct::Spire | MeshProduct::CertManager => &PKCS_ECDSA_P256_SHA256,
    })?)
}

fn authority_params(product: MeshProduct, domain: &str) -> Result<CertificateParams> {
    let (mut params, organization) = match product {
        MeshProduct::Spire => (base_params(&[&format!("spiffe://{domain}")], 24 * HOUR)?, "SPIFFE"),
        MeshProduct::Istio | MeshProduct::CertManager => (base_params(&[], 90 * 24 * HOUR)?, domain),
    };
    params.distinguished_name.push(DnType::OrganizationName, organization);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

/// Without a subject. rcgen marks the URIs as critical while it stays empty (RFC 5280 §4.1.2.6).
fn base_params(uris: &[&str], lifetime: Duration) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(vec![])?;
    params.distinguished_name = DistinguishedName::new();
    for uri in uris {
        params.subject_alt_names.push(SanType::URI((*uri).try_into()?));
    }
    let now = date_time_ymd(1970, 1, 1) + UNIX_EPOCH.elapsed().context("clock")?;
    (params.not_before, params.not_after) = (now - BACKDATED_BY, now + lifetime);
    Ok(params)
}
