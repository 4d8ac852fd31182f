//! The gRPC server of the test CSI plugin: routing, the identity service and injected faults.

use std::convert::Infallible;
use std::fs;
use std::future::{Ready, ready};
use std::io::Write as _;
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use nomadd_volume::csi::wire::{self, Empty, EnumValue, controller_rpc, node_rpc, plugin_service};
use tonic::Status;
use tonic::body::Body;

use crate::store::Store;
use crate::{Options, controller, node};

type Handler<Req, Resp> = fn(&mut Store<'_>, Req) -> Result<Resp, Status>;

/// Serves calls until the listener fails.
pub async fn serve(mut options: Options) -> anyhow::Result<()> {
    fs::create_dir_all(&options.root).with_context(|| format!("cannot create {}", options.root.display()))?;
    options.root = fs::canonicalize(&options.root)?;
    let mut store = Store::open(&options)?;
    store.state.nodes.insert(options.node_id.clone());
    store.save()?;

    // Binding through the directory's descriptor allows a path of any length.
    let (directory, name) = options.socket.parent().zip(options.socket.file_name()).context("no socket path")?;
    let directory = fs::File::open(directory).with_context(|| format!("cannot open {}", directory.display()))?;
    let socket = format!("/proc/self/fd/{}/{}", directory.as_raw_fd(), name.display());
    let _ignored = fs::remove_file(&socket);
    let listener = tokio::net::UnixListener::bind(&socket).context("cannot listen")?;
    let options = Arc::new(options);
    loop {
        let (stream, _) = listener.accept().await?;
        let options = Arc::clone(&options);
        let service = hyper::service::service_fn(move |request| {
            let options = Arc::clone(&options);
            async move { Ok::<_, Infallible>(handle_request(&options, request).await) }
        });
        let server = hyper::server::conn::http2::Builder::new(hyper_util::rt::TokioExecutor::new());
        tokio::spawn(server.serve_connection(TokioIo::new(stream), service));
    }
}

async fn handle_request(options: &Options, request: http::Request<Incoming>) -> http::Response<Body> {
    let call = request.uri().path().rsplit('/').next().unwrap_or_default().to_owned();
    if call != "Probe" && !call.contains("Get") {
        let log = fs::OpenOptions::new().create(true).append(true).open(options.root.join("calls.log"));
        let _best_effort = log.and_then(|mut log| log.write_all(format!("{} {call}\n", options.node_id).as_bytes()));
    }
    let fault_file = options.root.join("faults").join(&call);
    let fault = || fs::read_to_string(&fault_file).unwrap_or_default().trim().to_owned();
    let crash = || -> ! {
        let _ignored = fs::remove_file(&fault_file);
        std::process::exit(70)
    };
    while fault() == "hang" {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    match fault().as_str() {
        "fail" => Status::internal("injected failure").into_http(),
        "crash" => crash(),
        "crash-after" => {
            route(options, &call, request).await;
            crash()
        }
        _ => route(options, &call, request).await,
    }
}

async fn route(options: &Options, call: &str, request: http::Request<Incoming>) -> http::Response<Body> {
    macro_rules! routes {
        ($($name:literal => $handler:expr,)*) => {
            match call {
                $($name => unary(options, request, $handler).await,)*
                _ => Status::unimplemented(call).into_http(),
            }
        };
    }
    routes! {
        "GetPluginInfo" => plugin_info,
        "GetPluginCapabilities" => plugin_capabilities,
        "Probe" => |_, Empty {}| Ok(wire::ProbeResponse { ready: Some(true) }),
        "ControllerGetCapabilities" => controller_capabilities,
        "CreateVolume" => controller::create,
        "DeleteVolume" => controller::delete,
        "ControllerPublishVolume" => controller::publish,
        "ControllerUnpublishVolume" => controller::unpublish,
        "ValidateVolumeCapabilities" => controller::validate,
        "ListVolumes" => controller::list,
        "ControllerExpandVolume" => controller::expand,
        "CreateSnapshot" => controller::create_snapshot,
        "DeleteSnapshot" => controller::delete_snapshot,
        "ListSnapshots" => controller::list_snapshots,
        "NodeGetCapabilities" => |_, Empty {}| Ok(capabilities([node_rpc::STAGE_UNSTAGE_VOLUME, node_rpc::EXPAND_VOLUME])),
        "NodeGetInfo" => node_info,
        "NodeStageVolume" => node::stage,
        "NodeUnstageVolume" => node::unstage,
        "NodePublishVolume" => node::publish,
        "NodeUnpublishVolume" => node::unpublish,
        "NodeExpandVolume" => node::expand,
    }
}

async fn unary<Req, Resp>(
    options: &Options,
    request: http::Request<Incoming>,
    handler: Handler<Req, Resp>,
) -> http::Response<Body>
where
    Req: prost::Message + Default + 'static,
    Resp: prost::Message + 'static,
{
    tonic::server::Grpc::new(tonic_prost::ProstCodec::default()).unary(Transaction(options, handler), request).await
}

/// Runs a handler under the lock on the plugin's root directory, and saves its changes only if it succeeds.
struct Transaction<'a, Req, Resp>(&'a Options, Handler<Req, Resp>);

impl<Req, Resp> tonic::server::UnaryService<Req> for Transaction<'_, Req, Resp> {
    type Response = Resp;
    type Future = Ready<Result<tonic::Response<Resp>, Status>>;

    fn call(&mut self, request: tonic::Request<Req>) -> Self::Future {
        ready(Store::open(self.0).map_err(Status::from).and_then(|mut store| {
            let response = self.1(&mut store, request.into_inner())?;
            store.save()?;
            Ok(tonic::Response::new(response))
        }))
    }
}

