//! Tests against a mock of the S3 and Google Cloud Storage XML APIs. Its errors follow the
//! documentation of Amazon S3 Object Lock, Backblaze B2 and Google's Bucket Lock.

#![allow(missing_docs)]
#![allow(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]

use std::collections::BTreeMap;
use std::io::{Seek as _, Write as _};
use std::sync::{Arc, Mutex, MutexGuard};

use axum::extract::{DefaultBodyLimit, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use metastore_object_stores::{
    Location, artifact, check_overwrite, has_conditional_create, wait_for_uploads,
};
use object_store::{Error, ObjectStore, PutMode};
use tokio::sync::Notify;

/// The size of a file with two parts.
const LARGE_BYTES: usize = (10 << 20) + 1000;

#[derive(Clone, Copy, Default, PartialEq)]
enum Quirk {
    #[default]
    None,
    ObjectLock,
    RejectsChecksums,
    RejectsConditions,
    RetentionPolicy,
    RejectsSecondPart,
    RejectsCompletion,
    HangsAtSecondPart,
}

#[derive(Default)]
struct Bucket {
    files: BTreeMap<String, Vec<u8>>,
    /// The parts of each incomplete multipart upload.
    uploads: BTreeMap<String, BTreeMap<u32, Bytes>>,
}

#[derive(Default)]
struct Mock {
    quirk: Quirk,
    bucket: Mutex<Bucket>,
    is_hanging: Notify,
}

fn error(status: u16, code: &str, message: &str) -> Response {
    let body = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
    (StatusCode::from_u16(status).unwrap(), body).into_response()
}

async fn serve(
    State(mock): State<Arc<Mock>>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let parameters = uri.query().unwrap_or_default().split('&');
    let part = parameters
        .filter_map(|it| it.strip_prefix("partNumber="))
        .map(|number| number.parse::<u32>().unwrap())
        .next();
    let is_completion = method == Method::POST && uri.query().unwrap().contains("uploadId");
    let has_checksum = headers.contains_key("x-amz-checksum-sha256");
    let is_create = ["if-none-match", "x-goog-if-generation-match"]
        .iter()
        .any(|name| headers.contains_key(*name));
    let path = uri.path().to_owned();
    let exists = mock.bucket().files.contains_key(&path);

    match mock.quirk {
        Quirk::ObjectLock if method == Method::PUT && !has_checksum => {
            let message = "Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object \
                           requests with Object Lock parameters";
            return error(400, "InvalidRequest", message);
        }
        Quirk::RejectsChecksums if has_checksum => {
            return error(400, "InvalidArgument", "Unsupported header");
        }
        Quirk::RejectsConditions if is_create => {
            let message = "A header you provided implies functionality that is not implemented";
            return error(501, "NotImplemented", message);
        }
        Quirk::RetentionPolicy if method == Method::PUT && exists && !is_create => {
            return error(403, "RetentionPolicyNotMet", "");
        }
        Quirk::RejectsSecondPart if part == Some(2) => return error(403, "AccessDenied", ""),
        Quirk::RejectsCompletion if is_completion => return error(403, "AccessDenied", ""),
        Quirk::HangsAtSecondPart if part == Some(2) => {
            mock.is_hanging.notify_one();
            std::future::pending::<()>().await;
        }
        _ => {}
    }

    let Bucket { files, uploads } = &mut *mock.bucket();
    let text = match (method, part) {
        (Method::PUT, Some(number)) => {
            uploads.get_mut(&path).unwrap().insert(number, body);
            ""
        }
        (Method::PUT, None) if is_create && exists => return error(412, "PreconditionFailed", ""),
        (Method::PUT, None) => {
            files.insert(path, body.into());
            ""
        }
        (Method::POST, _) if is_completion => {
            let parts: Vec<_> = uploads.remove(&path).unwrap().into_values().collect();
            files.insert(path, parts.concat());
            "<CompleteMultipartUploadResult><ETag>1</ETag></CompleteMultipartUploadResult>"
        }
        (Method::POST, _) => {
            assert!(uploads.insert(path, BTreeMap::new()).is_none());
            "<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>"
        }
        (Method::DELETE, _) => {
            uploads.remove(&path);
            ""
        }
        _ if exists => "content",
        _ => return error(404, "NoSuchKey", ""),
    };
    let modified = ("last-modified", "Sun, 10 Jan 2027 00:00:00 GMT");
    ([("etag", "1"), modified], text).into_response()
}

impl Mock {
    /// Starts a mock, and opens the bucket `b` with this URL scheme.
    async fn start(quirk: Quirk, scheme: &str) -> (Arc<Self>, Arc<dyn ObjectStore>) {
        let mock = Arc::new(Self {
            quirk,
            ..Self::default()
        });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = &format!("http://{}", listener.local_addr().unwrap());
        let router = axum::Router::new()
            .fallback(serve)
            .layer(DefaultBodyLimit::disable())
            .with_state(mock.clone());
        tokio::spawn(axum::serve(listener, router).into_future());

        let google_key = format!(
            r#"{{"gcs_base_url": "{endpoint}", "disable_oauth": true, "client_email": "",
                 "private_key": "", "private_key_id": ""}}"#
        );
        let credentials: &[_] = match scheme {
            "gs" => &[
                ("GOOGLE_SERVICE_ACCOUNT_KEY", google_key.as_str()),
                ("GOOGLE_ALLOW_HTTP", "true"),
            ],
            // With an IP address, this must fall back to path style, and not drop the bucket.
            _ => &[
                ("AWS_ACCESS_KEY_ID", "a"),
                ("AWS_SECRET_ACCESS_KEY", "s"),
                ("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "true"),
            ],
        };
        let url = format!("{scheme}://b/p");
        let location = Location {
            endpoint,
            credentials,
            ..Location::parse(&url).unwrap()
        };
        (mock, location.open().unwrap())
    }

    fn bucket(&self) -> MutexGuard<'_, Bucket> {
        self.bucket.lock().unwrap()
    }
}

