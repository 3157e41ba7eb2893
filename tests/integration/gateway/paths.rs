//! Non-canonical paths. etcd redirects to the canonical path, and MetaStore responds directly.

use metastore_tests::raw_http::HttpRequest;

use super::json::describe_response;
use super::*;

const REDIRECTS_MAX: usize = 5;

const PATHS: &[&str] = &[
    "/",
    "//",
    "/..",
    "//health",
    "/health",
    "/health/",
    "/health/..",
    "/he%61lth",
    "/health?serializable=true&x=/../y",
    "/./version",
    "/version/.",
    "/../version",
    "/livez//serializable_read",
    "/readyz/../livez",
    "/v3/kv",
    "//v3/kv/range",
    "/v3/./kv/range",
    "/v3/x/../kv/range",
    "/nothing/../nothing",
    "/a//(b)!*;,:@&=+$-_.~",
    "/a/./%C3%A4",
];

async fn get_following_redirects(member: &Member, path: &str) -> String {
    let address = member.address();
    let mut path = path.to_owned();
    for _ in 0..REDIRECTS_MAX {
        let response = HttpRequest::new("GET", &path).send(&address).await;
        match response.header("location") {
            Some(location) => path = location.to_owned(),
            None => return describe_response(&response, &address),
        }
    }
    panic!("too many redirects, the last one to {path}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn non_canonical_paths_match_etcd_after_redirects() {
    with_test_timeout(async {
        let [etcd, ours] = start_both(&[]).await;
        for path in PATHS {
            let actual = HttpRequest::new("GET", path).send(&ours.address()).await;
            let actual = describe_response(&actual, &ours.address());
            assert_eq!(actual, get_following_redirects(&etcd, path).await, "{path}");
        }
    })
    .await;
}

/// Keys in the HTTP API can contain anything, so their paths must not be normalized.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn http_api_keys_are_not_normalized() {
    with_test_timeout(async {
        let ours = Member::start(Binary::MetaStore).await;
        for key in ["//registry//pods", "a/../b", "./c/", "d%2F..%2Fe"] {
            let target = format!("/kv/{key}");
            let put = HttpRequest::new("PUT", &target).body(key);
            assert_eq!(put.send(&ours.address()).await.status, 201, "{target}");
            let response = HttpRequest::new("GET", &target).send(&ours.address()).await;
            assert_eq!(
                (response.status, response.text().as_str()),
                (200, key),
                "{target}"
            );
        }
        let (pair, _) = ours.client().get("//registry//pods").await.unwrap();
        assert!(pair.is_some());
    })
    .await;
}
