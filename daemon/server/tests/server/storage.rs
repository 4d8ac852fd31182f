//! A node with a CSI plugin and the `mkdir` plugin, which records the volume operations that servers send it.

use std::sync::{Arc, Mutex};

use nomadd_model::spec::VolumeRequest;
use nomadd_model::{
    AllocationId, Bytes, CSIControllerInfo, CSIInfo, CSINodeInfo, CSIVolume, ClientStatus, Job, NodeId, NodeStatus,
    Placement, PlacementBatch, Plan, Redacted, Task, TaskGroup, VolumeError, VolumeOperation, VolumeOutcome,
};
use nomadd_rpc::connection::call;
use nomadd_rpc::{
    Acknowledged, Connection, Method, NodeAllocationUpdateRequest, NodeAllocationUpdateResponse, NodeControlMessage,
    NodeControlRequest, NodeHeartbeatRequest, NodeHeartbeatResponse, NodeRegisterRequest, NodeRegisterResponse,
    NodeSecret, NodeVolumeResult, UpdateStream, VolumeClaimRequest, VolumeClaimResponse, VolumeReleaseRequest, encode,
};
use nomadd_runtime::TaskKind;
use nomadd_state::{Command, JobRegister, PlanResults};

use crate::harness::{TestServer, allocation_update, node};

pub const PLUGIN: &str = "disks";
pub const PASSWORD: &str = "storage-password";

/// Whether the plugin's controller attaches volumes to nodes, and so can fence a node by detaching them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ControllerAttach {
    Supported,
    Unsupported,
}

#[derive(Clone)]
pub struct FakeStorageNode {
    pub id: NodeId,
    secret: NodeSecret,
    connection: Arc<dyn Connection>,
    operations: Arc<Mutex<Vec<String>>>,
    /// The operation that fails, and whether its error is retryable.
    failure: Arc<Mutex<Option<(&'static str, bool)>>>,
}

/// A volume in the format of Nomad 1.0 and older, with its modes at the top level.
pub fn csi_volume(id: &str) -> CSIVolume {
    CSIVolume {
        id: id.into(),
        plugin_id: PLUGIN.into(),
        external_id: format!("ext-{id}"),
        access_mode: "single-node-writer".into(),
        attachment_mode: "file-system".into(),
        secrets: Redacted([("password".to_owned(), PASSWORD.to_owned())].into()),
        ..CSIVolume::default()
    }
}

pub fn csi_request(source: &str) -> VolumeRequest {
    VolumeRequest { name: "data".into(), kind: "csi".into(), source: source.into(), ..VolumeRequest::default() }
}

impl FakeStorageNode {
    pub async fn start(host: &TestServer, number: u8, attach: ControllerAttach) -> Self {
        let mut node = node(number);
        let info =
            CSIInfo { plugin_id: PLUGIN.into(), healthy: true, requires_controller_plugin: true, ..CSIInfo::default() };
        let node_info = Some(CSINodeInfo { id: format!("host{number}"), ..CSINodeInfo::default() });
        let controller_info = Some(CSIControllerInfo {
            supports_attach_detach: attach == ControllerAttach::Supported,
            supports_create_delete: true,
            supports_expand: true,
            ..CSIControllerInfo::default()
        });
        node.csi_node_plugins.insert(PLUGIN.into(), CSIInfo { node_info, ..info.clone() });
        node.csi_controller_plugins.insert(PLUGIN.into(), CSIInfo { controller_info, ..info });
        node.attributes.insert("plugins.host_volume.mkdir.version".into(), "0.0.1".into());
        let (id, secret, connection) = (node.id, NodeSecret([number; 16]), Arc::clone(&host.connection));
        let _: NodeRegisterResponse =
            call(&*connection, Method::NodeRegister, &NodeRegisterRequest { node, secret }).await.unwrap();
        host.wait_until("the node is registered", |state| state.node(id).map(drop)).await;
        let request = encode(&NodeControlRequest { node_id: id, secret }).unwrap();
        let control_stream = connection.subscribe(Method::NodeControl, request).await.unwrap();
        let storage_node = Self { id, secret, connection, operations: Arc::default(), failure: Arc::default() };
        host.server
            .runtime()
            .tasks
            .spawn(TaskKind::ClientStream, storage_node.clone().serve_operations(control_stream));
        storage_node
    }

