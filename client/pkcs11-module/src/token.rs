//! The two slots with their tokens, and what the module says about itself.

use crate::error::Result;
use crate::key::KeyKind;
use crate::mechanism::{Family, HASHES, MECHANISMS, Mechanism};
use cryptoki_sys::*;

pub const CRYPTOKI_VERSION: CK_VERSION = CK_VERSION { major: 2, minor: 40 };
const MANUFACTURER: &str = "Claviger";

/// Ed25519 keys have their own token, because libp11 0.4.12 lists no keys at all if a token holds an Ed25519 key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Token {
    Main = 0,
    Ed25519 = 1,
}

impl Token {
    pub const ALL: [Token; 2] = [Token::Main, Token::Ed25519];

    pub fn in_slot(slot: CK_SLOT_ID) -> Result<Token> {
        Token::ALL.into_iter().find(|token| token.slot() == slot).ok_or(CKR_SLOT_ID_INVALID.into())
    }

    pub fn for_key(kind: KeyKind) -> Token {
        if matches!(kind, KeyKind::Ed25519) { Token::Ed25519 } else { Token::Main }
    }

    pub fn slot(self) -> CK_SLOT_ID {
        self as CK_SLOT_ID
    }

    /// Users' URIs contain the label, manufacturer, model and serial number, so these must never change.
    pub fn info(self) -> CK_TOKEN_INFO {
        CK_TOKEN_INFO {
            label: pad(if self == Token::Main { "claviger" } else { "claviger-ed25519" }),
            manufacturerID: pad(MANUFACTURER),
            model: pad("cluster"),
            serialNumber: pad(&(self.slot() + 1).to_string()),
            // Without the flag for a protected authentication path, OpenSSH asks for a PIN when a token has no keys.
            flags: CKF_TOKEN_INITIALIZED
                | CKF_USER_PIN_INITIALIZED
                | CKF_WRITE_PROTECTED
                | CKF_PROTECTED_AUTHENTICATION_PATH,
            ulMaxSessionCount: CK_EFFECTIVELY_INFINITE,
            ulSessionCount: CK_UNAVAILABLE_INFORMATION,
            ulMaxRwSessionCount: CK_EFFECTIVELY_INFINITE,
            ulRwSessionCount: CK_UNAVAILABLE_INFORMATION,
            ulMaxPinLen: 255,
            ulMinPinLen: 0,
            ulTotalPublicMemory: CK_UNAVAILABLE_INFORMATION,
            ulFreePublicMemory: CK_UNAVAILABLE_INFORMATION,
            ulTotalPrivateMemory: CK_UNAVAILABLE_INFORMATION,
            ulFreePrivateMemory: CK_UNAVAILABLE_INFORMATION,
            hardwareVersion: CK_VERSION::default(),
            firmwareVersion: module_version(),
            utcTime: pad(""),
        }
    }

    pub fn mechanisms(self) -> impl Iterator<Item = &'static Mechanism> {
        MECHANISMS.iter().filter(move |mechanism| (mechanism.family == Family::Eddsa) == (self == Token::Ed25519))
    }

    pub fn mechanism_info(self, id: CK_MECHANISM_TYPE) -> Result<CK_MECHANISM_INFO> {
        // Report hash mechanisms as known, because Java signs with PSS only if this call succeeds for the hash. The mechanism list still
        // omits the hashes, because Java would otherwise use the module for hashing.
        if self == Token::Main && HASHES.iter().any(|hash| hash.in_pss.0 == id) {
            return Ok(CK_MECHANISM_INFO { ulMinKeySize: 0, ulMaxKeySize: 0, flags: 0 });
        }

        let mechanism = self.mechanisms().find(|mechanism| mechanism.id == id).ok_or(CKR_MECHANISM_INVALID)?;
        let (bits_min, bits_max, flags) = match mechanism.family {
            Family::Ecdsa => (256, 521, CKF_EC_F_P | CKF_EC_NAMEDCURVE | CKF_EC_UNCOMPRESS),
            Family::Eddsa => (255, 256, 0),
            Family::RsaPkcs1 | Family::RsaPss => (2048, 4096, 0),
        };
        Ok(CK_MECHANISM_INFO {
            ulMinKeySize: bits_min,
            ulMaxKeySize: bits_max,
            flags: CKF_HW | CKF_SIGN | CKF_VERIFY | flags,
        })
    }
}

pub fn module_info() -> CK_INFO {
    CK_INFO {
        cryptokiVersion: CRYPTOKI_VERSION,
        manufacturerID: pad(MANUFACTURER),
        flags: 0,
        libraryDescription: pad("Claviger PKCS #11 module"),
        libraryVersion: module_version(),
    }
}

pub fn slot_info() -> CK_SLOT_INFO {
    CK_SLOT_INFO {
        // The packaging looks for this text in the file, so the compiler must keep it in one piece.
        slotDescription: pad(std::hint::black_box(claviger_version::PKCS11_MODULE)),
        manufacturerID: pad(MANUFACTURER),
        flags: CKF_TOKEN_PRESENT | CKF_HW_SLOT,
        hardwareVersion: CK_VERSION::default(),
        firmwareVersion: module_version(),
    }
}

fn module_version() -> CK_VERSION {
    let number = |text: &str| text.parse().unwrap_or(u8::MAX);
    CK_VERSION { major: number(env!("CARGO_PKG_VERSION_MAJOR")), minor: number(env!("CARGO_PKG_VERSION_MINOR")) }
}

/// Pads a text field with spaces. PKCS #11 text fields have no terminating null byte (§3.2).
fn pad<const N: usize>(text: &str) -> [u8; N] {
    std::array::from_fn(|at| text.as_bytes().get(at).copied().unwrap_or(b' '))
}
