//! `/health`, `/livez`, `/readyz`.

use metastore_tests::raw_http::HttpRequest;
use metastore_tests::{Cluster, eventually};

use super::json::compare;
use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn health_endpoints_match_etcd() {
    with_test_timeout(async {
        let [etcd, ours] = start_both(&[]).await;

        let mut requests = Vec::new();
        for path in [
            "/health",
            "/health?serializable=true",
            "/health?exclude=NOSPACE&exclude=CORRUPT",
            "/health/",
            "/livez",
            "/livez?verbose",
            "/livez?verbose&exclude=serializable_read",
            "/livez/serializable_read",
            "/livez/serializable_read?verbose",
            "/livez/nothing",
            "/livez/non_learner",
            "/readyz",
            "/readyz?exclude=nothing",
            "/readyz?verbose&exclude=data_corruption&exclude=serializable_read&exclude=non_learner",
            "/readyz/data_corruption?verbose",
            "/readyz/serializable_read?verbose",
            "/readyz/linearizable_read?verbose",
            "/readyz/non_learner?verbose",
            "/readyz/non_learner?verbose&exclude=non_learner",
            "/readyz/nothing",
        ] {
            for method in ["GET", "POST", "HEAD", "OPTIONS"] {
                requests.push(HttpRequest::new(method, path));
            }
        }
        compare(&etcd, &ours, &requests).await;

        // etcd lists the checks in random order.
        for member in [&etcd, &ours] {
            let request = HttpRequest::new("GET", "/readyz?verbose");
            let response = request.send(&member.address()).await.text();
            let mut lines: Vec<_> = response.lines().collect();
            lines.sort_unstable();
            assert_eq!(
                lines,
                [
                    "[+]data_corruption ok",
                    "[+]linearizable_read ok",
                    "[+]non_learner ok",
                    "[+]serializable_read ok",
                    "ok"
                ]
            );
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_a_leader_is_live_but_not_ready() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(server_under_test(), 3).await;
        let address = cluster.members[0].address();
        for member in &mut cluster.members[1..] {
            member.kill();
        }

        let timeout = Duration::from_secs(30);
        eventually("the member has no leader", timeout, || async {
            let response = HttpRequest::new("GET", "/health").send(&address).await;
            if response.status == 503 && response.text().contains("RAFT NO LEADER") {
                return Ok(());
            }
            Err(response.text())
        })
        .await;

        let response = HttpRequest::new("GET", "/health").send(&address).await;
        assert_eq!(
            response.text(),
            "{\"health\":\"false\",\"reason\":\"RAFT NO LEADER\"}\n"
        );

        for path in ["/health?serializable=true", "/livez"] {
            let response = HttpRequest::new("GET", path).send(&address).await;
            assert_eq!(response.status, 200, "{path}: {}", response.text());
        }
        let path = "/readyz?exclude=linearizable_read";
        assert_eq!(
            HttpRequest::new("GET", path).send(&address).await.status,
            200
        );

        let response = HttpRequest::new("GET", "/readyz").send(&address).await;
        assert_eq!(response.status, 503);
        let text = response.text();
        assert!(text.contains("[-]linearizable_read failed: "), "{text}");
        assert!(text.contains("[+]serializable_read ok"), "{text}");
    })
    .await;
}
