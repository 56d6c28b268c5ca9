//! Reads printed pages back with other programs than ours.

use super::*;
use crate::custody::tests::custodian;
use std::fs;
use std::path::Path;
use std::process::Command;

/// Draws the page, and reads its QR code.
fn scanned(page: &Path) -> Vec<u8> {
    let picture = page.with_extension("png");
    let drawn = Command::new("rsvg-convert").args(["--zoom", "3", "--output"]).args([&picture, page]).status();
    assert!(drawn.expect("rsvg-convert is there: make setup").success());
    let read = Command::new("zbarimg").args(["--quiet", "--raw", "--oneshot", "-Sbinary"]).arg(&picture).output();
    read.expect("zbarimg is there: make setup").stdout
}

#[test]
fn a_sheet_holds_the_file_twice() {
    let folder = tempfile::tempdir().unwrap();
    let (private, shares) = custodian(folder.path());
    let share = folder.path().join("bob.share");
    fs::write(&share, shares[1].to_string()).unwrap();
    for file in [share, private] {
        let (text, out) = (fs::read_to_string(&file).unwrap(), PathBuf::from(format!("{}.svg", file.display())));
        let ask = Sheet { file, out: out.clone(), force: false };
        print(&ask).map_err(|why| why.message).unwrap();
        assert_eq!(String::from_utf8(scanned(&out)).unwrap(), text);
        assert!(print(&ask).is_err(), "nothing is written over");
        let page = fs::read_to_string(&out).unwrap();
        let lines = lines(text.as_bytes());
        assert!(lines.iter().all(|line| page.contains(line.as_str())), "and the lines to type");
        let typed = lines.iter().map(|line| line.to_lowercase().replace('0', "o").replace('1', "l") + "\n\n");
        assert_eq!(*read(&typed.collect::<String>()).unwrap(), text.as_bytes());
        let texts = page.lines().filter_map(|line| line.strip_suffix("</text>")?.split_once('>'));
        let copied: String = texts.map(|(_, line)| format!("{line}\n")).collect();
        assert!(copied.contains(BACK));
        assert_eq!(*read(&copied).unwrap(), text.as_bytes());
        assert!(
            read(&copied.replacen("\n01  ", "\n01  0", 1)).unwrap_err().contains("line 1 of the sheet was typed wrong")
        );
        let without_blanks = lines.iter().map(|line| line.replace(' ', "") + "\n").collect::<String>();
        assert_eq!(*read(&without_blanks).unwrap(), text.as_bytes());
    }
}

#[test]
fn a_share_that_lies_where_another_file_is_written_is_put_aside() {
    let folder = tempfile::tempdir().unwrap();
    let (_, shares) = custodian(folder.path());
    let [old, new] = [1, 2].map(|at: usize| shares[at].to_string());
    let (out, typed) = (folder.path().join("bob.share"), folder.path().join("typed.txt"));
    fs::write(&out, &old).unwrap();
    let lines: Vec<String> = lines(new.as_bytes()).iter().map(|line| line.to_string()).collect();
    fs::write(&typed, lines.join("\n")).unwrap();
    let ask = |force| Retype { lines: typed.clone(), out: out.clone(), force };
    assert!(retype(&ask(false)).is_err());
    retype(&ask(true)).map_err(|why| why.message).unwrap();
    let there = |name: &str| fs::read_to_string(folder.path().join(name)).unwrap();
    assert_eq!((there("bob.share"), there("bob.share.old-1")), (new, old));
    let page = Sheet { file: out.clone(), out: out.clone(), force: true };
    print(&page).map_err(|why| why.message).unwrap();
    assert!(there("bob.share.old-2").starts_with("claviger share"), "{}", there("bob.share.old-2"));
}

#[test]
fn a_line_that_was_typed_wrong_is_named() {
    let bytes: Vec<u8> = (0..150).collect();
    let lines: Vec<String> = lines(&bytes).iter().map(|line| line.to_string()).collect();
    assert_eq!(*read(&lines.join("\n")).unwrap(), bytes);
    let printed =
        format!("12/26/26, 07:00\n{}\n{}\n1/1", *super::lines(&bytes[..40])[0], *super::lines(&bytes[..40])[1]);
    assert_eq!(*read(&printed).unwrap(), bytes[..40], "with a browser's header and footer");
    let told = |lines: &[String]| read(&lines.join("\n")).err().unwrap_or_default();
    let with = |at: usize, line: String| {
        let mut lines = lines.clone();
        lines[at] = line;
        lines
    };
    let mut letters: Vec<char> = lines[2].chars().collect();
    letters[6] = if letters[6] == 'A' { 'B' } else { 'A' };
    assert!(told(&with(2, letters.into_iter().collect())).contains("line 3 of the sheet was typed wrong"));
    assert!(told(&with(1, lines[2].clone())).contains("line 2 of the sheet is missing"));
    assert!(told(&with(1, lines[2].replacen("03", "02", 1))).contains("line 2 of the sheet was typed wrong"));
    assert!(told(&lines[1..]).contains("line 1"));
    for odd in ["05", "05 é", "05 ABC", "x"] {
        assert!(told(&with(4, odd.to_owned())).contains("line 5"), "{odd}");
    }
}

#[test]
fn every_line_stands_on_the_page_or_there_is_none() {
    let of = |bytes: usize| {
        let text = "x".repeat(bytes);
        let head = Head { title: "Share".to_owned(), about: Vec::new() };
        page::svg(&head, &text, &lines(text.as_bytes()))
    };
    // A file with long names, and with lines that age may add.
    let page = of(1_400).unwrap();
    let places = page.split(" y=\"").skip(1).map(|rest| rest.split('"').next().unwrap().parse::<f32>().unwrap());
    assert!(places.fold(0.0, f32::max) <= 284.0);
    assert!(of(1_600).is_none());
}

#[test]
fn what_was_not_typed_to_its_end_makes_no_file() {
    let folder = tempfile::tempdir().unwrap();
    let (_, shares) = custodian(folder.path());
    let lines: Vec<String> = lines(shares[0].to_string().as_bytes()).iter().map(|line| line.to_string()).collect();
    let (typed, out) = (folder.path().join("typed.txt"), folder.path().join("again.share"));
    let ask = |text: &[String]| {
        fs::write(&typed, text.join("\n")).unwrap();
        retype(&Retype { lines: typed.clone(), out: out.clone(), force: false })
    };
    assert!(ask(&lines[..lines.len() - 1]).err().unwrap().message.contains("missing at its end"));
    assert!(!out.exists());
    ask(&lines).map_err(|why| why.message).unwrap();
    assert_eq!(fs::read_to_string(&out).unwrap(), shares[0].to_string());
}
