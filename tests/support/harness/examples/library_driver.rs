//! The Rust library's driver for the cases in `tests/libraries/`, whose README describes the protocol.

#![allow(clippy::print_stdout)]

use bytes::Bytes;
use claviger_client::{Client, Config, Each, Error, Files, StreamError, TokenConfig, Why, v1};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::{env, io, time::Duration};
use tokio::fs::File;

/// The fields of all requests.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Request {
    op: String,
    name: String,
    parent: String,
    destination: String,
    context: BTreeMap<String, String>,
    new_context: Option<BTreeMap<String, String>>,
    plaintext: String,
    ciphertext: String,
    data: String,
    signature: String,
    request_id: String,
    algorithm: Option<String>,
    version: u32,
    length: u32,
    revision: u64,
    jws: bool,
    input: String,
    output: String,
    items: Vec<Request>,
}

impl Request {
    fn context_pairs(&self) -> Vec<(String, String)> {
        self.context.clone().into_iter().collect()
    }

    fn to_encrypt(&self) -> v1::EncryptRequest {
        let (name, context) = (self.name.clone(), to_proto_pairs(&self.context));
        v1::EncryptRequest { name, context, plaintext: from_hex(&self.plaintext), ..Default::default() }
    }

    fn to_decrypt(&self) -> v1::DecryptRequest {
        let (name, context) = (self.name.clone(), to_proto_pairs(&self.context));
        v1::DecryptRequest { name, context, ciphertext: from_hex(&self.ciphertext), ..Default::default() }
    }

    fn to_re_encrypt(&self) -> v1::ReEncryptRequest {
        v1::ReEncryptRequest {
            name: self.name.clone(),
            ciphertext: from_hex(&self.ciphertext),
            context: to_proto_pairs(&self.context),
            destination: self.destination.clone(),
            new_context: self.new_context.as_ref().map(|new| v1::EncryptionContext { pairs: to_proto_pairs(new) }),
            ..Default::default()
        }
    }

    fn to_sign_version(&self) -> v1::SignVersionRequest {
        let name = self.name.clone();
        let data = Some(from_hex(&self.data));
        v1::SignVersionRequest { name, data, version: self.version, ..Default::default() }
    }

    fn to_create_key(&self) -> v1::CreateKeyRequest {
        let algorithm = self.algorithm.as_deref().unwrap_or("ALGORITHM_AES_256_GCM");
        v1::CreateKeyRequest {
            name: self.name.clone(),
            algorithm: v1::Algorithm::from_str_name(algorithm).expect("a known algorithm").into(),
            request_id: from_hex(&self.request_id),
            ..Default::default()
        }
    }
}

fn from_hex(text: &str) -> Bytes {
    hex::decode(text).expect("hex digits").into()
}

fn to_proto_pairs(context: &BTreeMap<String, String>) -> Vec<v1::ContextPair> {
    context.iter().map(|(name, value)| v1::ContextPair { name: name.clone(), value: value.clone() }).collect()
}

/// An error, as the answer that reports it.
struct Failure(Value);

impl Failure {
    fn new(kind: &str, reason: &str, error: impl ToString) -> Self {
        Failure(json!({ "error": { "kind": kind, "reason": reason, "message": error.to_string() } }))
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let (kind, reason) = match &error {
            Error::Refused { reason, .. } => ("refused", reason.as_str()),
            Error::Denied { .. } => ("denied", ""),
            Error::Unavailable { why: Why::Sealed, .. } => ("unavailable", "sealed"),
            Error::Unavailable { why: Why::NoQuorum, .. } => ("unavailable", "no_quorum"),
            Error::Unavailable { why: Why::Deadline, .. } => ("unavailable", "deadline"),
            Error::Unavailable { why: Why::Unreachable, .. } => ("unavailable", "unreachable"),
            Error::Unavailable { .. } => ("unavailable", ""),
            Error::Broken { .. } => ("broken", ""),
            Error::Config(_) => ("config", ""),
        };
        Failure::new(kind, reason, &error)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Failure::new("io", "", error)
    }
}

impl From<StreamError> for Failure {
    fn from(error: StreamError) -> Self {
        match error {
            StreamError::NotBegun(error) | StreamError::Midway { error, .. } => error.into(),
            StreamError::Read(error) | StreamError::Write(error) => error.into(),
        }
    }
}

fn client_from_env() -> Result<Client, Error> {
    let variable = |name: &str| env::var(format!("CLAVIGER_{name}")).unwrap_or_default();
    let (endpoints, ca, token_file) = (variable("ADDR").parse()?, variable("CA"), variable("TOKEN_FILE"));
    let deadline = Duration::from_millis(variable("DEADLINE_MS").parse().expect("a deadline"));
    if token_file.is_empty() {
        let files = Files { ca: ca.into(), cert: variable("CERT").into(), key: variable("KEY_FILE").into() };
        let mut config = Config::new(endpoints, files);
        config.deadline = deadline;
        return Client::new(&config);
    }
    let mut config = TokenConfig::new(endpoints, ca, token_file);
    config.deadline = deadline;
    Client::with_token(&config)
}

