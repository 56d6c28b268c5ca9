//! A fake bucket on loopback. It implements as much of S3 as a backup needs, and fails on demand.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

/// The response to a request.
pub enum Answer {
    /// As S3 would respond.
    Good,
    /// An S3 error with this status and code.
    Refusal(u16, &'static str),
    /// None: the bucket closes the connection, and stops listening.
    Gone,
    /// None: the bucket keeps the connection open until the caller closes it.
    Silent,
    /// The object with one flipped bit.
    Flipped,
    /// As a bucket with versions would respond.
    Versioned,
}

/// Runs until the test process ends.
pub struct Storage {
    pub address: String,
    held: Arc<Mutex<Held>>,
}

#[derive(Default)]
struct Held {
    parts: BTreeMap<String, Vec<u8>>,
    objects: BTreeMap<String, Vec<u8>>,
}

impl Storage {
    /// `answer` decides by the head of each request: its first line, and its headers.
    pub fn start(answer: impl Fn(&str) -> Answer + Send + 'static) -> Storage {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (address, held) = (format!("http://{}", listener.local_addr().unwrap()), Arc::new(Mutex::default()));
        let storage = Storage { address, held: held.clone() };
        std::thread::spawn(move || {
            while let Ok((stream, _)) = listener.accept() {
                if serve(stream, &held, &answer).is_none() {
                    return;
                }
            }
        });
        storage
    }

    /// The first backup whose upload was completed.
    pub fn object(&self) -> Option<Vec<u8>> {
        let held = self.held.lock().unwrap();
        held.objects.iter().find(|(key, _)| key.ends_with(".snapshot")).map(|(_, object)| object.clone())
    }

    pub fn keys(&self) -> Vec<String> {
        self.held.lock().unwrap().objects.keys().cloned().collect()
    }

    /// Adds an empty object.
    pub fn add(&self, key: &str) {
        self.held.lock().unwrap().objects.insert(key.into(), Vec::new());
    }
}

/// Answers one request. None if the bucket has stopped.
fn serve(mut stream: TcpStream, held: &Mutex<Held>, answer: &impl Fn(&str) -> Answer) -> Option<()> {
    let mut reader = BufReader::new(stream.try_clone().unwrap());
    let (mut head, mut length) = (String::new(), 0);
    reader.read_line(&mut head).unwrap();
    loop {
        let mut line = String::new();
        reader.read_line(&mut line).unwrap();
        head.push_str(&line);
        match line.trim_end().to_ascii_lowercase().split_once(": ") {
            Some(("content-length", bytes)) => length = bytes.parse().unwrap(),
            Some(_) => {}
            None => break,
        }
    }
    let mut body = vec![0; length];
    if head.is_empty() || reader.read_exact(&mut body).is_err() {
        return Some(()); // the caller gave up
    }
    let answer = answer(&head);
    let version = if matches!(answer, Answer::Versioned) { "x-amz-version-id: 3HL4kqtJ\r\n" } else { "" };
    let (status, body) = match answer {
        Answer::Gone => return None,
        Answer::Silent => {
            drop(reader.read(&mut [0]));
            return Some(());
        }
        Answer::Refusal(status, code) => {
            let secret = "<StringToSign>secret</StringToSign>";
            (status, format!("<Error><Code>{code}</Code><Message>no</Message>{secret}</Error>").into_bytes())
        }
        Answer::Good | Answer::Versioned => (200, done(&head, &body, &mut held.lock().unwrap())),
        Answer::Flipped => {
            let mut object = done(&head, &body, &mut held.lock().unwrap());
            object[200_000] ^= 1;
            (200, object)
        }
    };
    let head = "etag: \"x\"\r\nlast-modified: Sun, 03 Jan 2027 04:00:00 GMT\r\nconnection: close";
    let head = format!("HTTP/1.1 {status} x\r\n{version}{head}\r\ncontent-length: {}\r\n\r\n", body.len());
    stream.write_all(&[head.into_bytes(), body].concat()).ok(); // the caller may have given up
    Some(())
}

/// Does what S3 would do, and returns the body of its response.
fn done(head: &str, body: &[u8], held: &mut Held) -> Vec<u8> {
    let words: Vec<&str> = head.split(' ').collect();
    let url = url::Url::parse(&format!("http://storage{}", words[1])).unwrap();
    let query = |name: &str| url.query_pairs().find(|(known, _)| known == name).map(|(_, value)| value.into_owned());
    let key = url.path().trim_start_matches("/bucket/").to_owned();
    let response = match words[0] {
        "GET" if query("list-type").is_some() => list(held, &query("prefix").unwrap(), query("continuation-token")),
        "GET" => return held.objects[&key].clone(),
        "PUT" => {
            match query("partNumber") {
                Some(number) => held.parts.insert(number, body.to_vec()),
                None => held.objects.insert(key, body.to_vec()),
            };
            String::new()
        }
        "POST" if query("uploads").is_some() => {
            "<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>".into()
        }
        "POST" if query("uploadId").is_some() => {
            let parts: Vec<_> = std::mem::take(&mut held.parts).into_values().collect();
            held.objects.insert(key, parts.concat());
            "<CompleteMultipartUploadResult><ETag>x</ETag></CompleteMultipartUploadResult>".into()
        }
        // Deletes the objects that the body names. A cancelled upload names none.
        _ => {
            held.objects.retain(|key, _| !String::from_utf8_lossy(body).contains(&format!("<Key>{key}</Key>")));
            "<DeleteResult><Deleted><Key>x</Key></Deleted></DeleteResult>".into()
        }
    };
    response.into_bytes()
}

/// One page of a listing, with a single object, so that callers must ask for further pages.
fn list(held: &Held, prefix: &str, token: Option<String>) -> String {
    let index: usize = token.map_or(0, |token| token.parse().unwrap());
    let page = held.objects.iter().filter(|(key, _)| key.starts_with(prefix)).nth(index).map(|(key, object)| {
        let time = "<LastModified>2027-01-03T04:00:00Z</LastModified>";
        let next = format!("<NextContinuationToken>{}</NextContinuationToken>", index + 1);
        let key = key.replace('\r', "&#13;");
        format!("<Contents><Key>{key}</Key><Size>{}</Size>{time}</Contents>{next}", object.len())
    });
    format!("<ListBucketResult>{}</ListBucketResult>", page.unwrap_or_default())
}
