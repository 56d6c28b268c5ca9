//! Prints a custodian's file on a page, as a QR code and as lines to type. Each line has check characters, so that `retype` can
//! report which line was mistyped.

mod page;

use crate::commands::custody::{custodian_files, openpgp};
use crate::failure::Failure;
use crate::files::{self, ReadableBy, file_error};
use crate::output::CommandReport;
use clap::Args;
use claviger_core::cluster::config_chain::spoken_fingerprint;
use claviger_core::crypto::sha256;
use claviger_core::custody::share::SHARE_FILE_BYTES_MAX;
use data_encoding::{Encoding, Specification};
use serde_json::json;
use std::path::PathBuf;
use std::sync::LazyLock;
use zeroize::Zeroizing;

pub const SHEET_EXAMPLES: &str = "\
Writes an SVG page that you can print from a browser. The page contains the whole file, both as a QR code and as lines \
of text. Print it where no other person can read it. A share file is useless without the custodian's private file, so \
store the two separately, also on paper.

To restore the file, scan the QR code with any scanner app and save the text unchanged. You can also type the lines \
and run `claviger custodian retype`.

Examples:
  claviger custodian sheet alice.share --out alice-share.svg
  claviger custodian sheet alice.custodian --out alice-private.svg";
pub const RETYPE_EXAMPLES: &str = "\
Type the lines of the printed page into a text file, and pass that file to this command. You can use lowercase \
letters, omit spaces, and include the page's title. The command reads O as 0, and I or L as 1. It tells you which \
lines have typing errors.

Examples:
  claviger custodian retype typed.txt --out alice.share";

/// The number of bytes that one printed line encodes, as eight groups of six characters.
const LINE_BYTES: usize = 30;
const GROUP_CHARS: usize = 6;
/// The number of checksum characters at the end of each line. They encode 20 bits.
const CHECK_CHARS: usize = 4;
/// The maximum size of the file with the typed lines, in bytes.
const TYPED_BYTES_MAX: usize = 4 * SHARE_FILE_BYTES_MAX;

/// Crockford's Base 32 encoding. Its alphabet omits the letters I, L, O and U.
static LETTERS: LazyLock<Encoding> = LazyLock::new(|| {
    let mut spec = Specification::new();
    spec.symbols.push_str("0123456789ABCDEFGHJKMNPQRSTVWXYZ");
    spec.translate.from.push_str("OIL");
    spec.translate.to.push_str("011");
    spec.encoding().expect("32 different symbols")
});

/// What is printed.
#[derive(Args)]
pub struct SheetArgs {
    /// A share file, or a custodian's private file.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// The SVG file to write (mode 0600).
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// Replace an existing file. If that file is a share file or a private file, rename it instead.
    #[arg(long)]
    force: bool,
}

/// What was typed.
#[derive(Args)]
pub struct RetypeArgs {
    /// The text file with the typed lines.
    #[arg(value_name = "TEXT")]
    lines: PathBuf,
    /// Where to write the restored file (mode 0600).
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// Replace an existing file. If that file is a share file or a private file, rename it instead.
    #[arg(long)]
    force: bool,
}

pub fn write_sheet(args: &SheetArgs) -> Result<CommandReport, Failure> {
    files::refuse_existing(&[&args.out], args.force)?;

    let text = files::normalize_line_ends_and_bom(&files::read_text(&args.file, SHARE_FILE_BYTES_MAX)?);
    let heading = heading_for_file_text(&text)
        .ok_or_else(|| file_error(&args.file, "is neither a share file nor a custodian's private file"))?;
    let page = page::render_svg(&heading, &text, &encode_lines(text.as_bytes()));
    let page = page.ok_or_else(|| file_error(&args.file, "is too long for one page"))?;

    custodian_files::back_up_if_share_or_private_file(&args.out)?;
    files::write_atomically(&args.out, page.as_bytes(), ReadableBy::Owner)?;
    let message = format!("{}: print it, then remove it", args.out.display());
    Ok(CommandReport::new(json!({ "page": args.out }), message))
}

/// Restores the file from typed lines.
pub fn restore_from_typed_lines(args: &RetypeArgs) -> Result<CommandReport, Failure> {
    files::refuse_existing(&[&args.out], args.force)?;

    let typed = files::read_text(&args.lines, TYPED_BYTES_MAX)?;
    let bytes =
        decode_lines(&files::normalize_line_ends_and_bom(&typed)).map_err(|error| file_error(&args.lines, error))?;
    let whole = std::str::from_utf8(&bytes).ok().and_then(heading_for_file_text);
    let heading = whole.ok_or_else(|| file_error(&args.lines, "is incomplete: lines are missing at its end"))?;

    custodian_files::back_up_if_share_or_private_file(&args.out)?;
    files::write_atomically(&args.out, &bytes, ReadableBy::Owner)?;
    Ok(CommandReport::new(json!({ "file": args.out }), format!("{}: {}", args.out.display(), heading.title)))
}

/// The heading of a page.
struct SheetHeading {
    title: String,
    /// The holder and the purpose of the file.
    details: Vec<String>,
}

