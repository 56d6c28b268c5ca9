//! The parts that all HTML pages share. `maud` escapes every value, so a name that a node sends cannot inject HTML.

use crate::display::short_identity;
use maud::{DOCTYPE, Markup, PreEscaped, Render, html};

const STYLE: &str = include_str!("html/style.css");
/// A cell of up to this length is not wrapped, because a browser would break a timestamp at its hyphens.
const SHORT_BYTES_MAX: usize = 24;

/// Renders a whole page. `policy` is the page's Content Security Policy, which also applies if the page is opened from a saved file.
pub fn document(title: &str, policy: &str, body: &Markup) -> String {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta http-equiv="Content-Security-Policy" content=(policy);
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) }
                style { (PreEscaped(STYLE)) }
            }
            body { (body) }
        }
    };
    page.into_string()
}

/// Renders a table whose first column holds the row headings. The frame around the table can take the focus, so that a wide table can be
/// scrolled by keyboard.
pub fn table<C: Render>(caption: &str, head: &[&str], rows: &[Vec<C>]) -> Markup {
    html! {
        section.table tabindex="0" aria-label=(caption) {
            table {
                caption { (caption) }
                thead { tr { @for name in head { th scope="col" { (name) } } } }
                tbody {
                    @for row in rows {
                        tr {
                            @for (column, cell) in row.iter().enumerate() {
                                @let cell = cell.render();
                                @let is_short = cell.0.len() <= SHORT_BYTES_MAX;
                                @if column == 0 { th.short[is_short] scope="row" { (cell) } } @else { td.short[is_short] { (cell) } }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Names and their values. Leaves out empty values.
pub fn definition_list(facts: &[(&str, String)]) -> Markup {
    html! { dl { @for (name, value) in facts.iter().filter(|(_, value)| !value.is_empty()) { dt { (name) } dd { (readable(value)) } } } }
}

/// Renders a text, and shortens each word that is an identity, a time or a state. A tooltip shows the exact value.
pub fn readable(text: &str) -> Markup {
    html! {
        @for piece in text.split_inclusive(char::is_whitespace) {
            @let word = piece.trim_end().trim_end_matches([',', ';', '.']);
            @match shorten_word(word) {
                Some(short) => span.value title=(word) { (short) },
                None => (word),
            }
            (&piece[word.len()..])
        }
    }
}

fn shorten_word(word: &str) -> Option<String> {
    if word.starts_with("spiffe://") {
        return Some(short_identity(word).into());
    }
    if word == "destroy_scheduled" {
        return Some("scheduled for destruction".into());
    }
    let shape = word.replace(|c: char| c.is_ascii_digit(), "0");
    let is_time = ["0000-00-00T00:00:00Z", "0000-00-00T00:00:00.000Z"].contains(&shape.as_str());
    is_time.then(|| format!("{} {} UTC", &word[..10], &word[11..19]))
}

/// Renders a shell command. One click selects the whole command.
pub fn shell_command(line: &str) -> Markup {
    html! { code.command { (line) } }
}

/// The colour of a state.
#[derive(Clone, Copy)]
pub enum Tone {
    Good,
    Warning,
    Bad,
    Neutral,
}

impl Tone {
    pub fn class(self) -> &'static str {
        match self {
            Tone::Good => "good",
            Tone::Warning => "warning",
            Tone::Bad => "bad",
            Tone::Neutral => "neutral",
        }
    }
}

/// Shows a state as a word on a coloured background.
pub fn badge(tone: Tone, word: &str) -> Markup {
    html! { span class={ "badge " (tone.class()) } { (readable(word)) } }
}
