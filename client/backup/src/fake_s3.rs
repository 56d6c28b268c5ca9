//! A fake bucket on loopback. It implements as much of S3 as a backup needs, and fails on demand.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

/// The response to a request.
pub enum FakeResponse {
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
pub struct FakeS3 {
    pub address: String,
    contents: Arc<Mutex<BucketContents>>,
}

#[derive(Default)]
struct BucketContents {
    parts: BTreeMap<String, Vec<u8>>,
    objects: BTreeMap<String, Vec<u8>>,
}

impl FakeS3 {
    /// `answer` decides by the head of each request: its first line, and its headers.
    pub fn start(answer: impl Fn(&str) -> FakeResponse + Send + 'static) -> FakeS3 {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (address, contents) = (format!("http://{}", listener.local_addr().unwrap()), Arc::new(Mutex::default()));
        let storage = FakeS3 { address, contents: contents.clone() };
        std::thread::spawn(move || {
            while let Ok((stream, _)) = listener.accept() {
                if serve_request(stream, &contents, &answer).is_none() {
                    return;
                }
            }
        });
        storage
    }

    /// The first backup whose upload was completed.
    pub fn first_backup(&self) -> Option<Vec<u8>> {
        let contents = self.contents.lock().unwrap();
        contents.objects.iter().find(|(key, _)| key.ends_with(".snapshot")).map(|(_, object)| object.clone())
    }

    pub fn keys(&self) -> Vec<String> {
        self.contents.lock().unwrap().objects.keys().cloned().collect()
    }

    /// Adds an empty object.
    pub fn add_empty_object(&self, key: &str) {
        self.contents.lock().unwrap().objects.insert(key.into(), Vec::new());
    }
}

/// Answers one request. None if the bucket has stopped.
fn serve_request(
    mut stream: TcpStream,
    contents: &Mutex<BucketContents>,
    answer: &impl Fn(&str) -> FakeResponse,
) -> Option<()> {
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
    let version = if matches!(answer, FakeResponse::Versioned) { "x-amz-version-id: 3HL4kqtJ\r\n" } else { "" };
    let (status, body) = match answer {
        FakeResponse::Gone => return None,
        FakeResponse::Silent => {
            drop(reader.read(&mut [0]));
            return Some(());
        }
        FakeResponse::Refusal(status, code) => {
            let secret = "<StringToSign>secret</StringToSign>";
            (status, format!("<Error><Code>{code}</Code><Message>no</Message>{secret}</Error>").into_bytes())
        }
        FakeResponse::Good | FakeResponse::Versioned => {
            (200, apply_request(&head, &body, &mut contents.lock().unwrap()))
        }
        FakeResponse::Flipped => {
            let mut object = apply_request(&head, &body, &mut contents.lock().unwrap());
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
fn apply_request(head: &str, body: &[u8], contents: &mut BucketContents) -> Vec<u8> {
    let words: Vec<&str> = head.split(' ').collect();
    let url = url::Url::parse(&format!("http://storage{}", words[1])).unwrap();
    let query = |name: &str| url.query_pairs().find(|(known, _)| known == name).map(|(_, value)| value.into_owned());
    let key = url.path().trim_start_matches("/bucket/").to_owned();
    let response = match words[0] {
        "GET" if query("list-type").is_some() => {
            list_page(contents, &query("prefix").unwrap(), query("continuation-token"))
        }
        "GET" => return contents.objects[&key].clone(),
        "PUT" => {
            match query("partNumber") {
                Some(number) => contents.parts.insert(number, body.to_vec()),
                None => contents.objects.insert(key, body.to_vec()),
            };
            String::new()
        }
        "POST" if query("uploads").is_some() => {
            "<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>".into()
        }
        "POST" if query("uploadId").is_some() => {
            let parts: Vec<_> = std::mem::take(&mut contents.parts).into_values().collect();
            contents.objects.insert(key, parts.concat());
            "<CompleteMultipartUploadResult><ETag>x</ETag></CompleteMultipartUploadResult>".into()
        }
        // Deletes the objects that the body names. A cancelled upload names none.
        _ => {
            contents.objects.retain(|key, _| !String::from_utf8_lossy(body).contains(&format!("<Key>{key}</Key>")));
            "<DeleteResult><Deleted><Key>x</Key></Deleted></DeleteResult>".into()
        }
    };
    response.into_bytes()
}

/// One page of a listing, with a single object, so that callers must ask for further pages.
fn list_page(contents: &BucketContents, prefix: &str, token: Option<String>) -> String {
    let index: usize = token.map_or(0, |token| token.parse().unwrap());
    let page = contents.objects.iter().filter(|(key, _)| key.starts_with(prefix)).nth(index).map(|(key, object)| {
        let time = "<LastModified>2027-01-03T04:00:00Z</LastModified>";
        let next = format!("<NextContinuationToken>{}</NextContinuationToken>", index + 1);
        let key = key.replace('\r', "&#13;");
        format!("<Contents><Key>{key}</Key><Size>{}</Size>{time}</Contents>{next}", object.len())
    });
    format!("<ListBucketResult>{}</ListBucketResult>", page.unwrap_or_default())
}
