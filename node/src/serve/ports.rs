//! Serves the node's ports, except for the one for other nodes.

use crate::config::Config;
use crate::coordination::dispatch::Dispatcher;
use crate::coordination::info::ClusterInfo;
use crate::coordination::router::Router;
use crate::net::runtime::listen;
use crate::net::tls::{Port, Tls};
use crate::serve::api::admin::AdminApi;
use crate::serve::api::caller::{identify, mark_public};
use crate::serve::api::datasets::DatasetsApi;
use crate::serve::api::files::FilesApi;
use crate::serve::api::health::HealthApi;
use crate::serve::api::jobs::JobsApi;
use crate::serve::api::login::LoginApi;
use crate::serve::api::output::OutputApi;
use crate::serve::api::provisioning::ProvisioningApi;
use crate::serve::api::reflection;
use crate::serve::api::workers::WorkersApi;
use crate::serve::backup::BackupsApi;
use crate::serve::gate::call::CallLayer;
use crate::serve::gate::incoming::{Counts, Incoming};
use crate::serve::gate::limiter::ConnectionLimiter;
use crate::serve::gate::{self, Gate};
use crate::serve::host::ThisNode;
use crate::serve::identity::Guard;
use crate::serve::pages::{self, HttpState};
use crate::shared_state::sessions::Sessions;
use gate::http::Heads;
use metrics_exporter_prometheus::PrometheusHandle;
use moso_base::clock::Clock;
use moso_base::error::Error;
use moso_base::limits::{
    CALL_HEAD_BYTES, CONNECTION_WINDOW_BYTES, HTTP2_FRAME_BYTES_MAX, PAGE_CONNECTION_IDLE_MAX, PAGE_HEAD_BYTES,
    PAGE_HEADERS_MAX, PROBE, STREAM_ERRORS_MAX, STREAM_WINDOW_BYTES, STREAMS_MAX, STREAMS_RESET_MAX,
};
use moso_base::supervisor::{Supervisor, essential_until, is_told_to_stop};
use moso_panda::PandaService;
use moso_panda::limits as panda_limits;
use moso_proto::MESSAGE_BYTES_MAX;
use moso_proto::v1::admin_server::AdminServer;
use moso_proto::v1::backups_server::BackupsServer;
use moso_proto::v1::datasets_server::DatasetsServer;
use moso_proto::v1::ends_server::EndsServer;
use moso_proto::v1::files_server::FilesServer;
use moso_proto::v1::jobs_server::JobsServer;
use moso_proto::v1::live_output_server::LiveOutputServer;
use moso_proto::v1::login_server::LoginServer;
use moso_proto::v1::provisioning_server::ProvisioningServer;
use moso_proto::v1::schedules_server::SchedulesServer;
use moso_proto::v1::tasks_server::TasksServer;
use moso_proto::v1::workers_server::WorkersServer;
use moso_rucio::Rucio;
use moso_uploads::{Sandboxes, Uploads};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tonic::service::InterceptorLayer;
use tonic_health::pb::health_server::HealthServer;
use tower::util::MapRequestLayer;

/// The ports for clients, bound but not served yet.
pub struct Listeners {
    api: TcpListener,
    http: TcpListener,
    /// `None` if PanDA's programs are not served.
    panda: Option<TcpListener>,
}

impl Listeners {
    /// Binds the ports for the runtime that will serve them.
    pub async fn bind(config: &Config, runtime: &Handle) -> Result<Self, Error> {
        let bind = async |what: &str, address: &str| listen(runtime, what, address).await;
        Ok(Listeners {
            api: bind("api", &config.api).await?,
            http: bind("http", &config.http).await?,
            panda: match config.panda.as_str() {
                "" => None,
                address => Some(bind("panda", address).await?),
            },
        })
    }
}

pub struct Services {
    pub peer_runtime: Handle,
    pub router: Arc<Router>,
    pub dispatcher: Arc<Dispatcher>,
    pub sessions: Arc<Sessions>,
    pub info: Arc<ClusterInfo>,
    pub backups: BackupsApi,
    pub guard: Arc<Guard>,
    pub sandboxes: Arc<Sandboxes>,
    pub rucio: Option<Rucio>,
    pub metrics: PrometheusHandle,
    pub clock: Clock,
}

