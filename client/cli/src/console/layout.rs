//! The frame of every page of the console, and the parts that its pages share.

use crate::failure::Failure;
use crate::html;
use maud::{Markup, html};

/// No script runs but our own file, and nothing is loaded from elsewhere.
pub const CONTENT_POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'";

const PAGES: [(&str, &str); 6] = [
    ("", "Cluster"),
    ("ceremonies", "Ceremonies"),
    ("keys", "Keys"),
    ("access", "Access"),
    ("audit", "Audit log"),
    ("report", "Report"),
];

pub fn wrap_in_page_frame(name: &str, title: &str, identity: &str, body: &Markup) -> String {
    let page = html! {
        header {
            a.skip href="#main" { "Skip to the content" }
            nav aria-label="Pages" {
                strong { "Claviger" }
                @for (path, title) in PAGES { " " a href={ "./" (path) } aria-current=[(path == name).then_some("page")] { (title) } }
            }
            p { "You are " (identity) ". This console changes nothing: copy a command to do so." }
        }
        main id="main" tabindex="-1" { h1 { (title) } (body) }
    };
    html::document(&format!("{title} - Claviger"), CONTENT_POLICY, &page)
}

/// A page that reveals nothing about the cluster.
pub fn refusal_page(sentence: &str) -> String {
    html::document("Claviger", CONTENT_POLICY, &html! { main { h1 { "Claviger" } p { (sentence) } } })
}

/// A part of a page, or why it cannot be shown. The other parts do not depend on it: roles differ, and the cluster may be sealed.
pub fn section_or_error(title: Option<&str>, body: Result<Markup, Failure>) -> Markup {
    html! {
        @if let Some(title) = title { h2 { (title) } }
        @match body {
            Ok(body) => (body),
            Err(failure) => {
                p.alert { "Cannot be shown: " (failure.message) }
                @if let Some(next) = failure.next { p { "Next: " (render_backticks_as_code(&next)) } }
            }
        }
    }
}

/// Renders the parts between backticks as code.
fn render_backticks_as_code(text: &str) -> Markup {
    html! { @for (number, part) in text.split('`').enumerate() { @if number % 2 == 1 { code { (part) } } @else { (part) } } }
}

/// A table, or the sentence `none` if it has no rows.
pub fn table_or_empty_note(
    caption: &str,
    head: &[&str],
    rows: impl IntoIterator<Item = Vec<Markup>>,
    none: &str,
) -> Markup {
    let rows: Vec<_> = rows.into_iter().collect();
    if rows.is_empty() {
        html! { p { (none) } }
    } else {
        html::table(caption, head, &rows)
    }
}

/// Cells of text.
pub fn text_cells(texts: impl IntoIterator<Item = String>) -> Vec<Markup> {
    texts.into_iter().map(|text| html! { (text) }).collect()
}

/// Cells of text, and a last one with a command, if there is one.
pub fn row_with_command(texts: impl IntoIterator<Item = String>, command: impl Into<Option<String>>) -> Vec<Markup> {
    let mut cells = text_cells(texts);
    cells.push(command.into().map(|line| html::shell_command(&line)).unwrap_or_default());
    cells
}

/// A list of commands, each under its purpose.
pub fn command_list(all: &[(&str, String)]) -> Markup {
    html! { dl { @for (purpose, line) in all { dt { (purpose) } dd { (html::shell_command(line)) } } } }
}

/// A link to another page of the console.
pub fn link(page: &str, query: &[(&str, &str)], text: &str) -> Markup {
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(query).finish();
    html! { a href={ "./" (page) "?" (query) } { (text) } }
}

pub fn text_input(name: &str, label: &str, value: &str) -> Markup {
    html! { label { (label) input type="text" name=(name) value=(value) spellcheck="false"; } }
}

/// The fields of a form that was sent.
pub struct Query(Vec<(String, String)>);

impl Query {
    pub fn parse(query: Option<&str>) -> Query {
        Query(form_urlencoded::parse(query.unwrap_or_default().as_bytes()).into_owned().collect())
    }

    /// None for an empty field. Blanks around a pasted value do not count.
    pub fn non_empty_value(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(key, _)| key == name).map(|(_, value)| value.trim()).filter(|value| !value.is_empty())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
