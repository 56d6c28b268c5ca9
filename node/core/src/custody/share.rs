//! Shares of the unsealing secret (U), dealt over GF(2^8). A digest identifies each share, and a signature proves possession of it.
//! Shares are combined only after each has been checked against the share that its holder received.
//!
//! The secret sharing library does no validation: it returns Ok for too few, duplicate or forged shares. So this module checks the
//! threshold, duplicates, index range and digests before it calls the library.

mod file;

pub use file::{SHARE_FILE_BYTES_MAX, ShareFile};

use crate::cluster::member_list::{Custodians, HOLDERS_MAX, ShareHolder};
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::crypto::kdf::{self, KdfContext, label};
use crate::crypto::{self, SigningKey, constant_time_eq, sha256_of_secret};
use crate::drbg::Drbg;
use crate::mutation;
use crate::name::{Digest, Lineage, Segment, Signature, VerifyingKey};
use crate::secret::{Secret32, SecretBytes, StackUse, with_wiped_stack};
use std::fmt;
use vsss_rs::Gf256;
use zeroize::Zeroizing;

/// Lowest threshold. With a threshold of 1, every share would be the whole secret.
pub const THRESHOLD_MIN: u8 = 2;

const PAYLOAD_FORMAT: u16 = 1;
/// A share has one y coordinate for each byte of the secret.
const Y_BYTES: usize = 32;
/// Length of a payload without the region name. The fields are: format, lineage, length of the name, epoch, threshold k, share
/// count n, index i, and the y coordinates.
const PAYLOAD_FIXED_BYTES: usize = 2 + 32 + 4 + 4 + 3 + Y_BYTES;

/// Why shares were not dealt, accepted or combined. Contains the share's index, so that its bearer can be named.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShareError {
    /// The threshold k and the share count n do not satisfy 2 <= k <= n <= 64.
    Bounds,
    TooFew {
        have: usize,
        need: usize,
    },
    /// The share has a different cluster, region, epoch, threshold or share count than expected.
    Foreign(u8),
    /// No custodian holds a share with this index.
    Unheld(u8),
    /// The share differs from the share that was dealt with this index.
    Forged(u8),
    Duplicate(u8),
}

impl fmt::Display for ShareError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ShareError::Bounds => {
                write!(f, "the threshold must be from 2 to the number of shares, and there can be up to 64 shares")
            }
            ShareError::TooFew { have, need } => {
                write!(f, "only {have} of the {need} shares that are needed were given")
            }
            ShareError::Foreign(i) => write!(f, "share {i} belongs to another cluster, region, epoch or set of shares"),
            ShareError::Unheld(i) => write!(f, "no custodian holds share number {i}"),
            ShareError::Forged(i) => write!(f, "share {i} does not match the share that was dealt with that number"),
            ShareError::Duplicate(i) => write!(f, "share {i} was given twice"),
        }
    }
}

impl std::error::Error for ShareError {}

/// Identifies one set of shares. Its threshold k and share count n always satisfy 2 <= k <= n <= 64.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareContext {
    lineage: Lineage,
    region: Segment,
    epoch: u32,
    threshold: u8,
    count: u8,
}

impl ShareContext {
    /// A sharing of `count` shares, of which `threshold` open the cluster.
    pub fn new(lineage: Lineage, region: Segment, epoch: u32, threshold: u8, count: u8) -> Result<Self, ShareError> {
        let possible = THRESHOLD_MIN <= threshold && threshold <= count && usize::from(count) <= HOLDERS_MAX;
        if !possible {
            return Err(ShareError::Bounds);
        }
        Ok(ShareContext { lineage, region, epoch, threshold, count })
    }

    /// The sharing that a custodians record describes.
    pub fn from_custodians(lineage: Lineage, custodians: &Custodians) -> Result<Self, ShareError> {
        let count = u8::try_from(custodians.holders.len()).map_err(|_| ShareError::Bounds)?;
        ShareContext::new(lineage, custodians.region.clone(), custodians.epoch, custodians.threshold, count)
    }