fn key_answer(key: Option<v1::Key>) -> Value {
    let key = key.expect("a key");
    json!({ "name": key.name, "primary_version": key.primary_version })
}

fn batch_answer<T>(results: Each<T>, to_answer: impl Fn(T) -> Value) -> Value {
    let answers = results.into_iter().map(|result| result.map_or_else(|error| Failure::from(error).0, &to_answer));
    json!({ "results": answers.collect::<Vec<_>>() })
}

async fn list_key_names(client: &Client, parent: &str) -> Result<Vec<String>, Error> {
    let mut request = v1::ListKeysRequest { parent: parent.into(), ..Default::default() };
    let mut names = Vec::new();
    loop {
        let page = client.list_keys(request.clone()).await?;
        names.extend(page.keys.into_iter().map(|key| key.name));
        if page.next_page_token.is_empty() {
            return Ok(names);
        }
        request.page_token = page.next_page_token;
    }
}

async fn answer(client: &Client, request: &Request) -> Result<Value, Failure> {
    let encrypted = |r: v1::EncryptResponse| json!({ "ciphertext": hex::encode(r.ciphertext), "version": r.version });
    let decrypted = |r: v1::DecryptResponse| json!({ "plaintext": hex::encode(r.plaintext) });
    let moved = |r: v1::ReEncryptResponse| json!({ "ciphertext": hex::encode(r.ciphertext), "version": r.version });
    let signed = |r: v1::SignResponse| json!({ "signature": hex::encode(r.signature), "version": r.version });
    let (name, items) = (request.name.as_str(), request.items.iter());
    Ok(match request.op.as_str() {
        "encrypt" => encrypted(client.encrypt_with(request.to_encrypt()).await?),
        "decrypt" => decrypted(client.decrypt_with(request.to_decrypt()).await?),
        "re_encrypt" => moved(client.re_encrypt_with(request.to_re_encrypt()).await?),
        "encrypt_batch" => {
            batch_answer(client.encrypt_batch(items.map(Request::to_encrypt).collect()).await?, encrypted)
        }
        "decrypt_batch" => {
            batch_answer(client.decrypt_batch(items.map(Request::to_decrypt).collect()).await?, decrypted)
        }
        "re_encrypt_batch" => {
            batch_answer(client.re_encrypt_batch(items.map(Request::to_re_encrypt).collect()).await?, moved)
        }
        "generate_data_key" => {
            let key = client.generate_data_key(name, &request.context_pairs()).await?;
            json!({ "plaintext": hex::encode(key.plaintext), "ciphertext": hex::encode(key.ciphertext) })
        }
        "random_bytes" => json!({ "data": hex::encode(client.generate_random_bytes(request.length).await?.data) }),
        "sign" => {
            let data = from_hex(&request.data);
            let response = if request.jws {
                let (name, data, format) = (name.into(), Some(data), v1::SignatureFormat::Jws.into());
                client.sign_version(v1::SignVersionRequest { name, data, format, ..Default::default() }).await?
            } else {
                client.sign(name, data).await?
            };
            signed(response)
        }
        "sign_batch" => batch_answer(client.sign_batch(items.map(Request::to_sign_version).collect()).await?, signed),
        "verify" => {
            client.verify(name, request.version, from_hex(&request.data), from_hex(&request.signature)).await?;
            json!({})
        }
        "public_key" => json!({ "pem": client.get_public_key(name, request.version).await?.pem }),
        "public_key_set" => json!({ "jwks": client.get_public_key_set(name).await?.jwks }),
        "create_key" => key_answer(client.create_key(request.to_create_key()).await?.key),
        "get_key" => key_answer(client.get_key(name).await?.key),
        "rotate_key" => key_answer(client.rotate_key(name).await?.key),
        "destroy_key" => {
            let request = v1::DestroyKeyVersionRequest { name: name.into(), all_versions: true, ..Default::default() };
            client.destroy_key_version(request).await?;
            json!({})
        }
        "list_keys" => json!({ "names": list_key_names(client, &request.parent).await? }),
        "encrypt_file" => {
            let (from, to) = (File::open(&request.input).await?, File::create(&request.output).await?);
            client.encrypt_stream(name, &request.context_pairs(), from, to).await?;
            json!({})
        }
        "decrypt_file" => {
            let (from, to) = (File::open(&request.input).await?, File::create(&request.output).await?);
            client.decrypt_stream(name, &request.context_pairs(), from, to).await?;
            json!({})
        }
        "revision" => json!({ "revision": client.revision() }),
        "at_least" => {
            client.at_least(request.revision);
            json!({})
        }
        other => panic!("unknown op {other}"),
    })
}

#[tokio::main]
async fn main() -> io::Result<()> {
    let client = client_from_env().map_err(Failure::from);
    // This blocks only the main thread. The runtime's workers keep the connections alive.
    for line in io::stdin().lines() {
        let request: Request = serde_json::from_str(&line?)?;
        match &client {
            Ok(client) => println!("{}", answer(client, &request).await.unwrap_or_else(|failure| failure.0)),
            Err(failure) => println!("{}", failure.0),
        }
    }
    Ok(())
}