pub struct Ports {
    stopping: watch::Sender<bool>,
    served: Vec<JoinHandle<()>>,
}

impl Ports {
    /// Starts serving. Adds further tasks to `background`.
    pub fn open(
        config: &Config,
        listeners: Listeners,
        tls: Option<Arc<Tls>>,
        mut services: Services,
        background: &mut Supervisor,
    ) -> Ports {
        let (stopping, stop) = watch::channel(false);
        let gate = Gate::new(config.api_memory_mib << 20);
        let node_state = services.info.node_state.clone();
        let submissions = move || node_state.counters.submissions.load(Relaxed);
        background.essential("admission control", gate::pace::run(gate.clone(), services.clock, submissions));
        let (state, paced, peers) = (services.info.node_state.clone(), gate.clone(), services.peer_runtime.clone());
        background.essential("starvation probe", async move {
            state.health.starvation.watch(state.clock, peers, || paced.pace.turn()).await
        });
        let counts = Arc::new(Counts::default());
        let incoming = |listener, connections, port| {
            let limiter = Arc::new(ConnectionLimiter::new(gate.clone(), connections, config.address_connections));
            Incoming::start(listener, limiter, tls.clone(), port, counts.clone())
        };
        let http = incoming(listeners.http, config.http_connections, Port::Http);
        let pages = pages::routes(HttpState {
            info: services.info.clone(),
            guard: services.guard.clone(),
            counts: counts.clone(),
            metrics: services.metrics.clone(),
            gate: gate.clone(),
            memory_limit_bytes: gate::memory_limit_bytes(config),
            fresh: Arc::default(),
        });
        let panda = listeners.panda.map(|listener| incoming(listener, panda_limits::CONNECTIONS_MAX, Port::Http));
        let api = incoming(listeners.api, config.api_connections, Port::Api);
        let heads = Heads { time: PAGE_CONNECTION_IDLE_MAX, bytes: PAGE_HEAD_BYTES, fields: PAGE_HEADERS_MAX };
        let rucio = services.rucio.take();
        let upload_life = Duration::from_secs(config.panda_upload_s);
        let jobs =
            JobsApi::new(services.router.clone(), services.guard.clone(), upload_life, gate.clone(), stop.clone());
        background.restarting("schedules", &jobs, JobsApi::run_schedules);
        let (service, uploads) = panda_and_uploads(&services, rucio, config, jobs.clone());
        let files = FilesApi { uploads, jobs: jobs.clone(), router: services.router.clone(), gate: gate.clone() };
        jobs.panda.get_or_init(|| Arc::downgrade(&service));
        let datasets = DatasetsApi { jobs: jobs.clone(), panda: service.clone() };
        let may_end = is_told_to_stop(&stop);
        let http = gate::http::serve(http, pages, heads, stop.clone());
        let mut served = vec![tokio::spawn(essential_until("HTTP port", http, may_end.clone()))];
        if let Some(incoming) = panda {
            let panda = serve_panda(incoming, service.clone(), stop.clone());
            served.push(tokio::spawn(essential_until("PanDA port", panda, may_end.clone())));
        }
        // This also runs without a port for PanDA, because other nodes may have one.
        let (told, failing) = (stop.clone(), services.info.node_state.health.failing_tasks().clone());
        let maintain = move || moso_panda::maintain(service.clone(), told.clone());
        served.push(tokio::spawn(failing.restart_until("uploads and Rucio", maintain, may_end.clone())));
        let api = async move {
            if let Err(error) = serve_api(api, services, (jobs, files, datasets), gate, stop).await {
                tracing::error!(%error, "the gRPC server has stopped");
            }
        };
        served.push(tokio::spawn(essential_until("gRPC port", api, may_end)));
        Ports { stopping, served }
    }

    /// Accepts no new requests, and gives those in progress up to `time` on each port.
    pub async fn close(self, time: Duration) {
        let _ = self.stopping.send(true);
        for port in self.served {
            let _ = tokio::time::timeout(time, port).await;
        }
    }
}

