//! Serves `/metrics` for Prometheus: plain HTTP/1.1 on loopback, with limits on everything.

use crate::evict_oldest::EvictOldest;
use crate::listen::{StopSignal, wait_for_stop};
use http_body_util::Full;
use hyper::{
    Method, Request, Response, StatusCode,
    body::{Bytes, Incoming},
    header::{ACCEPT, ALLOW, CONTENT_TYPE},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use std::{convert::Infallible, sync::Arc, time::Duration};
use tokio::net::{TcpListener, TcpStream};

/// Maximum concurrent connections. At the limit, a new connection evicts the oldest.
const CONNECTIONS_MAX: usize = 16;
/// Limits on a request head: the time to receive it, in milliseconds, and its size, in bytes.
const HEAD_MS_MAX: u64 = 2_000;
const HEAD_BYTES_MAX: usize = 8 << 10;
/// Maximum lifetime of a connection, in milliseconds.
const CONNECTION_MS_MAX: u64 = 60_000;
const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The Prometheus text format, which predates OpenMetrics.
const PLAIN: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Renders all metrics in the OpenMetrics text format.
pub type MetricsRenderer = Arc<dyn Fn() -> String + Send + Sync>;

/// Serves the page until `stop`.
pub async fn serve(listener: TcpListener, page: MetricsRenderer, stop: StopSignal) {
    let mut connections = EvictOldest::default();
    let mut stopped = std::pin::pin!(wait_for_stop(stop));
    loop {
        tokio::select! {
            biased;
            () = &mut stopped => return,
            () = connections.reap_finished_task() => {}
            accepted = listener.accept() => if let Ok((stream, _)) = accepted {
                connections.spawn_evicting_oldest(CONNECTIONS_MAX, serve_connection(stream, page.clone()));
            },
        }
    }
}

async fn serve_connection(stream: TcpStream, page: MetricsRenderer) {
    let answer = service_fn(move |request| std::future::ready(Ok::<_, Infallible>(handle_request(&request, &page))));
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(Duration::from_millis(HEAD_MS_MAX));
    http.max_buf_size(HEAD_BYTES_MAX);

    let connection = http.serve_connection(TokioIo::new(stream), answer);
    // An error only means that the connection has ended.
    let _ = tokio::time::timeout(Duration::from_millis(CONNECTION_MS_MAX), connection).await;
}

fn handle_request(request: &Request<Incoming>, page: &MetricsRenderer) -> Response<Full<Bytes>> {
    let plain = |status, body: String| {
        let mut response = Response::new(Full::new(Bytes::from(body)));
        *response.status_mut() = status;
        response
    };

    match (request.method(), request.uri().path()) {
        (&Method::GET, "/metrics") => {
            let (kind, body) = if wants_prometheus_text(request) {
                (PLAIN, to_prometheus_text(&page()))
            } else {
                (OPENMETRICS, page())
            };
            let mut response = plain(StatusCode::OK, body);
            response.headers_mut().insert(CONTENT_TYPE, kind.parse().expect("a constant of plain ASCII"));
            response
        }
        (_, "/metrics") => {
            let mut response = plain(StatusCode::METHOD_NOT_ALLOWED, String::new());
            response.headers_mut().insert(ALLOW, "GET".parse().expect("a constant of plain ASCII"));
            response
        }
        (_, _) => plain(StatusCode::NOT_FOUND, "metrics are at /metrics\n".into()),
    }
}

/// Whether the client accepts the older format, and not OpenMetrics.
fn wants_prometheus_text<T>(request: &Request<T>) -> bool {
    let names =
        |kind: &str| request.headers().get_all(ACCEPT).iter().any(|v| v.to_str().is_ok_and(|v| v.contains(kind)));
    names("text/plain") && !names("application/openmetrics-text")
}

/// Converts OpenMetrics to the older Prometheus text format. In the older format, a counter's name also ends in `_total` in the lines
/// that describe the counter, and there are no `# UNIT` or `# EOF` lines.
fn to_prometheus_text(openmetrics: &str) -> String {
    let mut text = String::with_capacity(openmetrics.len());
    let mut help = "";

    for line in openmetrics.lines() {
        if let Some((_, text_of_help)) = line.strip_prefix("# HELP ").and_then(|rest| rest.split_once(' ')) {
            help = text_of_help;
        } else if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            let (end, kind) = match kind {
                "counter" => ("_total", "counter"),
                "info" => ("_info", "gauge"),
                "unknown" => ("", "untyped"),
                kind => ("", kind),
            };
            text += &format!("# HELP {name}{end} {help}\n# TYPE {name}{end} {kind}\n");
        } else if !line.starts_with('#') {
            text += line;
            text.push('\n');
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        sync::watch,
    };

    async fn send_raw_request(address: std::net::SocketAddr, head: &str) -> String {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(head.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap_or_default();
        answer
    }

    #[tokio::test]
    async fn server_serves_metrics_and_refuses_other_requests() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (stop, stopped) = watch::channel(false);
        let serving = tokio::spawn(serve(listener, Arc::new(|| "claviger_up 1\n# EOF\n".into()), stopped));
        let req =
            |method: &str, path: &str| format!("{method} {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
        let good = send_raw_request(address, &req("GET", "/metrics")).await;
        assert!(good.starts_with("HTTP/1.1 200") && good.ends_with("\r\n\r\nclaviger_up 1\n# EOF\n"), "{good}");
        let older = "GET /metrics HTTP/1.1\r\nhost: x\r\naccept: text/plain;version=0.0.4, */*;q=0.1\r\nconnection: close\r\n\r\n";
        let older = send_raw_request(address, older).await;
        assert!(older.contains("text/plain; version=0.0.4") && older.ends_with("\r\n\r\nclaviger_up 1\n"), "{older}");
        assert!(send_raw_request(address, &req("GET", "/")).await.starts_with("HTTP/1.1 404"));
        assert!(send_raw_request(address, &req("POST", "/metrics")).await.starts_with("HTTP/1.1 405"));
        let long = format!("GET /metrics HTTP/1.1\r\nx: {}\r\n\r\n", "x".repeat(HEAD_BYTES_MAX));
        assert!(!send_raw_request(address, &long).await.contains("claviger_up"));
        assert!(send_raw_request(address, &req("GET", "/metrics")).await.starts_with("HTTP/1.1 200"));
        let mut idle = Vec::new();
        for _ in 0..CONNECTIONS_MAX * 2 {
            idle.push(TcpStream::connect(address).await.unwrap());
        }
        assert!(
            send_raw_request(address, &req("GET", "/metrics")).await.starts_with("HTTP/1.1 200"),
            "idle connections are evicted"
        );
        stop.send(true).unwrap();
        serving.await.unwrap();
    }

    #[test]
    fn openmetrics_converts_to_prometheus_text_format() {
        let today = "# HELP calls_seconds Calls.\n# TYPE calls_seconds counter\n# UNIT calls_seconds seconds\ncalls_seconds_total{a=\"b\"} 1\n\
                     # HELP build Of which release.\n# TYPE build info\nbuild_info{v=\"1\"} 1\n# HELP up Up.\n# TYPE up gauge\nup 1\n# EOF\n";
        let older = "# HELP calls_seconds_total Calls.\n# TYPE calls_seconds_total counter\ncalls_seconds_total{a=\"b\"} 1\n\
                     # HELP build_info Of which release.\n# TYPE build_info gauge\nbuild_info{v=\"1\"} 1\n# HELP up Up.\n# TYPE up gauge\nup 1\n";
        assert_eq!(to_prometheus_text(today), older);
    }
}