    pub fn lineage(&self) -> &Lineage {
        &self.lineage
    }
    /// The region whose unsealing secret is shared.
    pub fn region(&self) -> &Segment {
        &self.region
    }
    /// Returns the share epoch. It starts at 1, and is incremented by every refresh and rekey.
    pub fn epoch(&self) -> u32 {
        self.epoch
    }
    /// k: how many shares open the cluster.
    pub fn threshold(&self) -> u8 {
        self.threshold
    }
    /// n: how many shares there are.
    pub fn share_count(&self) -> u8 {
        self.count
    }

    fn kdf_context(&self, index: u8) -> KdfContext {
        let ctx = KdfContext::new().fixed_width(&self.lineage.0).len_prefixed(self.region.as_str().as_bytes());
        ctx.u32(self.epoch).u8(self.threshold).u8(self.count).u8(index)
    }
}

/// One share: an x coordinate (its index) and 32 bytes of y coordinates. It is secret, so it implements neither Debug nor Clone.
pub struct Share {
    context: ShareContext,
    index: u8,
    y: Secret32,
}

impl Share {
    /// Fails unless `index` is between 1 and the number of shares.
    pub fn new(context: ShareContext, index: u8, y: Secret32) -> Result<Self, ShareError> {
        if (1..=context.count).contains(&index) {
            Ok(Share { context, index, y })
        } else {
            Err(ShareError::Unheld(index))
        }
    }

    pub fn context(&self) -> &ShareContext {
        &self.context
    }

    /// Returns the share's index (its x coordinate), from 1 to the number of shares.
    pub fn index(&self) -> u8 {
        self.index
    }

    /// Returns the share's digest: d_i = SHA-256("claviger/v1/share" 00 ctx(lineage, region, epoch, k, n, i, y)). The digest can be
    /// public, because y is 32 uniformly random bytes and cannot be guessed.
    pub fn digest(&self) -> Digest {
        let ctx = self.context.kdf_context(self.index);
        let (fields, rest) = ctx.as_slice().split_first().expect("a context starts with its field count");
        sha256_of_secret(&[label::SHARE.as_str().as_bytes(), &[0, fields + 1], rest, self.y.expose()])
    }

    /// Returns the share's public proof key (pk_i). A signature that this key verifies proves possession of the share.
    pub fn public_proof_key(&self) -> VerifyingKey {
        self.signing_key().public_key()
    }

    /// Proves possession of the share by signing a challenge from the verifier.
    pub fn sign_challenge(&self, challenge: &[u8]) -> Signature {
        crypto::sign(&self.signing_key(), &proof_signed_bytes(challenge))
    }

    /// Checks that this is the share that its holder received. Needs no other share.
    pub fn verify_digest(&self, context: &ShareContext, holders: &[ShareHolder]) -> Result<(), ShareError> {
        if self.context != *context {
            return Err(ShareError::Foreign(self.index));
        }

        let holder = holders.iter().find(|h| h.index == self.index).ok_or(ShareError::Unheld(self.index))?;
        let matches = constant_time_eq(&self.digest().0, &holder.digest.0);
        if matches { Ok(()) } else { Err(ShareError::Forged(self.index)) }
    }

    /// The plaintext of an encrypted share: format u16, lineage, LP(region), epoch u32, k, n, i, 32 y-bytes.
    pub fn to_payload(&self) -> SecretBytes {
        let mut w = Writer::with_capacity(PAYLOAD_FIXED_BYTES + self.context.region.as_str().len());
        w.u16(PAYLOAD_FORMAT).raw(&self.context.lineage.0);
        self.context.region.write(&mut w);
        w.u32(self.context.epoch).u8(self.context.threshold).u8(self.context.count).u8(self.index);
        w.raw(self.y.expose());
        SecretBytes::from_vec(w.into_bytes())
    }

