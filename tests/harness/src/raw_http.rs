//! A hand-written HTTP/1.1 client. The tests compare what is on the wire, so nothing may be
//! normalized.

use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// Timeout for a response, or for one line of a streamed response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// One request.
#[derive(Clone, Debug, Default)]
pub struct HttpRequest {
    /// Method.
    pub method: String,
    /// Path and query, sent verbatim.
    pub target: String,
    /// Extra headers. These override the default Host, Content-Length and Connection.
    pub headers: Vec<(String, String)>,
    /// Body.
    pub body: Vec<u8>,
}

impl HttpRequest {
    /// A request without a body.
    pub fn new(method: &str, target: &str) -> Self {
        Self {
            method: method.to_owned(),
            target: target.to_owned(),
            ..Self::default()
        }
    }

    /// Sets the body.
    pub fn body(mut self, body: impl Into<Vec<u8>>) -> Self {
        self.body = body.into();
        self
    }

    /// Adds a header.
    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    fn has_header(&self, name: &str) -> bool {
        self.headers
            .iter()
            .any(|(other, _)| other.eq_ignore_ascii_case(name))
    }

    /// The request line and the headers, as sent to `address`.
    pub fn head(&self, address: &str) -> String {
        let mut head = format!("{} {} HTTP/1.1\r\n", self.method, self.target);
        for (name, value) in [
            ("Host", address.to_owned()),
            ("Content-Length", self.body.len().to_string()),
            ("Connection", "close".to_owned()),
        ] {
            if !self.has_header(name) {
                head.push_str(&format!("{name}: {value}\r\n"));
            }
        }
        for (name, value) in &self.headers {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        head + "\r\n"
    }

    /// Sends the request to `host:port` and reads the response headers.
    pub async fn open(&self, address: &str) -> HttpStream {
        let mut stream = TcpStream::connect(address)
            .await
            .expect("the server is listening");
        stream
            .write_all(self.head(address).as_bytes())
            .await
            .expect("the server reads the headers");
        // A server that rejects the body may close the connection before reading all of it.
        let _ = stream.write_all(&self.body).await;
        let mut reader = BufReader::new(stream);
        let mut head = String::new();
        loop {
            let line = read_line(&mut reader).await;
            if line.trim_end().is_empty() {
                break;
            }
            head.push_str(&line);
        }
        let (status, headers) = parse_head(&head);
        HttpStream {
            status,
            headers,
            reader,
            line_buffer: Vec::new(),
        }
    }

    /// Sends the request and reads the whole response.
    pub async fn send(&self, address: &str) -> HttpResponse {
        let mut stream = self.open(address).await;
        let body = stream.read_body(self.method == "HEAD").await;
        HttpResponse {
            status: stream.status,
            headers: stream.headers,
            body,
        }
    }
}

/// Parses the status code and the headers of a response. Converts header names to lower case.
pub(crate) fn parse_head(head: &str) -> (u16, Vec<(String, String)>) {
    let mut lines = head.lines();
    let status = lines
        .next()
        .and_then(|line| line.split(' ').nth(1)?.parse().ok());
    let headers = lines
        .filter_map(|line| line.split_once(':'))
        .map(|(name, value)| (name.to_ascii_lowercase(), value.trim().to_owned()));
    (
        status.unwrap_or_else(|| panic!("no status line: {head:?}")),
        headers.collect(),
    )
}

async fn read_line(reader: &mut BufReader<TcpStream>) -> String {
    let mut line = Vec::new();
    tokio::time::timeout(
        crate::scaled_timeout(RESPONSE_TIMEOUT),
        reader.read_until(b'\n', &mut line),
    )
    .await
    .expect("timed out reading a line")
    .expect("an open connection");
    String::from_utf8_lossy(&line).into_owned()
}

/// A complete response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpResponse {
    /// Status.
    pub status: u16,
    /// Headers, names in lower case.
    pub headers: Vec<(String, String)>,
    /// Body.
    pub body: Vec<u8>,
}

impl HttpResponse {
    /// Returns the first header with this name.
    pub fn header(&self, name: &str) -> Option<&str> {
        find_header(&self.headers, name)
    }

    /// The body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// The body as JSON.
    ///
    /// # Panics
    /// If the body is not valid JSON.
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body)
            .unwrap_or_else(|error| panic!("{error}: {}", self.text()))
    }
}

fn find_header<'a>(headers: &'a [(String, String)], name: &str) -> Option<&'a str> {
    headers
        .iter()
        .find(|(other, _)| other == name)
        .map(|(_, value)| value.as_str())
}

/// A response whose body is still streaming.
#[derive(Debug)]
pub struct HttpStream {
    /// Status.
    pub status: u16,
    /// Headers, names in lower case.
    pub headers: Vec<(String, String)>,
    /// The connection, positioned after the headers.
    pub reader: BufReader<TcpStream>,
    line_buffer: Vec<u8>,
}

impl HttpStream {
    /// Returns the first header with this name.
    pub fn header(&self, name: &str) -> Option<&str> {
        find_header(&self.headers, name)
    }

    /// Returns the next chunk of the body, or `None` at its end.
    async fn chunk(&mut self) -> Option<Vec<u8>> {
        if self.header("transfer-encoding") != Some("chunked") {
            let mut chunk = vec![0; 64 * 1024];
            let length = self.reader.read(&mut chunk).await.unwrap_or(0);
            chunk.truncate(length);
            return (length > 0).then_some(chunk);
        }
        let line = read_line(&mut self.reader).await;
        let length = usize::from_str_radix(line.trim(), 16).unwrap_or(0);
        let mut chunk = vec![0; length + 2];
        self.reader.read_exact(&mut chunk).await.ok()?;
        chunk.truncate(length);
        (length > 0).then_some(chunk)
    }

    /// Returns the next line of the body, or `None` at its end.
    ///
    /// # Panics
    /// On timeout.
    pub async fn line(&mut self) -> Option<String> {
        loop {
            if let Some(end) = self.line_buffer.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.line_buffer.drain(..=end).collect();
                return Some(String::from_utf8_lossy(&line[..end]).into_owned());
            }
            let chunk = tokio::time::timeout(crate::scaled_timeout(RESPONSE_TIMEOUT), self.chunk())
                .await
                .expect("timed out reading a line");
            match chunk {
                Some(chunk) => self.line_buffer.extend(chunk),
                None if self.line_buffer.is_empty() => return None,
                None => {
                    let line = std::mem::take(&mut self.line_buffer);
                    return Some(String::from_utf8_lossy(&line).into_owned());
                }
            }
        }
    }

    async fn read_body(&mut self, no_body: bool) -> Vec<u8> {
        let mut body = Vec::new();
        let length = self
            .header("content-length")
            .and_then(|length| length.parse::<usize>().ok());
        if no_body || length == Some(0) {
            return body;
        }
        let read_to_end = async {
            while let Some(chunk) = self.chunk().await {
                body.extend(chunk);
                if length.is_some_and(|length| body.len() >= length) {
                    break;
                }
            }
        };
        tokio::time::timeout(crate::scaled_timeout(RESPONSE_TIMEOUT), read_to_end)
            .await
            .expect("timed out reading the body");
        body
    }
}
