//! Fuzz targets: sequences of calls against a cluster without a network, and the files that the module reads.

use crate::attributes::number;
use crate::catalog::Catalog;
use crate::certificates::parse_file;
use crate::cluster::Cluster;
use crate::config::{Environment, parse_settings};
use crate::error::Result;
use crate::key::{KeyKind, KeyVersion, PublicKey, RsaNumbers};
use crate::mechanism::{Family, HASHES, MECHANISMS};
use crate::module::{Module, Purpose, SignResult};
use crate::sign::SignRequest;
use crate::token::Token;
use claviger_client::v1::{self, Algorithm};
use claviger_client::{PLAINTEXT_BYTES_MAX, message};
use cryptoki_sys::*;
use std::path::Path;

type Target = (&'static str, fn(&[u8]));

pub const TARGETS: &[Target] = &[("pkcs11-calls", |input| _ = run_calls(input)), ("pkcs11-files", fuzz_files)];

const SETTINGS: &str = "addr = 'node:1'\nca = 'ca.crt'\ntoken_file = 'token'\nlog = '/dev/null'\n";
const ALGORITHMS: [Algorithm; 6] = [
    Algorithm::EcSignP256Sha256,
    Algorithm::EcSignP521Sha512,
    Algorithm::RsaSign2048,
    Algorithm::RsaSignPss2048Sha256,
    Algorithm::RsaSignPkcs14096Sha512,
    Algorithm::EcSignEd25519,
];
const ATTRIBUTES: [CK_ATTRIBUTE_TYPE; 8] =
    [CKA_CLASS, CKA_LABEL, CKA_ID, CKA_SUBJECT, CKA_MODULUS, CKA_EC_POINT, CKA_VALUE, CKA_ALLOWED_MECHANISMS];

/// The first byte of each call in an input.
const OPEN: u8 = 0;
const SEARCH: u8 = 1;
const FETCH: u8 = 2;
const START_SIGNING: u8 = 3;
const UPDATE: u8 = 4;
const SIGN: u8 = 5;
const READ_ATTRIBUTES: u8 = 6;
const END_SEARCH: u8 = 7;
const LOGIN: u8 = 8;
const CLOSE: u8 = 9;
const CLOSE_ALL: u8 = 10;

/// Each seed but the first finds all private keys, and tries one mechanism with one of them.
pub fn seeds() -> Vec<Vec<u8>> {
    let with_length = |bytes: &[u8]| [&[bytes.len() as u8], bytes].concat();
    let digest_info = [&HASHES[0].digest_info_prefix()[..], &[7; 32]].concat();
    let mut seeds = vec![format!("{SETTINGS}keys = ['web']\ndeadline_ms = 2000\ncertificates = '~/x'\n").into_bytes()];
    for (at, mechanism) in MECHANISMS.iter().enumerate() {
        let (hash, mgf) = mechanism.hash.unwrap_or(HASHES[0]).in_pss;
        let salt_bytes = mechanism.hash.unwrap_or(HASHES[0]).digest_bytes() as CK_ULONG;
        let (token, key, parameter) = match mechanism.family {
            Family::Ecdsa => (0, 0, Vec::new()),
            Family::Eddsa => (1, 0, Vec::new()),
            Family::RsaPkcs1 => (0, 2, Vec::new()),
            Family::RsaPss => (0, 2, [hash, mgf, salt_bytes].map(number).concat()),
        };
        let data = if mechanism.id == CKM_RSA_PKCS { &digest_info[..] } else { &[7; 32] };
        let calls: [&[u8]; 8] = [
            &[OPEN, 0, token, SEARCH, 0, 1, 0],
            &with_length(&number(CKO_PRIVATE_KEY)),
            &[FETCH, 0, 9, END_SEARCH, 0, READ_ATTRIBUTES, 0, key, START_SIGNING, 0, at as u8, key],
            &with_length(&parameter),
            &[SIGN, 0, 0, 0, UPDATE, 0],
            &with_length(&data[..5]),
            &[SIGN, 0, 255],
            &with_length(&data[5..]),
        ];
        seeds.push(calls.concat());
    }
    seeds
}

fn fuzz_files(input: &[u8]) {
    drop(parse_file(input));
    drop(parse_settings(&String::from_utf8_lossy(input), Path::new("/"), Environment::Untrusted));
}

/// Gives zeros after its end.
struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn byte(&mut self) -> u8 {
        self.0.split_off_first().copied().unwrap_or(0)
    }

    fn bytes(&mut self) -> &'a [u8] {
        let length = usize::from(self.byte()).min(self.0.len());
        self.0.split_off(..length).unwrap_or_default()
    }

    /// One of the known values, or else a small number, which is probably invalid.
    fn choose(&mut self, known: &[CK_ULONG]) -> CK_ULONG {
        let at = self.byte();
        known.get(usize::from(at)).copied().unwrap_or(at.into())
    }

    fn token(&mut self) -> Token {
        Token::ALL[usize::from(self.byte() % 2)]
    }
}

