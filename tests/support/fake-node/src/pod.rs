//! A pod's certificate, in a volume that is updated as the kubelet does it.

use crate::TestPki;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    SanType, SignatureAlgorithm,
};
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

pub const POD_URI: &str = "spiffe://cluster.local/ns/shop/sa/api";
pub use rcgen::{PKCS_ECDSA_P256_SHA256, PKCS_RSA_SHA256};

impl TestPki {
    /// Replaces the pod's files by a new key in PKCS #1 or SEC 1, and a certificate of one hour that was issued `age_minutes` ago.
    /// The certificate has no subject, and an intermediate and the root follow it. Returns the paths of certificate and key.
    pub fn update_pod_volume(&self, algorithm: &'static SignatureAlgorithm, age_minutes: u64) -> (PathBuf, PathBuf) {
        let mut authority = CertificateParams::default();
        authority.distinguished_name.push(DnType::CommonName, "mesh");
        authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let authority_key = KeyPair::generate().unwrap();
        let intermediate = authority.signed_by(&authority_key, &self.issuer).unwrap().pem();

        let (mut params, key) = (CertificateParams::default(), KeyPair::generate_for(algorithm).unwrap());
        params.distinguished_name = DistinguishedName::new();
        params.subject_alt_names = vec![SanType::URI(POD_URI.try_into().unwrap())];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        params.not_before =
            rcgen::date_time_ymd(1970, 1, 1) + UNIX_EPOCH.elapsed().unwrap() - Duration::from_secs(60 * age_minutes);
        params.not_after = params.not_before + Duration::from_secs(3_600);
        let own = params.signed_by(&key, &Issuer::new(authority, authority_key)).unwrap().pem();

        let volume = self.folder.path();
        let version = tempfile::tempdir_in(volume).unwrap().keep();
        fs::write(version.join("tls.crt"), own + &intermediate + &fs::read_to_string(self.ca_path()).unwrap()).unwrap();
        fs::write(version.join("pkcs8"), key.serialize_pem()).unwrap();
        let convert = ["pkey", "-traditional", "-in", "pkcs8", "-out", "tls.key"];
        assert!(Command::new("openssl").args(convert).current_dir(&version).status().unwrap().success());
        fs::set_permissions(version.join("tls.key"), fs::Permissions::from_mode(0o600)).unwrap();
        symlink(&version, volume.join("..data_tmp")).unwrap();
        fs::rename(volume.join("..data_tmp"), volume.join("..data")).unwrap();
        for name in ["tls.crt", "tls.key"].into_iter().filter(|name| !volume.join(name).exists()) {
            symlink(format!("..data/{name}"), volume.join(name)).unwrap();
        }
        (volume.join("tls.crt"), volume.join("tls.key"))
    }
}
