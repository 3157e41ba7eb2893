//! A minimal blocking HTTP/1.1 client.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use crate::raw_http::{HttpResponse, parse_head};

const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// Sends a GET request to `host:port`.
///
/// # Panics
/// If there is no response.
pub fn get(address: &str, path: &str) -> HttpResponse {
    request(address, "GET", path, "")
}

/// Sends a request with a body.
///
/// # Panics
/// If there is no response.
pub fn request(address: &str, method: &str, path: &str, body: &str) -> HttpResponse {
    let mut stream = TcpStream::connect(address).expect("a server listens");
    stream
        .set_read_timeout(Some(crate::scaled_timeout(READ_TIMEOUT)))
        .expect("a non-zero timeout");
    write!(
        stream,
        "{method} {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
    .expect("the server reads");
    let mut response = Vec::new();
    stream
        .read_to_end(&mut response)
        .expect("the server responds");
    parse(&response)
}

fn parse(response: &[u8]) -> HttpResponse {
    let head_end = response
        .windows(4)
        .position(|window| window == b"\r\n\r\n")
        .expect("a response has headers");
    let (status, headers) = parse_head(&String::from_utf8_lossy(&response[..head_end]));
    let body = &response[head_end + 4..];
    let chunked = headers
        .iter()
        .any(|(name, value)| name == "transfer-encoding" && value == "chunked");
    HttpResponse {
        status,
        headers,
        body: if chunked {
            decode_chunks(body)
        } else {
            body.to_vec()
        },
    }
}

fn decode_chunks(mut rest: &[u8]) -> Vec<u8> {
    let mut body = Vec::new();
    while let Some(line_end) = rest.windows(2).position(|window| window == b"\r\n") {
        let size = String::from_utf8_lossy(&rest[..line_end]);
        let size = usize::from_str_radix(size.trim(), 16).expect("the size of a chunk");
        if size == 0 {
            break;
        }
        let start = line_end + 2;
        body.extend_from_slice(&rest[start..start + size]);
        rest = &rest[start + size + 2..];
    }
    body
}
