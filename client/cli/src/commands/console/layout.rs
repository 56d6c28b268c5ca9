//! The frame of every page of the console, and the parts that its pages share.

use crate::display::{is_refusal_outcome, shell_quote, short_identity};
use crate::failure::Failure;
use crate::html::{self, Tone};
use claviger_client::Client;
use maud::{Markup, html};

/// The Content Security Policy of the pages. It lets only our own script file run, and forbids loading anything from other origins.
pub const CONTENT_POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'";

const PAGES: [(&str, &str); 6] = [
    ("", "Overview"),
    ("ceremonies", "Ceremonies"),
    ("keys", "Keys"),
    ("access", "Access"),
    ("audit", "Audit log"),
    ("report", "Report"),
];

pub fn wrap_in_page_frame(name: &str, title: &str, cluster: &str, identity: &str, body: &Markup) -> String {
    let current = if name == "key" { "keys" } else { name };
    let page = html! {
        header { div {
            a.skip href="#main" { "Skip to the content" }
            div.brand { "Claviger " strong { (cluster) } " " span.note { "Read-only, as " (html::readable(identity)) } }
            nav aria-label="Pages" {
                @for (path, title) in PAGES { " " a href={ "./" (path) } aria-current=[(path == current).then_some("page")] { (title) } }
            }
        } }
        main id="main" tabindex="-1" { h1 { (title) } (body) }
    };
    html::document(&format!("{title} - {cluster} - Claviger"), CONTENT_POLICY, &page)
}

/// Renders a coloured badge for the state of a node, key, version or share, or for the outcome of a call.
pub fn state_badge(state: &str) -> Markup {
    let tone = match state {
        "open" | "enabled" | "ok" | "offered" | "signed" => Tone::Good,
        _ if state.starts_with("opened_by") => Tone::Good,
        "sealed" | "unreachable" | "open, cannot answer" | crate::commands::members::table::NO_DATA_LABEL => Tone::Bad,
        _ if state.ends_with("destroy_scheduled") || is_refusal_outcome(state) && state != "disabled" => Tone::Bad,
        _ if state.ends_with("destroyed") || state == "pending" => Tone::Neutral,
        _ => Tone::Warning,
    };
    html::badge(tone, state)
}

/// Renders text cells, and renders the cell at `column` as a state badge.
pub fn row_with_state(texts: impl IntoIterator<Item = String>, column: usize) -> Vec<Markup> {
    let cell = |(place, text): (usize, String)| {
        if place == column { state_badge(&text) } else { html::readable(&text) }
    };
    texts.into_iter().enumerate().map(cell).collect()
}

/// Renders the page for a refused request. The page reveals nothing about the cluster.
pub fn refusal_page(sentence: &str) -> String {
    html::document("Claviger", CONTENT_POLICY, &html! { main { h1 { "Claviger" } p { (sentence) } } })
}

/// Renders a section of a page, or the reason why it cannot be shown. One section can fail while the others work, because they
/// need different roles and the cluster may be sealed.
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
pub fn render_backticks_as_code(text: &str) -> Markup {
    html! { @for (number, part) in text.split('`').enumerate() { @if number % 2 == 1 { code { (part) } } @else { (part) } } }
}

/// Renders a table, or the sentence in `none` if there are no rows.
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

/// Renders each text as a table cell.
pub fn text_cells(texts: impl IntoIterator<Item = String>) -> Vec<Markup> {
    texts.into_iter().map(|text| html::readable(&text)).collect()
}

/// Renders text cells, followed by a cell for the optional command.
pub fn row_with_command(texts: impl IntoIterator<Item = String>, command: impl Into<Option<String>>) -> Vec<Markup> {
    let mut cells = text_cells(texts);
    cells.push(command.into().map(|line| html::shell_command(&line)).unwrap_or_default());
    cells
}

/// Renders a list of commands. Each command appears below a line that says what it is for.
pub fn command_list(all: &[(&str, String)]) -> Markup {
    html! { dl { @for (purpose, line) in all { dt { (purpose) } dd { (html::shell_command(line)) } } } }
}

/// Returns the default names of the viewer's share file and private file. If the viewer is not a custodian, the names are
/// placeholders.
pub fn custodian_file_names(client: &Client) -> [String; 2] {
    let name = short_identity(client.identity()).strip_prefix("custodian/").unwrap_or("NAME");
    ["share", "custodian"].map(|extension| shell_quote(&format!("{name}.{extension}")))
}

/// Renders a link to another page of the console.
pub fn link(page: &str, query: &[(&str, &str)], text: &str) -> Markup {
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(query).finish();
    html! { a href={ "./" (page) "?" (query) } { (html::readable(text)) } }
}

pub fn text_input(name: &str, label: &str, value: &str) -> Markup {
    html! { label { (label) input type="text" name=(name) value=(value) spellcheck="false"; } }
}

/// The fields of a submitted form.
pub struct Query(Vec<(String, String)>);

impl Query {
    pub fn parse(query: Option<&str>) -> Query {
        Query(form_urlencoded::parse(query.unwrap_or_default().as_bytes()).into_owned().collect())
    }

    /// Returns the value without surrounding whitespace, or None if the field is empty.
    pub fn non_empty_value(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(key, _)| key == name).map(|(_, value)| value.trim()).filter(|value| !value.is_empty())
    }
}
