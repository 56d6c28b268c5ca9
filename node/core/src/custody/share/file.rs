//! The share file, which a custodian receives and keeps. Its unencrypted header says which cluster and slot the share belongs to. The
//! share itself follows, encrypted to the custodian with age. This crate does not decrypt it.

use super::{Share, ShareContext, ShareError};
use crate::crypto::constant_time_eq;
use crate::name::{BadName, Digest, Identity, Lineage, Segment};
use std::{fmt, str::FromStr};

pub const SHARE_FILE_BYTES_MAX: usize = 16_384;

const TITLE: &str = "claviger share, format 1";
const ARMOR_BEGIN: &str = "-----BEGIN AGE ENCRYPTED FILE-----\n";
const ARMOR_END: &str = "-----END AGE ENCRYPTED FILE-----\n";
const BAD_FILE: BadName = BadName("an unchanged claviger share file of format 1");

/// A share file. Its text format is strict: the lines have a fixed order, and each line ends with exactly one line feed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareFile {
    /// The cluster's name.
    pub cluster: Segment,
    /// Lineage, region, epoch, threshold and number of shares.
    pub context: ShareContext,
    /// The slot that the share helps to unlock.
    pub slot: u32,
    /// The share's index (its x coordinate).
    pub index: u8,
    pub holder: Identity,
    /// The share's digest (d_i).
    pub checksum: Digest,
    /// The share ([`Share::to_payload`]) as an armored age file, encrypted to the holder.
    pub armor: String,
}

impl ShareFile {
    /// Parses the decrypted share, and checks that it matches the file's unencrypted header.
    pub fn parse_and_verify_share(&self, payload: &[u8]) -> Result<Share, ShareError> {
        let share = Share::from_payload(payload).map_err(|_| ShareError::Forged(self.index))?;
        if *share.context() != self.context || share.index() != self.index {
            return Err(ShareError::Foreign(self.index));
        }
        if !constant_time_eq(&share.digest().0, &self.checksum.0) {
            return Err(ShareError::Forged(self.index));
        }
        Ok(share)
    }
}

impl fmt::Display for ShareFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{TITLE}")?;
        writeln!(f, "cluster: {}", self.cluster)?;
        writeln!(f, "region: {}", self.context.region())?;
        writeln!(f, "lineage: {}", self.context.lineage())?;
        writeln!(f, "epoch: {}", self.context.epoch())?;
        writeln!(f, "slot: {}", self.slot)?;
        writeln!(f, "threshold: {}", self.context.threshold())?;
        writeln!(f, "shares: {}", self.context.share_count())?;
        writeln!(f, "index: {}", self.index)?;
        writeln!(f, "holder: {}", self.holder)?;
        writeln!(f, "checksum: {}", self.checksum)?;

        writeln!(f)?;
        f.write_str(&self.armor)
    }
}

impl FromStr for ShareFile {
    type Err = BadName;
    fn from_str(text: &str) -> Result<Self, BadName> {
        if text.len() > SHARE_FILE_BYTES_MAX {
            return Err(BAD_FILE);
        }

        let mut lines = ShareFileLines { rest: text };
        lines.expect_line(TITLE)?;
        let cluster = lines.parse_field("cluster")?;
        let region: Segment = lines.parse_field("region")?;
        let lineage: Lineage = lines.parse_field("lineage")?;
        let epoch = lines.parse_number("epoch")?;
        let slot = lines.parse_number("slot")?;
        let threshold = lines.parse_number("threshold")?;
        let count = lines.parse_number("shares")?;
        let index = lines.parse_number("index")?;
        let holder = lines.parse_field("holder")?;
        let checksum = lines.parse_field("checksum")?;
        lines.expect_line("")?;

        let context = ShareContext::new(lineage, region, epoch, threshold, count).map_err(|_| BAD_FILE)?;
        if !is_armored(lines.rest) || !(1..=count).contains(&index) {
            return Err(BAD_FILE);
        }
        Ok(ShareFile { cluster, context, slot, index, holder, checksum, armor: lines.rest.to_owned() })
    }
}

/// True if the text is exactly one armored age file. This checks only the markers and the Base64 alphabet; age checks the content.
fn is_armored(text: &str) -> bool {
    let body = text.strip_prefix(ARMOR_BEGIN).and_then(|t| t.strip_suffix(ARMOR_END));
    let base64 = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'+' | b'/' | b'=' | b'\n');
    body.is_some_and(|b| b.ends_with('\n') && b.bytes().all(base64))
}

struct ShareFileLines<'a> {
    rest: &'a str,
}

impl<'a> ShareFileLines<'a> {
    fn next_line(&mut self) -> Result<&'a str, BadName> {
        let (line, rest) = self.rest.split_once('\n').ok_or(BAD_FILE)?;
        self.rest = rest;
        Ok(line)
    }

    fn expect_line(&mut self, line: &str) -> Result<(), BadName> {
        if self.next_line()? == line { Ok(()) } else { Err(BAD_FILE) }
    }

    fn read_value(&mut self, name: &str) -> Result<&'a str, BadName> {
        self.next_line()?.strip_prefix(name).and_then(|l| l.strip_prefix(": ")).ok_or(BAD_FILE)
    }

    fn parse_field<T: FromStr<Err = BadName>>(&mut self, name: &str) -> Result<T, BadName> {
        self.read_value(name)?.parse().map_err(|_| BAD_FILE)
    }

    /// A decimal number in canonical form: no sign, no leading zero.
    fn parse_number<T: FromStr + fmt::Display>(&mut self, name: &str) -> Result<T, BadName> {
        let text = self.read_value(name)?;
        let number: T = text.parse().map_err(|_| BAD_FILE)?;
        if number.to_string() == text { Ok(number) } else { Err(BAD_FILE) }
    }
}
