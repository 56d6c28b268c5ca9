//! Ensures that only the user's own browser can use the console. This is needed because other users of this machine can reach the
//! port, and so can any web page in the browser.

use crate::random;
use claviger_core::crypto::constant_time_eq;
use hyper::Request;
use hyper::header::{COOKIE, HOST};
use std::cell::RefCell;
use std::net::SocketAddr;

pub struct Login {
    address: SocketAddr,
    /// The token in the most recently printed login URL. The token works only once, because other users of this machine can see it in
    /// the browser's command line.
    token: RefCell<String>,
    cookie: String,
    /// A random prefix for every URL path. Browsers send a cookie to all ports of a host. Restricting the cookie to this secret path
    /// keeps the browser from sending it to other local servers.
    folder: String,
}

pub enum LoginDecision<'a> {
    /// The name of the page that is asked for.
    Page(&'a str),
    /// The request has a valid one-time login URL. The response must set `cookie`, and redirect the browser to `home`.
    LoggedIn {
        cookie: String,
        home: String,
    },
    Refused,
}

fn random_token() -> String {
    hex::encode(random::fresh_random_bytes::<16>().into_bytes())
}

impl Login {
    pub fn new(address: SocketAddr) -> Login {
        Login {
            address,
            token: RefCell::new(random_token()),
            cookie: random_token(),
            folder: format!("/{}/", random_token()),
        }
    }

    /// Returns the login URL, which works only once.
    pub fn one_time_login_url(&self) -> String {
        format!("http://{}/login/{}", self.address, self.token.borrow())
    }

    pub fn authenticate_request<'a>(&self, request: &'a Request<()>) -> LoginDecision<'a> {
        let header = |name| request.headers().get_all(name).into_iter().filter_map(|value| value.to_str().ok());

        // Check the host name to prevent DNS rebinding. Ignore the port, which may differ behind `ssh -L`.
        let host_name = header(HOST).next().and_then(|host| host.split(':').next());
        if !matches!(host_name, Some("127.0.0.1" | "localhost")) {
            return LoginDecision::Refused;
        }

        let path = request.uri().path();
        let is_current = |token: &str| constant_time_eq(token.as_bytes(), self.token.borrow().as_bytes());
        if path.strip_prefix("/login/").is_some_and(is_current) {
            self.token.replace(random_token());
            let cookie = format!("claviger={}; Path={}; HttpOnly; SameSite=Strict", self.cookie, self.folder);
            return LoginDecision::LoggedIn { cookie, home: self.folder.clone() };
        }

        let mut cookies =
            header(COOKIE).flat_map(|all| all.split(';')).filter_map(|one| one.trim().strip_prefix("claviger="));
        let is_ours = cookies.any(|cookie| constant_time_eq(cookie.as_bytes(), self.cookie.as_bytes()));
        path.strip_prefix(&self.folder).filter(|_| is_ours).map_or(LoginDecision::Refused, LoginDecision::Page)
    }
}
