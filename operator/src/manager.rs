//! Startup and shutdown: clients, controllers, leader election, health checks and metrics.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use arc_swap::ArcSwap;
use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use futures::{FutureExt, StreamExt, future::BoxFuture};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, ListParams, Patch, PatchParams};
use kube::core::DeserializeGuard;
use kube::runtime::events::{Recorder, Reporter};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::{Controller, watcher};
use kube::{Client, Config};
use metastore_operator_api::{MetaStoreCluster, names};
use metastore_operator_core::{Action, RolloutLimiter, decide};
use metastore_operator_resources::{Capabilities, PlatformSettings};
use parking_lot::Mutex;

use crate::alarm_poll::AlarmPolls;
use crate::context::{Context, Shared};
use crate::kubernetes::{client_with_timeout, error_text, proxy_environment, scoped_api};
use crate::lease::{self, Leadership};
use crate::long_calls::LongCalls;
use crate::nodes::Nodes;
use crate::reconcile::{observe_cluster, reconcile};
use crate::settings::{LogFormat, Settings};
use crate::telemetry::Telemetry;
use crate::{backups, controller, schedules, table, users};

/// Timeout for Kubernetes API requests. Without it, a hung request would block reconciliation of
/// its cluster.
const API_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for Lease requests, which must complete before the renew deadline.
const LEASE_API_TIMEOUT: Duration = Duration::from_secs(5);
/// How often to rediscover optional APIs, since cert-manager may be installed after the operator.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(60);

/// How many clusters are reconciled at once. Clusters whose members time out must leave room for
/// the others.
const CONCURRENT_RECONCILES: u16 = 32;

/// Sets up logging to standard error.
pub fn init_logging(format: LogFormat) {
    let filter = tracing_subscriber::EnvFilter::try_from_default_env().unwrap_or_else(|_| {
        tracing_subscriber::EnvFilter::new("info,kube_runtime=warn,tower=warn")
    });
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr);
    match format {
        LogFormat::Json => builder.json().flatten_event(true).init(),
        LogFormat::Text => builder.init(),
    }
}

/// Runs the controllers until a shutdown signal arrives.
///
/// # Errors
///
/// Fails if the Kubernetes API is unreachable, the CRDs are missing or outdated, or the listen
/// address cannot be bound. All are fatal: log the error and exit.
pub async fn run(settings: &Settings) -> anyhow::Result<()> {
    let config = Config::infer().await.context(
        "cannot reach the Kubernetes API: there is neither a kubeconfig nor a service account",
    )?;
    let client = client_with_timeout(&config, API_TIMEOUT)?;
    // Watches can be idle for a long time and have their own timeout.
    let watch_client = Client::try_from(config.clone())?;
    let context = Arc::new(make_context(settings, client.clone(), names::CLIENT_PORT).await?);
    check_crds(&settings.namespaces, &client).await?;
    let listener = metastore_network::sockets::listen(settings.listen)
        .await
        .with_context(|| format!("listening on {}", settings.listen))?;

    tokio::spawn(refresh_capabilities(context.clone()));
    tokio::spawn(report_leadership(context.clone()));
    let leases: Option<Api<Lease>> = match settings.lease_namespace.as_str() {
        "" => None,
        namespace => {
            let client = client_with_timeout(&config, LEASE_API_TIMEOUT)?;
            Some(Api::namespaced(client, namespace))
        }
    };
    let renewal_task = leases.clone().map(|api| {
        let leadership = context.leadership.clone();
        tokio::spawn(lease::run_leader_election(
            api,
            replica_name(settings),
            leadership,
        ))
    });
    let mut controllers: Vec<BoxFuture<'static, ()>> = Vec::new();
    if settings.namespaces.is_empty() {
        // Only a cluster-wide operator has the ClusterRole needed to read nodes.
        let watch_context = context.clone();
        let client = watch_client.clone();
        let health = context.telemetry.add_watch("Node");
        tokio::spawn(async move { watch_context.nodes.watch(client, &health).await });
        controllers.extend(controllers_for(&context, &watch_client, None));
    }
    for namespace in &settings.namespaces {
        controllers.extend(controllers_for(&context, &watch_client, Some(namespace)));
    }
    // Serve the health checks only now, when all watches have been registered with them.
    tokio::spawn(serve_health(listener, context.telemetry.clone()));
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        namespaces = settings.namespaces.join(","),
        "operator started"
    );
    futures::future::join_all(controllers).await;
    if let (Some(api), Some(renewal_task)) = (leases, renewal_task) {
        renewal_task.abort();
        // The controllers have stopped. Release the Lease, so that another replica need not wait
        // for it to expire.
        if let Err(error) = lease::release(&api, &replica_name(settings)).await {
            tracing::warn!(%error, "cannot release the Lease");
        }
    }
    tracing::info!("operator stopped");
    Ok(())
}