const RESTORE_HINT: &str = "To restore the file: scan the code, or type the lines (`claviger custodian retype`).";

/// Returns the heading for a file, or None if this kind of file cannot be printed.
fn heading_for_file_text(text: &str) -> Option<SheetHeading> {
    if let Ok(file) = text.parse::<claviger_core::custody::share::ShareFile>() {
        let context = &file.context;
        let title = format!("Share {} of {} of cluster {}", file.index, context.share_count(), file.cluster);
        let opens = format!(
            "any {} of them open it; region {}, epoch {}",
            context.threshold(),
            context.region(),
            context.epoch()
        );
        let lineage = format!("lineage, as it is read aloud: {}", spoken_fingerprint(context.lineage()));
        return Some(SheetHeading {
            title,
            details: vec![file.holder.to_string(), opens, lineage, RESTORE_HINT.to_owned()],
        });
    }

    if openpgp::is_whole_pgp_message(text) {
        let details = vec![
            "Only the OpenPGP key that it is encrypted to opens it: `gpg -d`.".to_owned(),
            RESTORE_HINT.to_owned(),
        ];
        return Some(SheetHeading { title: "Keys of a custodian, encrypted".to_owned(), details });
    }

    let keys = custodian_files::public_keys_in_private_file(text)?;
    let details = vec![
        keys.identity.to_string(),
        "Anyone with this page and a share file can use the share: keep them apart.".to_owned(),
        RESTORE_HINT.to_owned(),
    ];
    Some(SheetHeading { title: "PRIVATE keys of a custodian".to_owned(), details })
}

/// Encodes the bytes as lines. Each line has a line number, groups of letters, and check characters.
fn encode_lines(bytes: &[u8]) -> Vec<Zeroizing<String>> {
    let line = |(at, bytes): (usize, &[u8])| {
        let text = Zeroizing::new(LETTERS.encode(bytes));
        // Allocate enough capacity at once: a reallocation would leave a copy of the secret in memory.
        let mut line = Zeroizing::new(String::with_capacity(96));
        line.push_str(&format!("{:02} ", at + 1));
        for group in text.as_bytes().chunks(GROUP_CHARS) {
            line.push(' ');
            line.extend(group.iter().map(|letter| char::from(*letter)));
        }
        line.push_str(&format!("  {}", line_checksum(at + 1, bytes)));
        line
    };
    bytes.chunks(LINE_BYTES).enumerate().map(line).collect()
}

/// Returns the check characters of a line. They also cover the line number, so they detect both typos and lines in the wrong order.
fn line_checksum(number: usize, bytes: &[u8]) -> String {
    let digest = sha256(&[b"claviger/v1/sheet\0", &(number as u64).to_be_bytes(), bytes]);
    LETTERS.encode(&digest.0)[..CHECK_CHARS].to_owned()
}

/// Converts a character to upper case, and maps the letters O, I and L to the digits that they resemble.
fn normalize_char(typed: char) -> char {
    match typed.to_ascii_uppercase() {
        'O' => '0',
        'I' | 'L' => '1',
        other => other,
    }
}

/// Decodes the typed lines. Ignores any other text before the first line and after the last line. The error names the line that is wrong.
fn decode_lines(typed: &str) -> Result<Zeroizing<Vec<u8>>, String> {
    let mut bytes = Zeroizing::new(Vec::with_capacity(typed.len()));
    let lines: Vec<&str> = typed.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let first = lines.iter().position(|line| decode_line(1, line).is_ok());
    // If no line decodes as line 1, then line 1 has a typo. Start at the first line that begins with a digit, so that the error is
    // about line 1 and not about the title.
    let first = first.or_else(|| lines.iter().position(|line| line.starts_with(|c: char| c.is_ascii_digit())));

    for (number, line) in (1_usize..).zip(&lines[first.unwrap_or(0)..]) {
        let part = decode_line(number, line)?;
        bytes.extend_from_slice(&part);
        if part.len() < LINE_BYTES {
            break;
        }
    }
    Ok(bytes)
}

fn decode_line(number: usize, line: &str) -> Result<Zeroizing<Vec<u8>>, String> {
    let all: Zeroizing<String> =
        Zeroizing::new(line.chars().filter(|c| !c.is_whitespace()).map(normalize_char).collect());

    let padded = format!("{number:02}");
    let unpadded = number.to_string();
    let Some(letters) = all.strip_prefix(&padded).or_else(|| all.strip_prefix(&unpadded)) else {
        // Do not show the line: it can be a secret.
        return Err(format!("line {number} of the sheet is missing, or does not begin with its number"));
    };

    let good = letters.len().checked_sub(CHECK_CHARS).filter(|_| letters.is_ascii()).and_then(|end| {
        let (text, checksum) = letters.split_at(end);
        let part = Zeroizing::new(LETTERS.decode(text.as_bytes()).ok()?);
        (part.len() <= LINE_BYTES && line_checksum(number, &part) == checksum).then_some(part)
    });
    good.ok_or(format!("line {number} of the sheet was typed wrong"))
}

#[cfg(test)]
mod tests;
