//! `claviger console`: serves web pages about the cluster on this machine, and reads the data with the caller's own
//! certificate. Nodes authorize and record every call as usual. The pages are read-only: for each change, they show the command
//! to run.

mod access;
mod attention;
mod audit;
mod audit_records;
mod ceremonies;
mod chart;
mod cluster;
mod key_use;
mod keys;
mod layout;
mod login;

use crate::commands::audit::progress::ReadProgress;
use crate::commands::report::{self, EvidenceReport};
use crate::failure::Failure;
use crate::output::{CommandReport, Printer, warn};
use crate::settings::CliSettings;
use bytes::Bytes;
use clap::Args;
use claviger_client::Client;
use futures_util::stream::{FuturesUnordered, StreamExt};
use http_body_util::Full;
use hyper::{Method, Request, Response, StatusCode, header, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use layout::{Query, section_or_error, text_input};
use login::{Login, LoginDecision};
use maud::{Markup, html};
use serde_json::json;
use std::convert::Infallible;
use std::io::IsTerminal;
use std::net::Ipv4Addr;
use std::process::Stdio;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};

pub const EXAMPLES: &str = "\
Serves web pages about the cluster on 127.0.0.1, and opens your browser. The pages are read-only, and show only what \
your certificate may see. Next to each item, they show the command that changes it. The printed URL works only once. \
Press Ctrl-C to stop the console.

Examples:
  claviger console
  claviger console --port 7080 --no-open     # to connect remotely: ssh -L 7080:127.0.0.1:7080";

/// Maximum number of concurrent connections. Further connections wait.
const CONNECTIONS_MAX: usize = 64;
/// Limits for the request headers: their size in bytes, and the time to send them. The size limit is generous, because the browser also
/// sends the cookies of other local programs.
const HEAD_BYTES_MAX: usize = 64 << 10;
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
const HTML: &str = "text/html; charset=utf-8";

/// Where to listen.
#[derive(Args)]
pub struct ConsoleArgs {
    /// The port on 127.0.0.1 [default: any free port].
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    port: u16,
    /// Print the URL without opening a browser.
    #[arg(long)]
    no_open: bool,
}

struct ConsoleServer<'a> {
    client: Client,
    settings: &'a CliSettings,
    out: &'a Printer,
    login: Login,
    cluster: String,
}

pub async fn run(args: &ConsoleArgs, settings: &CliSettings, out: &Printer) -> Result<CommandReport, Failure> {
    let client = settings.new_client()?;
    // Call the cluster once now, so that a wrong address or certificate is reported in the terminal instead of the browser. Sealed
    // nodes answer this call too.
    let cluster = client.seal_status().await?.cluster;

    let bind_error = |error| {
        Failure::new(format!("cannot listen on port {}: {error}", args.port)).with_next_step("choose another --port")
    };
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, args.port)).await.map_err(bind_error)?;
    let console = ConsoleServer { login: Login::new(listener.local_addr()?), client, settings, out, cluster };

    let url = console.login.one_time_login_url();
    let text =
        format!("The console of {} runs until you press Ctrl-C. Open it here:\n{url}", console.client.identity());
    out.print(&CommandReport::new(json!({ "url": url }), text))?;

    if !args.no_open && std::io::stdout().is_terminal() {
        open_browser(&url);
    }

    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => {
                connections.extend(accepted.map(|(stream, _)| console.serve_connection(stream)));
            }
            Some(()) = connections.next() => {}
        }
    }
}

fn open_browser(url: &str) {
    let mut command = tokio::process::Command::from(claviger_host::os::browser_command(url));
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    if command.spawn().is_err() {
        warn("no browser can be started from here: open the address in a browser yourself");
    }
}