/// Creates the state shared by all controllers. `client_port` is the members' client port.
///
/// # Errors
/// Fails if the metrics cannot be registered. This is a bug: treat it as fatal.
pub async fn make_context(
    settings: &Settings,
    client: Client,
    client_port: u16,
) -> anyhow::Result<Context> {
    let leadership = Leadership::new(!settings.lease_namespace.is_empty());
    let reporter = Reporter {
        controller: names::FIELD_MANAGER.to_owned(),
        instance: Some(replica_name(settings)),
    };

    let shared = Shared {
        live_client: client.clone(),
        caches: Arc::default(),
        idle_sessions: Mutex::default(),
        platform: PlatformSettings {
            server_repository: settings.server_repository.clone(),
            server_version: settings.server_version.clone(),
            operator_image: settings.operator_image.clone(),
            operator_namespace: settings.lease_namespace.clone(),
            assigns_user_ids: settings.openshift,
            pod_monitor_labels: settings.pod_monitor_labels.clone(),
            proxy_environment: proxy_environment(),
        },
        leadership,
        installation: settings.lease_namespace.clone(),
        telemetry: Arc::new(Telemetry::new()?),
        backoff: Mutex::default(),
        uids: Mutex::default(),
        unmanaged_users: Mutex::default(),
        nodes: Nodes::new(!settings.namespaces.is_empty()),
        rollouts: Mutex::new(RolloutLimiter::new(settings.max_concurrent_rollouts)),
        long_calls: LongCalls::default(),
        alarm_polls: AlarmPolls::default(),
        capabilities: Arc::new(ArcSwap::from_pointee(
            capabilities(&client, Capabilities::default()).await,
        )),
        client_port,
    };
    Ok(Context {
        recorder: Recorder::new(client.clone(), reporter),
        client,
        cached_pass: None,
        shared: Arc::new(shared),
    })
}

fn replica_name(settings: &Settings) -> String {
    if !settings.identity.is_empty() {
        return settings.identity.clone();
    }
    std::env::var("HOSTNAME").unwrap_or_else(|_| format!("process-{}", std::process::id()))
}

/// Checks the CRDs at startup, to give one clear error instead of endless watch failures.
///
/// # Errors
/// Fails if the CRDs are missing or outdated (install them), or if the API server is unreachable
/// (retry).
pub async fn check_crds(namespaces: &[String], client: &Client) -> anyhow::Result<()> {
    if namespaces.is_empty() {
        require_crds(client, None).await?;
        return reject_outdated_crds(client).await;
    }
    // A namespace-scoped operator has no permission to read the CRD objects.
    for namespace in namespaces {
        require_crds(client, Some(namespace)).await?;
    }
    Ok(())
}

async fn require_crds(client: &Client, namespace: Option<&str>) -> anyhow::Result<()> {
    let clusters = scoped_api::<DeserializeGuard<MetaStoreCluster>>(client, namespace);
    match clusters.list(&ListParams::default().limit(1)).await {
        Ok(_) => Ok(()),
        Err(kube::Error::Api(status)) if status.code == 404 => Err(anyhow!(
            "the metastore.io/v1alpha1 CRDs are not installed: install the chart \
             metastore-operator with crds.enabled, or run `kubectl apply --server-side -f crds/`"
        )),
        // The namespace may have been deleted, along with our Role. Keep managing the other
        // namespaces.
        Err(kube::Error::Api(status)) => {
            tracing::warn!(
                namespace,
                reason = status.message,
                "cannot list MetaStoreClusters in this namespace"
            );
            Ok(())
        }
        Err(error) => Err(error).context("listing MetaStoreClusters"),
    }
}