fn plugin_info(_: &mut Store<'_>, _: Empty) -> Result<wire::PluginInfo, Status> {
    Ok(wire::PluginInfo { name: "csi.nomadd.test".to_owned(), vendor_version: env!("CARGO_PKG_VERSION").to_owned() })
}

fn plugin_capabilities(store: &mut Store<'_>, _: Empty) -> Result<wire::PluginCapabilities, Status> {
    const ONLINE_EXPANSION: i32 = 1;
    let service = |value| wire::PluginCapability { service: Some(EnumValue { value }), volume_expansion: None };
    let expansion =
        wire::PluginCapability { service: None, volume_expansion: Some(EnumValue { value: ONLINE_EXPANSION }) };
    let mut capabilities = vec![service(plugin_service::CONTROLLER_SERVICE), expansion];
    capabilities.extend(store.options.topology().map(|_| service(plugin_service::VOLUME_ACCESSIBILITY_CONSTRAINTS)));
    Ok(wire::PluginCapabilities { capabilities })
}

fn controller_capabilities(store: &mut Store<'_>, _: Empty) -> Result<wire::ServiceCapabilities, Status> {
    use controller_rpc::*;
    let base =
        [CREATE_DELETE_VOLUME, LIST_VOLUMES, CREATE_DELETE_SNAPSHOT, LIST_SNAPSHOTS, CLONE_VOLUME, EXPAND_VOLUME];
    Ok(capabilities(base.into_iter().chain(store.options.supports_attach.then_some(PUBLISH_UNPUBLISH_VOLUME))))
}

fn node_info(store: &mut Store<'_>, _: Empty) -> Result<wire::NodeInfo, Status> {
    let (node_id, accessible_topology) = (store.options.node_id.clone(), store.options.topology());
    Ok(wire::NodeInfo { node_id, max_volumes_per_node: 0, accessible_topology })
}

fn capabilities(values: impl IntoIterator<Item = i32>) -> wire::ServiceCapabilities {
    let capability = |value| wire::ServiceCapability { rpc: Some(EnumValue { value }) };
    wire::ServiceCapabilities { capabilities: values.into_iter().map(capability).collect() }
}