/// Returns the number of signatures.
fn run_calls(input: &[u8]) -> usize {
    let settings = parse_settings(SETTINGS, Path::new("/"), Environment::Untrusted).expect("the settings are constant");
    let module = Module::new(Catalog::new(settings, Box::new(CheckingCluster)));
    let (mut input, mut sessions, mut objects, mut signatures) = (Input(input), Vec::new(), Vec::new(), 0);
    while !input.0.is_empty() {
        let (call, session) = (input.byte() % (CLOSE_ALL + 1), input.choose(&sessions));
        match call {
            OPEN => sessions.extend(module.open_session(input.token(), CKF_SERIAL_SESSION)),
            SEARCH => {
                let count = input.byte() % 4;
                let template: Vec<_> =
                    (0..count).map(|_| (input.choose(&ATTRIBUTES), input.bytes().to_vec())).collect();
                drop(module.start_search(session, &template));
            }
            FETCH => objects.extend(module.continue_search(session, input.byte().into()).unwrap_or_default()),
            START_SIGNING => {
                let (mechanism, key) = (input.choose(&MECHANISMS.map(|one| one.id)), input.choose(&objects));
                drop(module.start_operation(session, Purpose::Sign, mechanism, input.bytes(), key));
            }
            UPDATE => {
                let part = input.bytes();
                drop(
                    module
                        .take_operation(session, Purpose::Sign)
                        .and_then(|active| module.continue_operation(session, Purpose::Sign, active, part)),
                );
            }
            SIGN => signatures += usize::from(sign(&module, session, usize::from(input.byte()) * 4, input.bytes())),
            READ_ATTRIBUTES => drop(module.attributes(session, input.choose(&objects), &ATTRIBUTES)),
            END_SEARCH => drop(module.end_search(session)),
            LOGIN => drop(module.login(session, input.byte().into()).and_then(|()| module.session_info(session))),
            CLOSE => drop(module.close_session(session)),
            _ => module.close_all_sessions(input.token()),
        }
    }
    signatures
}

/// Checks that the signature fits the buffer, and that only a request for the length keeps the operation active.
fn sign(module: &Module, session: CK_SESSION_HANDLE, capacity: usize, data: &[u8]) -> bool {
    let result = module
        .take_operation(session, Purpose::Sign)
        .and_then(|active| module.finish_signing(session, active, data, capacity));
    let is_active = module
        .take_operation(session, Purpose::Sign)
        .and_then(|active| module.continue_operation(session, Purpose::Sign, active, &[]))
        .is_ok();
    assert_eq!(is_active, matches!(result, Ok(SignResult::Length(_))));
    match result {
        Ok(SignResult::Length(needed)) => assert!(needed > capacity),
        Ok(SignResult::Signature(ref signature)) => assert!(signature.len() <= capacity),
        Err(_) => {}
    }
    matches!(result, Ok(SignResult::Signature(_)))
}

/// Has one key for each of [`ALGORITHMS`]. Panics at a request that a node would refuse as malformed.
struct CheckingCluster;

impl Cluster for CheckingCluster {
    fn list_keys(&self, _: v1::ListKeysRequest) -> Result<v1::ListKeysResponse> {
        let key = |algorithm: Algorithm| v1::Key {
            name: format!("tenants/default/keys/{}", algorithm as i32),
            id: vec![algorithm as u8; 16].into(),
            algorithm: algorithm.into(),
            primary_version: 1,
            versions: vec![v1::KeyVersion { number: 1, ..Default::default() }],
            ..Default::default()
        };
        Ok(message!(v1::ListKeysResponse { keys: ALGORITHMS.map(key).into() }))
    }

    fn get_key(&self, _: &str) -> Result<v1::Key> {
        Err(CKR_FUNCTION_REJECTED.into())
    }

    fn get_public_key(&self, key: &KeyVersion) -> Result<PublicKey> {
        let rsa = matches!(key.kind, KeyKind::Rsa { .. })
            .then(|| RsaNumbers { modulus: vec![0xff; 256], exponent: vec![1, 0, 1] });
        Ok(PublicKey { info: key.id.clone(), raw: vec![4; key.kind.signature_bytes()], rsa })
    }

    fn sign(&self, key: &KeyVersion, SignRequest { message: request, scheme }: SignRequest) -> Result<Vec<u8>> {
        let digest_bytes = request.digest.as_ref().map(|digest| digest.len());
        let hash = match key.kind {
            KeyKind::Rsa { scheme: Some((_, hash)), .. } => Some(hash),
            _ => scheme.and_then(|scheme| HASHES.into_iter().find(|hash| hash.in_request == scheme.hash())),
        };
        match key.kind {
            KeyKind::Ed25519 => assert!(request.data.is_some_and(|data| data.len() <= PLAINTEXT_BYTES_MAX)),
            KeyKind::Ec(curve) => assert_eq!(digest_bytes, Some(curve.digest_bytes)),
            KeyKind::Rsa { .. } => assert_eq!(digest_bytes, Some(hash.expect("RSA needs a hash").digest_bytes())),
        }
        Ok(vec![1; key.kind.signature_bytes()])
    }
}

#[test]
fn fuzz_targets_pass_on_seeds_and_mutants() {
    assert!(seeds().iter().skip(1).all(|seed| run_calls(seed) == 1));
    claviger_fuzz::run_targets_on_seeds_and_mutations(TARGETS, &seeds(), 10_000);
}