/// The API server prunes fields that a CRD lacks, so an outdated CRD would silently drop parts of a
/// spec.
async fn reject_outdated_crds(client: &Client) -> anyhow::Result<()> {
    let api: Api<CustomResourceDefinition> = Api::all(client.clone());
    for expected in metastore_operator_api::definitions() {
        let name = expected.metadata.name.clone().unwrap_or_default();
        let installed = match api.get(&name).await {
            Ok(installed) => installed,
            Err(kube::Error::Api(status)) if status.code == 403 => return Ok(()),
            Err(error) => {
                return Err(error).with_context(|| format!("reading the CRD {name}"));
            }
        };
        let schema = |definition: &CustomResourceDefinition| {
            let version = definition.spec.versions.first();
            serde_json::to_value(version.and_then(|version| version.schema.as_ref()))
        };
        let expected = schema(&expected)?;
        let installed = schema(&installed)?;
        let root = "/openAPIV3Schema";
        let missing = expected
            .pointer(root)
            .zip(installed.pointer(root))
            .and_then(|(expected, installed)| missing_field(expected, installed));
        if let Some(field) = missing {
            return Err(anyhow!(
                "the CRD {name} is older than this operator: it has no field {field}; upgrade the \
                 chart metastore-operator, or run `kubectl apply --server-side -f crds/`"
            ));
        }
    }
    Ok(())
}

/// Returns the path of a field that is in the `expected` schema but not in `installed`.
pub fn missing_field(
    expected: &serde_json::Value,
    installed: &serde_json::Value,
) -> Option<String> {
    for (name, expected) in expected["properties"].as_object().into_iter().flatten() {
        let installed = &installed["properties"][name];
        if installed.is_null() {
            return Some(name.clone());
        }
        if let Some(inner) = missing_field(expected, installed) {
            return Some(format!("{name}.{inner}"));
        }
    }
    if expected["items"].is_object() {
        missing_field(&expected["items"], &installed["items"])
    } else {
        None
    }
}

/// Discovers whether cert-manager and the Prometheus Operator are installed. If a discovery request
/// fails, the value from `previous` is kept, because the failure does not mean that the API was
/// removed.
pub async fn capabilities(client: &Client, previous: Capabilities) -> Capabilities {
    // An API group says too little: some clusters install only the ServiceMonitor CRD, for example.
    let is_served = async |api: &str, plural: &str, previous: bool| match client
        .list_api_group_resources(api)
        .await
    {
        Ok(list) => list.resources.iter().any(|it| it.name == plural),
        Err(kube::Error::Api(status)) if status.code == 404 => false,
        Err(_) => previous,
    };
    Capabilities {
        cert_manager: is_served("cert-manager.io/v1", "certificates", previous.cert_manager).await,
        prometheus: is_served(
            "monitoring.coreos.com/v1",
            "podmonitors",
            previous.prometheus,
        )
        .await,
    }
}

async fn refresh_capabilities(context: Arc<Context>) {
    loop {
        tokio::time::sleep(DISCOVERY_INTERVAL).await;
        let discovered = capabilities(&context.client, context.capabilities()).await;
        context.capabilities.store(Arc::new(discovered));
    }
}

