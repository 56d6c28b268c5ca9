//! Renders the printed page as an A4 SVG image. All lengths are in millimetres.

use super::SheetHeading;
use qrcode::{Color, EcLevel, QrCode};
use std::fmt::Write;
use zeroize::Zeroizing;

/// Width and height of the QR code.
const CODE_MM: f32 = 90.0;
/// Distance of the QR code from the top of the page.
const CODE_TOP_MM: f32 = 48.0;
/// Line spacing: the default, and the minimum that is still readable.
const LINE_MM: f32 = 3.5;
const LINE_MM_MIN: f32 = 2.9;
/// The lowest position of the last line. It leaves room for the printer's bottom margin.
const BOTTOM_MM: f32 = 284.0;
/// The layout of the heading: the distances of its parts from the top of the page, and the spacing of its detail lines.
const TITLE_TOP_MM: f32 = 20.0;
const DETAILS_TOP_MM: f32 = 28.0;
const DETAIL_LINE_MM: f32 = 5.0;
/// Distance between the QR code and the first line to type.
const CODE_GAP_MM: f32 = 8.0;
const TITLE_FONT_MM: f32 = 7.0;
const DETAIL_FONT_MM: f32 = 3.6;
const LINE_FONT_MM: f32 = 2.7;

/// Returns None if the text is too long for one page.
pub fn render_svg(heading: &SheetHeading, text: &str, lines: &[Zeroizing<String>]) -> Option<Zeroizing<String>> {
    let code = QrCode::with_error_correction_level(text, EcLevel::M).ok()?;
    let top = CODE_TOP_MM + CODE_MM + CODE_GAP_MM;
    let pitch = LINE_MM.min((BOTTOM_MM - top) / lines.len() as f32);
    if pitch < LINE_MM_MIN {
        return None;
    }

    // Allocate enough capacity at once: a reallocation would leave a copy of the secret in memory.
    let mut page = Zeroizing::new(String::with_capacity(1 << 20));
    page.push_str(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"210mm\" height=\"297mm\" viewBox=\"0 0 210 297\">\n\
         <rect width=\"210\" height=\"297\" fill=\"white\"/>\n",
    );

    push_text_element(&mut page, TITLE_TOP_MM, TITLE_FONT_MM, "sans-serif", &heading.title);
    for (n, line) in heading.details.iter().enumerate() {
        push_text_element(&mut page, DETAILS_TOP_MM + DETAIL_LINE_MM * n as f32, DETAIL_FONT_MM, "sans-serif", line);
    }

    push_qr_code(&mut page, &code);
    for (n, line) in lines.iter().enumerate() {
        push_text_element(&mut page, top + pitch * n as f32, LINE_FONT_MM, "monospace", line);
    }

    page.push_str("</svg>\n");
    Some(page)
}

fn push_text_element(page: &mut String, y: f32, size: f32, font: &str, text: &str) {
    let _ =
        write!(page, "<text x=\"15\" y=\"{y}\" font-size=\"{size}\" font-family=\"{font}\" xml:space=\"preserve\">");
    for letter in text.chars() {
        match letter {
            '<' => page.push_str("&lt;"),
            '&' => page.push_str("&amp;"),
            other => page.push(other),
        }
    }
    page.push_str("</text>\n");
}

/// Draws the dark squares of the QR code, row by row.
fn push_qr_code(page: &mut String, code: &QrCode) {
    let width = code.width();
    let scale = CODE_MM / width as f32;

    let _ = write!(page, "<path transform=\"translate(15 {CODE_TOP_MM}) scale({scale})\" d=\"");
    for y in 0..width {
        for x in (0..width).filter(|x| code[(*x, y)] == Color::Dark) {
            let _ = write!(page, "M{x} {y}h1v1h-1z");
        }
    }
    page.push_str("\"/>\n");
}