fn content(bytes: usize) -> Vec<u8> {
    let mut content = vec![0; bytes];
    content[bytes - 1] = 1;
    content
}

async fn upload(store: &Arc<dyn ObjectStore>, bytes: usize) -> anyhow::Result<()> {
    let mut file = tempfile::tempfile()?;
    file.write_all(&content(bytes))?;
    file.rewind()?;
    let (size, _) = artifact::upload(store.clone(), "file".to_owned(), None, file).await?;
    assert_eq!(size, bytes as u64);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn checksums_are_sent_only_if_the_bucket_demands_them() {
    for quirk in [Quirk::ObjectLock, Quirk::RejectsChecksums] {
        for bytes in [1000, LARGE_BYTES] {
            let (mock, store) = Mock::start(quirk, "s3").await;
            upload(&store, bytes).await.unwrap();
            let bucket = mock.bucket();
            assert!(bucket.files["/b/p/file"] == content(bytes));
            assert!(bucket.uploads.is_empty());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_upload_leaves_no_parts() {
    for quirk in [Quirk::RejectsSecondPart, Quirk::RejectsCompletion] {
        let (mock, store) = Mock::start(quirk, "s3").await;
        let error = upload(&store, LARGE_BYTES).await.unwrap_err();
        assert!(format!("{error:#}").contains("AccessDenied"), "{error:#}");
        let bucket = mock.bucket();
        assert!(bucket.uploads.is_empty() && bucket.files.is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_upload_leaves_no_parts() {
    let (mock, store) = Mock::start(Quirk::HangsAtSecondPart, "s3").await;
    tokio::select! {
        result = upload(&store, LARGE_BYTES) => panic!("the upload has ended: {result:?}"),
        () = mock.is_hanging.notified() => assert_eq!(mock.bucket().uploads.len(), 1),
    }
    wait_for_uploads().await;
    assert!(mock.bucket().uploads.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_cannot_be_read_is_not_uploaded() {
    let (mock, store) = Mock::start(Quirk::None, "s3").await;
    let directory = std::fs::File::open(env!("CARGO_MANIFEST_DIR")).unwrap();
    let result = artifact::upload(store, "file".to_owned(), None, directory).await;
    assert!(result.is_err() && mock.bucket().files.is_empty());
}

#[tokio::test]
async fn files_are_created_once_with_or_without_conditional_writes() {
    for (quirk, is_atomic) in [(Quirk::None, true), (Quirk::RejectsConditions, false)] {
        let (mock, store) = Mock::start(quirk, "s3").await;
        let path = "file".into();
        let create =
            |text: &'static str| store.put_opts(&path, text.into(), PutMode::Create.into());
        create("first").await.unwrap();
        let second = create("second").await;
        assert!(matches!(second, Err(Error::AlreadyExists { .. })));
        assert_eq!(mock.bucket().files["/b/p/file"], b"first");

        let probed = has_conditional_create(&*store, &"probe".into(), "".into()).await;
        assert_eq!(probed.unwrap(), is_atomic);
    }
}

#[tokio::test]
async fn a_retention_policy_admits_backups_and_is_reported_to_an_archiver() {
    for quirk in [Quirk::None, Quirk::RetentionPolicy] {
        let (_, store) = Mock::start(quirk, "gs").await;
        upload(&store, 1000).await.unwrap();

        let result = check_overwrite(&*store, &"probe".into(), "text".into()).await;
        let names_policy = result.map_err(|error| error.to_string().contains("retention"));
        let expected = (quirk == Quirk::None).then_some(()).ok_or(true);
        assert_eq!(names_policy, expected);
    }
}