async fn report_leadership(context: Arc<Context>) {
    loop {
        context.telemetry.set_leader(context.leadership.is_held());
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

async fn serve_health(listener: tokio::net::TcpListener, telemetry: Arc<Telemetry>) {
    let respond = |problem: Option<String>| match problem {
        None => (StatusCode::OK, "ok\n".to_owned()),
        Some(problem) => (StatusCode::SERVICE_UNAVAILABLE, problem + "\n"),
    };
    let liveness = telemetry.clone();
    let readiness = telemetry.clone();
    let router = Router::new()
        .route(
            "/healthz",
            get(move || async move { respond(liveness.liveness_problem().map(str::to_owned)) }),
        )
        .route(
            "/readyz",
            get(move || async move { respond(readiness.readiness_problem()) }),
        )
        .route("/metrics", get(move || async move { telemetry.text() }));
    if let Err(error) = axum::serve(listener, router).await {
        tracing::error!(%error, "the health and metrics server failed");
    }
}

fn controllers_for(
    context: &Arc<Context>,
    watch_client: &Client,
    namespace: Option<&str>,
) -> Vec<BoxFuture<'static, ()>> {
    let controllers = vec![
        clusters_controller(context, watch_client, namespace),
        backups::backups_controller(context, watch_client, namespace),
        schedules::schedules_controller(context, watch_client, namespace),
        backups::tasks_controller(context, watch_client, namespace),
        users::users_controller(context, watch_client, namespace),
    ];
    start_caches(context, watch_client, namespace);
    controllers
}

/// Starts to fill the caches for one namespace, or for all. `client` must be suitable for watches.
pub fn start_caches(context: &Context, client: &Client, namespace: Option<&str>) {
    context
        .caches
        .start(client, namespace, &context.telemetry, &context.capabilities);
}

type ClusterRef = ObjectRef<DeserializeGuard<MetaStoreCluster>>;

fn clusters_controller(
    context: &Arc<Context>,
    client: &Client,
    namespace: Option<&str>,
) -> BoxFuture<'static, ()> {
    let changes = context.caches.subscribe(namespace, |object| {
        Some(ClusterRef::new(object.cluster.as_ref()?).within(&object.namespace))
    });
    let alarms = context.alarm_polls.subscribe(namespace);
    let config = kube::runtime::controller::Config::default()
        .debounce(Duration::from_millis(200))
        .concurrency(CONCURRENT_RECONCILES);

    let controller = Controller::new(scoped_api(client, namespace), watcher::Config::default())
        .reconcile_on(changes)
        .reconcile_on(alarms.map(|(namespace, name)| ClusterRef::new(&name).within(&namespace)))
        .with_config(config);
    controller::run(controller, context, namespace, |cluster, context| {
        reconcile(cluster, context).boxed()
    })
}

/// Prints the next action for a cluster, and why. `change` is an optional merge patch of the spec
/// to preview.
///
/// # Errors
///
/// Fails if the API server is unreachable (retry), or if the cluster is missing or the patch
/// invalid (fix the input).
pub async fn plan(
    client: Client,
    settings: &Settings,
    namespace: &str,
    name: &str,
    change: Option<&str>,
) -> anyhow::Result<()> {
    let context = make_context(settings, client.clone(), names::CLIENT_PORT).await?;
    let api: Api<MetaStoreCluster> = Api::namespaced(client, namespace);
    let mut object = api
        .get_opt(name)
        .await?
        .ok_or_else(|| anyhow!("there is no MetaStoreCluster {namespace}/{name}"))?;

    if let Some(change) = change {
        let change = serde_json::from_str(change).context("--spec is not valid JSON")?;
        let patch = Patch::Merge(serde_json::Map::from_iter([("spec".to_owned(), change)]));
        // In a dry run, the API server validates the change and fills in the defaults.
        let dry_run_params = PatchParams::default().dry_run().validation_strict();
        object = api
            .patch(name, &dry_run_params, &patch)
            .await
            .map_err(|error| {
                // The error for an unknown field starts by quoting the whole object. Strip that.
                let text = error_text(&error);
                anyhow!(
                    "{}",
                    text.rsplit("strict decoding error: ")
                        .next()
                        .unwrap_or(&text)
                )
            })?;
    }

    context.nodes.load(context.client.clone()).await;
    let now = Timestamp::now();
    let (effective, mut observed) = observe_cluster(&context, &object, now).await?;
    let decision = decide(&effective.spec, &observed.observation, now);

    if change.is_some() {
        println!("Dry run: the plan and status below assume the new spec. Nothing was changed.");
    }
    println!("Next: {} ({}).", decision.action, decision.why);
    // Applying the shared objects is the first step of most spec changes, so also show the action
    // that follows it.
    if decision.action == Action::ApplySharedObjects {
        observed.observation.stale_objects.clear();
        let next_decision = decide(&effective.spec, &observed.observation, now);
        println!("Then: {} ({}).", next_decision.action, next_decision.why);
    }

    println!(
        "The cluster is {:?}, with {} members ready.\n",
        decision.status.phase, decision.status.ready
    );
    print!("{}", table::conditions(&decision.status.conditions));
    Ok(())
}