    /// Reads what [`Share::to_payload`] wrote.
    pub fn from_payload(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut r = Reader::new(bytes);
        if r.u16()? != PAYLOAD_FORMAT {
            return Err(Malformed::Unknown("a share has an unknown format"));
        }

        let lineage = Lineage::read(&mut r)?;
        let region = Segment::read(&mut r)?;
        let epoch = r.u32()?;
        let threshold = r.u8()?;
        let count = r.u8()?;
        let context = ShareContext::new(lineage, region, epoch, threshold, count)
            .map_err(|_| Malformed::Invalid("a share has an invalid threshold or number of shares"))?;

        let index = r.u8()?;
        let y = Secret32::copy_from(r.raw(Y_BYTES)?).ok_or(Malformed::Short)?;
        r.expect_end()?;
        Share::new(context, index, y).map_err(|_| Malformed::Invalid("a share has an invalid index"))
    }

    fn signing_key(&self) -> SigningKey {
        SigningKey::from_seed(kdf::derive(&self.y, label::SHARE_PROOF_KEY, &self.context.kdf_context(self.index)))
    }
}

/// True if a signature over the challenge proves possession of the share with this proof key.
pub fn verify_possession_proof(key: &VerifyingKey, challenge: &[u8], proof: &Signature) -> bool {
    crypto::verify(key, &proof_signed_bytes(challenge), proof)
}

fn proof_signed_bytes(challenge: &[u8]) -> Vec<u8> {
    let ctx = KdfContext::new().len_prefixed(challenge);
    [label::SHARE_PROOF.as_str().as_bytes(), &[0], ctx.as_slice()].concat()
}

/// Splits a secret into the n shares that `context` describes. Any k shares (the threshold) restore the secret; fewer reveal nothing.
///
/// Each byte of the secret, in order, gets its own polynomial. Its coefficients a_1 to a_(k-1) are the low bytes of the next k-1
/// u32 values from `drbg`.
pub fn deal(secret: &Secret32, context: &ShareContext, drbg: &mut Drbg) -> Vec<Share> {
    // The library leaves the polynomial of the last input byte in freed memory. Append a zero byte to the secret, so that the leaked
    // polynomial belongs to the zero byte and reveals nothing about the secret.
    let padded = SecretBytes::from_vec([secret.expose().as_slice(), &[0]].concat());
    let mut k = usize::from(context.threshold);
    let n = usize::from(context.count);
    if k > 2 && mutation!(LowDegree) {
        k -= 1;
    }

    let dealt = with_wiped_stack(StackUse::Medium, || Gf256::split_bytes(k, n, padded.expose(), drbg));
    let dealt = dealt.expect("the bounds were kept when the context was made");
    Zeroizing::new(dealt).iter().map(|bytes| share_from_library_bytes(context, bytes)).collect()
}

/// Converts a share from the library's layout: x, the 32 y bytes, and one more y for the zero byte that `deal` appended.
fn share_from_library_bytes(context: &ShareContext, bytes: &[u8]) -> Share {
    let (x, y) = bytes.split_first().expect("a share starts with its x");
    let y = Secret32::copy_from(&y[..Y_BYTES]).expect("a share has a y for every byte");
    Share::new(context.clone(), *x, y).expect("the library numbers shares from 1 to n")
}

/// Restores the secret from at least k different shares of one sharing. Each must be the share that its holder received.
pub fn combine(shares: &[Share], context: &ShareContext, holders: &[ShareHolder]) -> Result<Secret32, ShareError> {
    let mut seen = [false; 256];
    for share in shares {
        share.verify_digest(context, holders)?;
        if std::mem::replace(&mut seen[usize::from(share.index)], true) {
            return Err(ShareError::Duplicate(share.index));
        }
    }

    let need = usize::from(context.threshold);
    if shares.len() < need {
        return Err(ShareError::TooFew { have: shares.len(), need });
    }
    Ok(interpolate(&shares[..need]))
}

/// Recovers the secret by evaluating the polynomials at 0. The caller must have checked the shares.
pub(crate) fn interpolate(shares: &[Share]) -> Secret32 {
    let points = shares.iter().map(|s| [&[s.index], s.y.expose().as_slice()].concat()).collect::<Vec<_>>();
    let points = Zeroizing::new(points);
    let secret = with_wiped_stack(StackUse::Medium, || Gf256::combine_bytes(points.as_slice()));
    let secret = Zeroizing::new(secret.expect("two or more distinct shares of one width"));
    Secret32::copy_from(&secret).expect("a byte of the secret for every y")
}

#[cfg(test)]
mod tests;
