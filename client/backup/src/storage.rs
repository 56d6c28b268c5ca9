//! A fake bucket on loopback. It implements as much of S3 as a backup needs, fails on demand, and holds one object.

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
    parts: Vec<u8>,
    object: Option<Vec<u8>>,
}

impl Storage {
    /// `answer` decides by the first line of each request.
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

    /// The object, if its upload was completed.
    pub fn object(&self) -> Option<Vec<u8>> {
        self.held.lock().unwrap().object.clone()
    }
}

/// Answers one request. None if the bucket has stopped.
fn serve(mut stream: TcpStream, held: &Mutex<Held>, answer: &impl Fn(&str) -> Answer) -> Option<()> {
    let mut reader = BufReader::new(stream.try_clone().unwrap());
    let (mut first, mut length) = (String::new(), 0);
    reader.read_line(&mut first).unwrap();
    loop {
        let mut line = String::new();
        reader.read_line(&mut line).unwrap();
        match line.trim_end().to_ascii_lowercase().split_once(": ") {
            Some(("content-length", bytes)) => length = bytes.parse().unwrap(),
            Some(_) => {}
            None => break,
        }
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body).unwrap();
    let answer = answer(&first);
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
        Answer::Good | Answer::Versioned => (200, done(&first, &body, &mut held.lock().unwrap())),
        Answer::Flipped => {
            let mut object = done(&first, &body, &mut held.lock().unwrap());
            object[200_000] ^= 1;
            (200, object)
        }
    };
    let head = "etag: \"x\"\r\nlast-modified: Sun, 03 Jan 2027 04:00:00 GMT\r\nconnection: close";
    write!(stream, "HTTP/1.1 {status} x\r\n{version}{head}\r\ncontent-length: {}\r\n\r\n", body.len()).unwrap();
    stream.write_all(&body).unwrap();
    Some(())
}

/// Does what S3 would do, and returns the body of its response.
fn done(first: &str, body: &[u8], held: &mut Held) -> Vec<u8> {
    let (method, path) = first.split_once(' ').unwrap();
    match method {
        "GET" if path.starts_with("/bucket?") => {
            b"<ListBucketResult><IsTruncated>false</IsTruncated><KeyCount>0</KeyCount></ListBucketResult>".to_vec()
        }
        "GET" => held.object.clone().unwrap(),
        "PUT" => {
            held.parts.extend_from_slice(body);
            Vec::new()
        }
        "POST" if path.contains("?uploads") => {
            b"<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>".to_vec()
        }
        "POST" if path.contains("uploadId") => {
            held.object = Some(std::mem::take(&mut held.parts));
            b"<CompleteMultipartUploadResult><ETag>x</ETag></CompleteMultipartUploadResult>".to_vec()
        }
        // Deletes the object. A cancelled upload has none yet.
        _ => {
            held.object = None;
            b"<DeleteResult><Deleted><Key>x</Key></Deleted></DeleteResult>".to_vec()
        }
    }
}