    async fn serve_operations(self, mut control_stream: UpdateStream) {
        while let Some(message) = control_stream.next().await {
            let NodeControlMessage::Volume { id, operation } = message.unwrap() else { continue };
            let mut outcome = VolumeOutcome::default();
            let description = match *operation {
                VolumeOperation::Validate { volume } => format!("validate {}", volume.secrets["password"]),
                VolumeOperation::Create { volume } => {
                    (outcome.external_id, outcome.capacity) =
                        (format!("made-{}", volume.name), volume.requested_capacity_min);
                    format!("create {}", volume.name)
                }
                VolumeOperation::Expand { volume } => {
                    outcome.capacity = volume.requested_capacity_min;
                    format!("expand {}", volume.requested_capacity_min)
                }
                VolumeOperation::Attach { external_node_id, .. } => {
                    outcome.context.insert("device".into(), "/dev/x".into());
                    format!("attach {external_node_id}")
                }
                VolumeOperation::Detach { external_node_id, .. } => format!("detach {external_node_id}"),
                VolumeOperation::NodeUnpublish { .. } => "unpublish".to_owned(),
                VolumeOperation::Delete { volume } => format!("delete {}", volume.external_id),
                VolumeOperation::HostCreate { volume } => {
                    outcome.host_path = format!("/volumes/{}", volume.id);
                    format!("host-create {}", volume.name)
                }
                VolumeOperation::HostDelete { volume } => format!("host-delete {}", volume.name),
                other => format!("{other:?}"),
            };
            let failure = self.failure.lock().unwrap().filter(|(name, _)| description.starts_with(name));
            let error =
                failure.map(|(name, retryable)| VolumeError { message: format!("{name} is broken"), retryable });
            if error.is_none() {
                self.operations.lock().unwrap().push(description);
            }
            let result = NodeVolumeResult {
                node_id: self.id,
                secret: self.secret,
                request_id: Bytes(id.to_vec()),
                outcome,
                error,
            };
            let _: Acknowledged = call(&*self.connection, Method::NodeVolumeResult, &result).await.unwrap();
        }
    }

    /// The operations that have succeeded since the last call.
    pub fn take_operations(&self) -> Vec<String> {
        std::mem::take(&mut self.operations.lock().unwrap())
    }

    pub fn set_failure(&self, failure: Option<(&'static str, bool)>) {
        *self.failure.lock().unwrap() = failure;
    }

    /// Places the only allocation of a new job here, without a scheduler.
    pub async fn place_allocation(&self, host: &TestServer, number: u8, request: VolumeRequest) -> AllocationId {
        let (job_id, id) = (format!("job{number}"), AllocationId([number; 16]));
        let (tasks, volumes) = (vec![Task { name: "t".into(), ..Task::default() }], [("data".into(), request)].into());
        let group = TaskGroup { name: "g".into(), count: 1, tasks, volumes, ..TaskGroup::default() };
        let job =
            Job { id: job_id.as_str().into(), namespace: "default".into(), task_groups: vec![group], ..Job::default() };
        let raft = host.server.raft();
        let job_create_index = raft
            .propose(Command::JobRegister(JobRegister { job: Arc::new(job), ..Default::default() }))
            .await
            .unwrap()
            .index;
        let placements = vec![Placement { id, node_id: self.id, ..Placement::default() }];
        let placements = vec![PlacementBatch { task_group: "g".into(), placements, ..PlacementBatch::default() }];
        let plan = Plan {
            namespace: "default".into(),
            job_id: job_id.into(),
            job_create_index,
            placements,
            ..Plan::default()
        };
        raft.propose(Command::PlanResults(PlanResults { plans: vec![plan], ..PlanResults::default() })).await.unwrap();
        assert!(host.server.state().allocation(id).is_some());
        id
    }

    pub async fn claim(&self, alloc_id: AllocationId) -> VolumeClaimResponse {
        let request = VolumeClaimRequest { node_id: self.id, secret: self.secret, alloc_id, label: "data".into() };
        call(&*self.connection, Method::VolumeClaim, &request).await.unwrap()
    }

    pub async fn release(&self, alloc_id: AllocationId, volume: &str) {
        let (namespace, volume_id) = ("default".into(), volume.into());
        let request = VolumeReleaseRequest { node_id: self.id, secret: self.secret, alloc_id, namespace, volume_id };
        let _: Acknowledged = call(&*self.connection, Method::VolumeRelease, &request).await.unwrap();
    }

    pub async fn report_status(&self, id: AllocationId, status: ClientStatus) {
        let request = NodeAllocationUpdateRequest {
            node_id: self.id,
            secret: self.secret,
            updates: vec![allocation_update(id, status, None)],
            sequence: 0,
        };
        let _: NodeAllocationUpdateResponse =
            call(&*self.connection, Method::NodeUpdateAllocations, &request).await.unwrap();
    }

    pub async fn report_down(&self) {
        let request = NodeHeartbeatRequest { node_id: self.id, secret: self.secret, status: NodeStatus::Down };
        let _: NodeHeartbeatResponse = call(&*self.connection, Method::NodeHeartbeat, &request).await.unwrap();
    }
}