impl ConsoleServer<'_> {
    async fn serve_connection(&self, stream: TcpStream) {
        let answer = service_fn(|request: Request<_>| async move {
            Ok::<_, Infallible>(self.handle_request(request.map(drop)).await)
        });
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT).max_buf_size(HEAD_BYTES_MAX);
        // An error only means that the connection has ended.
        let _ = http.serve_connection(TokioIo::new(stream), answer).await;
    }

    async fn handle_request(&self, request: Request<()>) -> Response<Full<Bytes>> {
        let refuse = |status, sentence| build_response(status, HTML, layout::refusal_page(sentence));
        if request.method() != Method::GET {
            let mut response = refuse(StatusCode::METHOD_NOT_ALLOWED, "The console changes nothing.");
            response.headers_mut().insert(header::ALLOW, header::HeaderValue::from_static("GET"));
            return response;
        }

        match self.login.authenticate_request(&request) {
            LoginDecision::Page(name) => self.render_page(name, &Query::parse(request.uri().query())).await,
            LoginDecision::LoggedIn { cookie, home } => {
                let url = self.login.one_time_login_url();
                let text = format!("A browser has connected. For another one:\n{url}");
                let _ = self.out.print(&CommandReport::new(json!({ "url": url }), text)); // serve the browser even if printing fails

                let mut response = build_response(StatusCode::SEE_OTHER, HTML, String::new());
                for (name, value) in [(header::SET_COOKIE, cookie), (header::LOCATION, home)] {
                    response.headers_mut().insert(name, value.parse().expect("plain ASCII"));
                }
                response
            }
            LoginDecision::Refused => refuse(
                StatusCode::FORBIDDEN,
                "Open the newest address that “claviger console” has printed in its terminal. Each address works once.",
            ),
        }
    }

    async fn render_page(&self, name: &str, query: &Query) -> Response<Full<Bytes>> {
        let client = &self.client;
        let settings = self.settings;
        let (title, body) = match name {
            "" => ("Overview", cluster::render_page(client, settings).await),
            "ceremonies" => ("Ceremonies", ceremonies::render_page(client).await),
            "keys" => ("Keys", keys::render_list_page(client, settings, query).await),
            "key" => (query.non_empty_value("name").unwrap_or("Key"), keys::render_key_page(client, query).await),
            "access" => ("Access", access::render_page(client, settings).await),
            "audit" => ("Audit log", audit::render_page(client, settings, query).await),
            "report" => ("Report", report_page(client, query).await),
            "live" => {
                let parts = cluster::render_live_parts(client, settings, false).await;
                return build_response(StatusCode::OK, HTML, parts.into_string());
            }
            "live.js" => {
                return build_response(StatusCode::OK, "text/javascript", include_str!("console/live.js").into());
            }
            _ => return build_response(StatusCode::NOT_FOUND, HTML, layout::refusal_page("There is no such page.")),
        };

        let page = layout::wrap_in_page_frame(name, title, &self.cluster, client.identity(), &body);
        build_response(StatusCode::OK, HTML, page)
    }
}

/// Renders the report page. The report is generated only after the viewer has chosen a period, because it reads all audit records of
/// that period.
async fn report_page(client: &Client, query: &Query) -> Markup {
    let since = query.non_empty_value("since");
    let body = match since {
        None => Ok(
            html! { p { "The report lists evidence for PCI DSS, ISO 27001, SOC 2, HIPAA and GDPR. On a busy cluster a long period takes minutes." } },
        ),
        Some(since) => EvidenceReport::gather(client, since, ReadProgress::hidden()).await.map(|(evidence, _)| {
            let command = format!("claviger report --since {} --html report.html", crate::display::shell_quote(since));
            html! { p { "To keep it as a file: " (crate::html::shell_command(&command)) } (report::page::render_body(&evidence, crate::html::readable)) }
        }),
    };

    html! {
        form action="report" {
            (text_input("since", "Period begins (a date, or how long ago)", since.unwrap_or("90d")))
            button type="submit" { "Make the report" }
        }
        (section_or_error(None, body))
    }
}

fn build_response(status: StatusCode, kind: &'static str, body: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::from(body));
    *response.status_mut() = status;
    for (name, value) in [
        (header::CONTENT_TYPE, kind),
        (header::CONTENT_SECURITY_POLICY, layout::CONTENT_POLICY),
        (header::CACHE_CONTROL, "no-store"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::X_FRAME_OPTIONS, "DENY"),
    ] {
        response.headers_mut().insert(name, header::HeaderValue::from_static(value));
    }
    response
}
