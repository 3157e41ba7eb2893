//! The example ValidatingAdmissionPolicy, which lets a team manage its own users and no others.

use kube::api::{Api, DeleteParams, Patch, PatchParams};
use metastore_operator_api::MetaStoreUser;
use metastore_tests::eventually;
use serde_json::{Value, json};

use super::kubernetes::{ApiServer, TIMEOUT, repository};

const NAMESPACE: &str = "delegated";

/// Installs the policy, and gives everyone full access to users, so that only the policy denies.
async fn install(server: &ApiServer) {
    let labels = json!({"metastore.io/delegate-users": "true"});
    let metadata = json!({"name": NAMESPACE, "labels": labels});
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
    server.apply(namespace).await;

    let group = "rbac.authorization.k8s.io";
    let version = "rbac.authorization.k8s.io/v1";
    let metadata = json!({"name": "users", "namespace": NAMESPACE});
    let role = json!({
        "apiVersion": version, "kind": "Role", "metadata": metadata,
        "rules": [{"apiGroups": ["metastore.io"], "resources": ["metastoreusers"], "verbs": ["*"]}],
    });
    let binding = json!({
        "apiVersion": version, "kind": "RoleBinding", "metadata": metadata,
        "roleRef": {"apiGroup": group, "kind": "Role", "name": "users"},
        "subjects": [{"apiGroup": group, "kind": "Group", "name": "system:authenticated"}],
    });
    server.apply(role).await;
    server.apply(binding).await;

    let path = repository("examples/kubernetes/delegate-users.yaml");
    for document in std::fs::read_to_string(path).unwrap().split("\n---\n") {
        server
            .apply(serde_saphyr::from_str(document).unwrap())
            .await;
    }
}

async fn apply(api: &Api<MetaStoreUser>, name: &str, mut spec: Value) -> Result<(), String> {
    spec["clusterRef"] = json!({"name": "c"});
    let user = json!({
        "apiVersion": "metastore.io/v1alpha1", "kind": "MetaStoreUser",
        "metadata": {"name": name}, "spec": spec,
    });

    let parameters = PatchParams::apply("test").force();
    let patch = Patch::Apply(user);
    let result = api.patch(name, &parameters, &patch).await;
    result.map(drop).map_err(|error| error.to_string())
}

pub(super) async fn example_policy_confines_a_team(server: &ApiServer) {
    install(server).await;
    let api = |group| Api::<MetaStoreUser>::namespaced(server.client_in_group(group), NAMESPACE);
    let team = api("metastore:team:shop");
    let admin = api("metastore:admins");
    let permission = |mut range: Value| {
        range["access"] = json!("ReadWrite");
        json!({"permissions": [{"access": "Read", "key": "shop/a"}, range]})
    };

    eventually("the policy is in effect", TIMEOUT, || async {
        match apply(&team, "probe", json!({})).await {
            Err(error) if error.contains("metastore:team:probe") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;

    for spec in [
        json!({}),
        permission(json!({"prefix": "shop/"})),
        permission(json!({"key": "shop/a", "rangeEnd": "shop/z"})),
    ] {
        apply(&team, "shop", spec.clone()).await.unwrap();
        apply(&team, "shop.api", spec).await.unwrap();
    }
    // The chart and a move to another cluster put the cluster's name first.
    apply(&team, "c-shop.web", json!({"name": "shop.web"}))
        .await
        .unwrap();

    let root = json!({"roles": ["root"]});
    apply(&admin, "bank", root.clone()).await.unwrap();

    let no_roles = "may grant roles";
    let outside = "must start with shop/";
    for (name, spec, expected) in [
        ("shop", root.clone(), no_roles),
        ("shop.new", root, no_roles),
        (
            "shop",
            json!({"roles": ["metastore-operator/bank"]}),
            no_roles,
        ),
        ("shop", permission(json!({"prefix": ""})), outside),
        ("shop", permission(json!({"prefix": "shop"})), outside),
        ("shop", permission(json!({"key": "bank/a"})), outside),
        (
            "shop",
            permission(json!({"key": "shop/", "rangeEnd": "z"})),
            outside,
        ),
        ("shop.new", json!({"name": "bank"}), "spec.name must be"),
        ("c-bank", json!({"name": "bank"}), "metastore:team:bank"),
        ("bank.api", json!({"name": "shop"}), "spec.name must be"),
        ("shopping", json!({}), "metastore:team:shopping"),
        ("bank", json!({}), "metastore:team:bank"),
    ] {
        let error = apply(&team, name, spec.clone()).await.unwrap_err();
        assert!(error.contains(expected), "{name}, {spec}: {error}");
    }

    let parameters = DeleteParams::default();
    let error = team.delete("bank", &parameters).await.unwrap_err();
    assert!(error.to_string().contains("metastore:team:bank"), "{error}");
    team.delete("shop", &parameters).await.unwrap();
}
