//! Paths that are not canonical.

use metastore_tests::raw_http::HttpRequest;

use super::json::describe_response;
use super::*;
use crate::support::start_with_flags;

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
    "/v3",
    "/v3?a=b&c",
    "/v3beta//kv/range",
    "/v3bet%61/kv/r%61nge",
    "/v3/kv%2frange",
    "/v3%2fkv/range",
    "/v3/%2e%2e/v3/kv/range",
    "/metrics/../kv?prefix=&values=true",
    "/metrics%2f..%2fv3/kv/range",
    "/metrics/%2e%2e/version",
    "/metrics/../v3/kv/deleterange",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn non_canonical_paths_get_the_response_of_etcd() {
    with_test_timeout(async {
        let members = start_both(&[]).await;
        for (path, method) in PATHS
            .iter()
            .flat_map(|path| [(path, "GET"), (path, "POST")])
        {
            let mut responses = Vec::new();
            for address in members.iter().map(Member::address) {
                let response = HttpRequest::new(method, path).send(&address).await;
                let location = response.header("location").map(str::to_owned);
                responses.push((describe_response(&response, &address), location));
            }
            assert_eq!(responses[1], responses[0], "{method} {path}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_ambiguous_key_is_rejected_with_a_spelling_that_works() {
    with_test_timeout(async {
        let ours = start_with_flags(Binary::MetaStore, &["--enable-http-api"]).await;
        let address = ours.address();
        for (path, key) in [
            ("/kv//registry//pods", "/registry//pods"),
            ("/kv/a/../b", "a/../b"),
            ("/kv/./c/", "./c/"),
            ("/kv/d%2F..%2F%2e%2e%2Fmetrics", "d/../../metrics"),
            ("/kv/%2Fe+f%26", "/e+f&"),
            ("//kv/g//h", "g//h"),
        ] {
            let rejection = HttpRequest::new("PUT", path).send(&address).await;
            assert_eq!(rejection.status, 400, "{path}");
            let problem = rejection.json();
            let (_, target) = problem["detail"]
                .as_str()
                .unwrap()
                .rsplit_once(' ')
                .unwrap();

            let created = HttpRequest::new("PUT", target)
                .body(key)
                .send(&address)
                .await;
            assert_eq!(
                (created.status, created.header("location")),
                (201, Some(target))
            );
            assert!(ours.client().get(key).await.unwrap().0.is_some(), "{key}");
            let read = HttpRequest::new("GET", &format!("{target}&serializable"));
            assert_eq!(read.send(&address).await.text(), key);
            assert_eq!(
                HttpRequest::new("DELETE", target)
                    .send(&address)
                    .await
                    .status,
                204
            );
        }

        for target in ["/kv?key=a&prefix=a", "/kv/a?key=b", "/kv?key="] {
            let response = HttpRequest::new("DELETE", target).send(&address).await;
            assert_eq!(response.status, 400, "{target}");
        }
    })
    .await;
}
