//! Reads printed pages back with other programs than ours.

use super::*;
use crate::commands::custody::custodian_files::tests::create_custodian_with_shares;
use std::fs;
use std::path::Path;
use std::process::Command;

/// Draws the page, and reads its QR code.
fn scan_qr_code(page: &Path) -> Vec<u8> {
    let picture = page.with_extension("png");
    let drawn = Command::new("rsvg-convert").args(["--zoom", "3", "--output"]).args([&picture, page]).status();
    assert!(drawn.expect("rsvg-convert is there: make setup-external").success());
    let read = Command::new("zbarimg").args(["--quiet", "--raw", "--oneshot", "-Sbinary"]).arg(&picture).output();
    read.expect("zbarimg is there: make setup-external").stdout
}

#[test]
#[ignore = "needs rsvg-convert and zbarimg: make test-external"]
fn sheet_holds_the_file_as_qr_code_and_as_lines() {
    let folder = tempfile::tempdir().unwrap();
    let (private, shares) = create_custodian_with_shares(folder.path());
    let share = folder.path().join("bob.share");
    fs::write(&share, shares[1].to_string()).unwrap();
    for file in [share, private] {
        let (text, out) = (fs::read_to_string(&file).unwrap(), PathBuf::from(format!("{}.svg", file.display())));
        let args = SheetArgs { file, out: out.clone(), force: false };
        write_sheet(&args).map_err(|error| error.message).unwrap();
        assert_eq!(String::from_utf8(scan_qr_code(&out)).unwrap(), text);
        assert!(write_sheet(&args).is_err(), "nothing is written over");
        let page = fs::read_to_string(&out).unwrap();
        let lines = encode_lines(text.as_bytes());
        assert!(lines.iter().all(|line| page.contains(line.as_str())), "and the lines to type");
        let typed = lines.iter().map(|line| line.to_lowercase().replace('0', "o").replace('1', "l") + "\n\n");
        assert_eq!(*decode_lines(&typed.collect::<String>()).unwrap(), text.as_bytes());
        let texts = page.lines().filter_map(|line| line.strip_suffix("</text>")?.split_once('>'));
        let copied: String = texts.map(|(_, line)| format!("{line}\n")).collect();
        assert!(copied.contains(RESTORE_HINT));
        assert_eq!(*decode_lines(&copied).unwrap(), text.as_bytes());
        assert!(
            decode_lines(&copied.replacen("\n01  ", "\n01  0", 1))
                .unwrap_err()
                .contains("line 1 of the sheet was typed wrong")
        );
        let without_blanks = lines.iter().map(|line| line.replace(' ', "") + "\n").collect::<String>();
        assert_eq!(*decode_lines(&without_blanks).unwrap(), text.as_bytes());
    }
}

#[test]
fn share_file_at_the_output_path_is_renamed_and_not_overwritten() {
    let folder = tempfile::tempdir().unwrap();
    let (_, shares) = create_custodian_with_shares(folder.path());
    let [old, new] = [1, 2].map(|at: usize| shares[at].to_string());
    let (out, typed) = (folder.path().join("bob.share"), folder.path().join("typed.txt"));
    fs::write(&out, &old).unwrap();
    let lines: Vec<String> = encode_lines(new.as_bytes()).iter().map(|line| line.to_string()).collect();
    fs::write(&typed, lines.join("\n")).unwrap();
    let args = |force| RetypeArgs { lines: typed.clone(), out: out.clone(), force };
    assert!(restore_from_typed_lines(&args(false)).is_err());
    restore_from_typed_lines(&args(true)).map_err(|error| error.message).unwrap();
    let read_file = |name: &str| fs::read_to_string(folder.path().join(name)).unwrap();
    assert_eq!((read_file("bob.share"), read_file("bob.share.old-1")), (new, old));
    let page = SheetArgs { file: out.clone(), out: out.clone(), force: true };
    write_sheet(&page).map_err(|error| error.message).unwrap();
    assert!(read_file("bob.share.old-2").starts_with("claviger share"), "{}", read_file("bob.share.old-2"));
}

#[test]
fn a_line_that_was_typed_wrong_is_named() {
    let bytes: Vec<u8> = (0..150).collect();
    let lines: Vec<String> = encode_lines(&bytes).iter().map(|line| line.to_string()).collect();
    assert_eq!(*decode_lines(&lines.join("\n")).unwrap(), bytes);
    let printed = format!(
        "12/26/26, 07:00\n{}\n{}\n1/1",
        *super::encode_lines(&bytes[..40])[0],
        *super::encode_lines(&bytes[..40])[1]
    );
    assert_eq!(*decode_lines(&printed).unwrap(), bytes[..40], "with a browser's header and footer");
    let error_message = |lines: &[String]| decode_lines(&lines.join("\n")).err().unwrap_or_default();
    let with = |at: usize, line: String| {
        let mut lines = lines.clone();
        lines[at] = line;
        lines
    };
    let mut letters: Vec<char> = lines[2].chars().collect();
    letters[6] = if letters[6] == 'A' { 'B' } else { 'A' };
    assert!(error_message(&with(2, letters.into_iter().collect())).contains("line 3 of the sheet was typed wrong"));
    assert!(error_message(&with(1, lines[2].clone())).contains("line 2 of the sheet is missing"));
    assert!(error_message(&with(1, lines[2].replacen("03", "02", 1))).contains("line 2 of the sheet was typed wrong"));
    assert!(error_message(&lines[1..]).contains("line 1"));
    for odd in ["05", "05 é", "05 ABC", "x"] {
        assert!(error_message(&with(4, odd.to_owned())).contains("line 5"), "{odd}");
    }
}

#[test]
fn page_is_rendered_only_if_all_lines_fit() {
    let render = |bytes: usize| {
        let text = "x".repeat(bytes);
        let head = SheetHeading { title: "Share".to_owned(), details: Vec::new() };
        page::render_svg(&head, &text, &encode_lines(text.as_bytes()))
    };
    // A file with long names, and with lines that age may add.
    let page = render(1_400).unwrap();
    let places = page.split(" y=\"").skip(1).map(|rest| rest.split('"').next().unwrap().parse::<f32>().unwrap());
    assert!(places.fold(0.0, f32::max) <= 284.0);
    assert!(render(1_600).is_none());
}

#[test]
fn retype_writes_no_file_if_the_last_lines_are_missing() {
    let folder = tempfile::tempdir().unwrap();
    let (_, shares) = create_custodian_with_shares(folder.path());
    let lines: Vec<String> =
        encode_lines(shares[0].to_string().as_bytes()).iter().map(|line| line.to_string()).collect();
    let (typed, out) = (folder.path().join("typed.txt"), folder.path().join("again.share"));
    let run_retype = |text: &[String]| {
        fs::write(&typed, text.join("\n")).unwrap();
        restore_from_typed_lines(&RetypeArgs { lines: typed.clone(), out: out.clone(), force: false })
    };
    assert!(run_retype(&lines[..lines.len() - 1]).err().unwrap().message.contains("missing at its end"));
    assert!(!out.exists());
    run_retype(&lines).map_err(|error| error.message).unwrap();
    assert_eq!(fs::read_to_string(&out).unwrap(), shares[0].to_string());
}
