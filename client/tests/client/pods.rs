//! A program whose own certificate is a pod's.

use claviger_client::{Client, Config, Error, Files};
use claviger_fake_node::pod::{PKCS_ECDSA_P256_SHA256, PKCS_RSA_SHA256, POD_URI};
use claviger_fake_node::{NAME, TestPki, constant_script, start_open_fake_node};

#[tokio::test]
async fn client_takes_a_new_key_and_certificate_from_the_kubelet() {
    for (algorithm, label) in [(&PKCS_RSA_SHA256, "BEGIN RSA PRIVATE"), (&PKCS_ECDSA_P256_SHA256, "BEGIN EC PRIVATE")] {
        let pki = TestPki::new();
        let node = start_open_fake_node(&pki, 1, constant_script(|| Ok(7)));
        let (cert, key) = pki.update_pod_volume(algorithm, 61);
        assert!(std::fs::read_to_string(&key).unwrap().contains(label));
        let files = Files { ca: pki.ca_path(), cert, key };
        let client = Client::new(&Config::new(node.address.to_string().parse().unwrap(), files)).unwrap();
        assert_eq!(client.identity(), POD_URI);
        assert!(matches!(client.get_key(NAME).await, Err(Error::Denied { .. })), "it has expired");
        pki.update_pod_volume(algorithm, 1);
        assert_eq!(client.get_key(NAME).await.unwrap().revision, 7);
    }
}