fn panda_and_uploads(
    services: &Services,
    rucio: Option<Rucio>,
    config: &Config,
    jobs: JobsApi,
) -> (Arc<PandaService>, Arc<Uploads>) {
    let Services { router, dispatcher, guard, sandboxes, .. } = services;
    let node =
        Arc::new(ThisNode { router: router.clone(), dispatcher: dispatcher.clone(), jobs, guard: guard.clone() });
    let uploads = Arc::new(Uploads::new(node.clone(), sandboxes.clone(), Duration::from_secs(config.panda_upload_s)));
    let service = PandaService::new(node, uploads.clone(), Duration::from_secs(config.panda_body_s), rucio);
    (Arc::new(service.with_wrappers(&config.panda_wrappers).with_foreign(&moso_panda_old::OldTasks)), uploads)
}

async fn serve_panda(incoming: Incoming, service: Arc<PandaService>, stopping: watch::Receiver<bool>) {
    let heads =
        Heads { time: panda_limits::HEAD_TIME, bytes: panda_limits::HEAD_BYTES_MAX, fields: panda_limits::HEADERS_MAX };
    gate::http::serve(incoming, moso_panda::routes(service), heads, stopping).await;
}

async fn serve_api(
    lines: Incoming,
    services: Services,
    (jobs, files, datasets): (JobsApi, FilesApi, DatasetsApi),
    gate: Arc<Gate>,
    mut stopping: watch::Receiver<bool>,
) -> Result<(), tonic::transport::Error> {
    let Services { router, dispatcher, sessions, info, backups, guard, .. } = services;
    let tasks = TasksServer::new(jobs.clone())
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX * 2);
    let output = OutputApi { jobs: jobs.clone(), router: router.clone(), sessions: sessions.clone() };
    let ends = EndsServer::new(jobs.clone());
    let schedules = SchedulesServer::new(jobs.clone());
    let jobs = JobsServer::new(jobs)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX * 2);
    let provisioning = ProvisioningApi { router: router.clone(), guard: guard.clone(), sessions: sessions.clone() };
    let workers = WorkersApi::new(router.clone(), guard.clone(), dispatcher, sessions, gate.clone());
    // Each direct session holds a sender, so the channel closes when the last one has ended.
    let ((running, mut all_ended), direct) = (mpsc::channel::<()>(1), workers.clone());
    let lines = lines.for_grpc(move |connection| {
        let (workers, running) = (direct.clone(), running.clone());
        tokio::spawn(async move {
            workers.serve_direct(connection).await;
            drop(running);
        });
    });
    let workers = WorkersServer::new(workers)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX * 2);
    let admin = AdminServer::new(AdminApi::new(router, guard.clone(), info.clone()));
    // These requests are small, and callers without credentials may send no more.
    let health =
        HealthServer::new(HealthApi::new(info, stopping.clone())).max_decoding_message_size(CALL_HEAD_BYTES as usize);
    let login = LoginServer::new(LoginApi(guard.clone())).max_decoding_message_size(CALL_HEAD_BYTES as usize);
    tonic::transport::Server::builder()
        .max_concurrent_streams(Some(STREAMS_MAX))
        .http2_max_header_list_size(Some(CALL_HEAD_BYTES))
        .http2_max_pending_accept_reset_streams(Some(STREAMS_RESET_MAX))
        .http2_max_local_error_reset_streams(Some(STREAM_ERRORS_MAX))
        .max_frame_size(HTTP2_FRAME_BYTES_MAX)
        .initial_stream_window_size(Some(STREAM_WINDOW_BYTES))
        .initial_connection_window_size(Some(CONNECTION_WINDOW_BYTES))
        .http2_keepalive_interval(Some(PROBE))
        .http2_keepalive_timeout(Some(PROBE))
        .layer(CallLayer { gate })
        .layer(MapRequestLayer::new(mark_public))
        .layer(InterceptorLayer::new(move |request| identify(&guard, request)))
        .add_service(jobs)
        .add_service(tasks)
        .add_service(schedules)
        .add_service(ends)
        .add_service(LiveOutputServer::new(output))
        .add_service(DatasetsServer::new(datasets))
        .add_service(workers)
        .add_service(admin)
        .add_service(ProvisioningServer::new(provisioning))
        .add_service(login)
        .add_service(health)
        .add_service(reflection::v1())
        .add_service(reflection::v1alpha())
        .add_service(BackupsServer::new(backups))
        .add_service(FilesServer::new(files))
        .serve_with_incoming_shutdown(lines, async move { drop(stopping.wait_for(|s| *s).await) })
        .await?;
    all_ended.recv().await;
    Ok(())
}
