//! Other spellings of a path: etcd redirects to the clean one, MetaStore responds at once.

use metastore_tests::raw_http::HttpRequest;

use super::json::shown;
use super::*;

/// More than enough for every path below.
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

/// The response of a client that follows redirects.
async fn answer_after_redirects(member: &Member, path: &str) -> String {
    let address = member.address();
    let mut path = path.to_owned();
    for _ in 0..REDIRECTS_MAX {
        let answer = HttpRequest::new("GET", &path).send(&address).await;
        match answer.header("location") {
            Some(location) => path = location.to_owned(),
            None => return shown(&answer, &address),
        }
    }
    panic!("redirected for ever, at last to {path}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs programs of others"]
async fn a_path_is_answered_as_the_one_that_etcd_redirects_to() {
    within(async {
        let [etcd, ours] = both(&[]).await;
        super::json::versions_are_decided([&etcd, &ours]).await;
        for path in PATHS {
            let mine = HttpRequest::new("GET", path).send(&ours.address()).await;
            let mine = shown(&mine, &ours.address());
            assert_eq!(mine, answer_after_redirects(&etcd, path).await, "{path}");
        }
    })
    .await;
}

/// The keys of the plain HTTP API may hold anything.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_of_the_plain_http_api_are_no_paths() {
    within(async {
        let ours = Member::start(Program::MetaStore).await;
        for key in ["//registry//pods", "a/../b", "./c/", "d%2F..%2Fe"] {
            let target = format!("/kv/{key}");
            let put = HttpRequest::new("PUT", &target).body(key);
            assert_eq!(put.send(&ours.address()).await.status, 201, "{target}");
            let got = HttpRequest::new("GET", &target).send(&ours.address()).await;
            assert_eq!((got.status, got.text().as_str()), (200, key), "{target}");
        }
        let (pair, _) = ours.client().get("//registry//pods").await.unwrap();
        assert!(pair.is_some());
    })
    .await;
}
