//! Events for the event stream: a kind, a subject (which object changed), and the object after the change. The JSON is
//! produced when an event is read.

mod acl;

use std::sync::Arc;

use nomadd_model::{
    Allocation, AllocationId, CSIVolume, Deployment, DeploymentId, Evaluation, EvaluationId, HostVolume, Job, Node,
    NodeId, NodePool, ServiceInstance, SharedStr, VariableMetadata, string_enum,
};

pub use self::acl::AclObject;
use crate::key::NamespacedKey;

string_enum! {
    /// The topic of an event.
    pub enum Topic {
        #[default] Job = "Job",
        Node = "Node",
        NodePool = "NodePool",
        Allocation = "Allocation",
        Evaluation = "Evaluation",
        Deployment = "Deployment",
        Service = "Service",
        Variable = "Variable",
        CsiVolume = "CSIVolume",
        HostVolume = "HostVolume",
        AclPolicy = "ACLPolicy",
        AclRole = "ACLRole",
        AclToken = "ACLToken",
        AclAuthMethod = "ACLAuthMethod",
        AclBindingRule = "ACLBindingRule",
    }

    /// The type of an event, with Nomad's names.
    pub enum EventKind {
        #[default] JobRegistered = "JobRegistered",
        JobDeregistered = "JobDeregistered",
        JobBatchDeregistered = "JobBatchDeregistered",
        NodeRegistration = "NodeRegistration",
        NodeDeregistration = "NodeDeregistration",
        NodeEligibility = "NodeEligibility",
        NodeDrain = "NodeDrain",
        NodeEvent = "NodeStreamEvent",
        NodePoolUpserted = "NodePoolUpserted",
        NodePoolDeleted = "NodePoolDeleted",
        DeploymentStatusUpdate = "DeploymentStatusUpdate",
        DeploymentPromotion = "DeploymentPromotion",
        DeploymentAllocHealth = "DeploymentAllocHealth",
        AllocationUpdated = "AllocationUpdated",
        AllocationUpdateDesiredStatus = "AllocationUpdateDesiredStatus",
        EvaluationUpdated = "EvaluationUpdated",
        PlanResult = "PlanResult",
        ServiceRegistration = "ServiceRegistration",
        ServiceDeregistration = "ServiceDeregistration",
        VariableUpdated = "VariableUpdated",
        CsiVolumeRegistered = "CSIVolumeRegistered",
        CsiVolumeDeregistered = "CSIVolumeDeregistered",
        CsiVolumeClaim = "CSIVolumeClaim",
        HostVolumeRegistered = "HostVolumeRegistered",
        HostVolumeDeleted = "HostVolumeDeleted",
        HostVolumeClaimDeleted = "HostVolumeClaimDeleted",
        AclPolicyUpserted = "ACLPolicyUpserted",
        AclPolicyDeleted = "ACLPolicyDeleted",
        AclRoleUpserted = "ACLRoleUpserted",
        AclRoleDeleted = "ACLRoleDeleted",
        AclTokenUpserted = "ACLTokenUpserted",
        AclTokenDeleted = "ACLTokenDeleted",
        AclAuthMethodUpserted = "ACLAuthMethodUpserted",
        AclAuthMethodDeleted = "ACLAuthMethodDeleted",
        AclBindingRuleUpserted = "ACLBindingRuleUpserted",
        AclBindingRuleDeleted = "ACLBindingRuleDeleted",
    }
}

/// The object that an event is about. It is used to look up the payload, so deleted objects are carried inline.
#[derive(Clone, Debug, PartialEq)]
pub enum EventSubject {
    /// A stored job.
    Job(NamespacedKey),
    /// A job as it was when it was deleted.
    DeletedJob(Arc<Job>),
    /// A stored node.
    Node(NodeId),
    /// A node as it was when it was deleted.
    DeletedNode(Arc<Node>),
    /// A node pool, by name.
    NodePool(SharedStr),
    /// An allocation.
    Allocation(AllocationId),
    /// An evaluation.
    Evaluation(EvaluationId),
    /// A deployment.
    Deployment(DeploymentId),
    /// A service instance, by ID.
    Service(SharedStr),
    /// A variable.
    Variable(NamespacedKey),
    /// A CSI volume.
    CsiVolume(NamespacedKey),
    /// A dynamic host volume.
    HostVolume(NamespacedKey),
    /// An ACL object, by its name, ID or accessor.
    Acl(Topic, SharedStr),
}

/// The object of an event, as it was after the command.
#[derive(Clone, Debug, PartialEq)]
pub enum EventPayload {
    /// A job.
    Job(Arc<Job>),
    /// A node.
    Node(Arc<Node>),
    /// A node pool.
    NodePool(Arc<NodePool>),
    /// An allocation.
    Allocation(Arc<Allocation>),
    /// An evaluation.
    Evaluation(Arc<Evaluation>),
    /// A deployment.
    Deployment(Arc<Deployment>),
    /// A service instance.
    Service(Arc<ServiceInstance>),
    /// A variable, without its items and its lock.
    Variable {
        /// Its metadata.
        meta: Arc<VariableMetadata>,
        /// Whether it was deleted.
        deleted: bool,
    },
    /// A CSI volume, without secrets and without its plugin's counts.
    CsiVolume(Arc<CSIVolume>),
    /// A dynamic host volume.
    HostVolume(Arc<HostVolume>),
    /// An ACL object, without its secrets.
    Acl(AclObject),
}

/// One event of the stream.
#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    /// Its type.
    pub kind: EventKind,
    /// The object that it is about.
    pub subject: EventSubject,
    /// The object's contents, or `None` if the same command removed it again.
    pub payload: Option<EventPayload>,
}

impl Event {
    /// The topic of the subject.
    pub const fn topic(&self) -> Topic {
        match self.subject {
            EventSubject::Job(_) | EventSubject::DeletedJob(_) => Topic::Job,
            EventSubject::Node(_) | EventSubject::DeletedNode(_) => Topic::Node,
            EventSubject::NodePool(_) => Topic::NodePool,
            EventSubject::Allocation(_) => Topic::Allocation,
            EventSubject::Evaluation(_) => Topic::Evaluation,
            EventSubject::Deployment(_) => Topic::Deployment,
            EventSubject::Service(_) => Topic::Service,
            EventSubject::Variable(_) => Topic::Variable,
            EventSubject::CsiVolume(_) => Topic::CsiVolume,
            EventSubject::HostVolume(_) => Topic::HostVolume,
            EventSubject::Acl(topic, _) => topic,
        }
    }
    /// The key that subscribers filter by.
    pub fn key(&self) -> String {
        match &self.subject {
            EventSubject::Job(key)
            | EventSubject::Variable(key)
            | EventSubject::CsiVolume(key)
            | EventSubject::HostVolume(key) => key.id.to_string(),
            EventSubject::DeletedJob(job) => job.id.to_string(),
            EventSubject::Node(id) => id.to_string(),
            EventSubject::DeletedNode(node) => node.id.to_string(),
            EventSubject::NodePool(name) | EventSubject::Service(name) | EventSubject::Acl(_, name) => name.to_string(),
            EventSubject::Allocation(id) => id.to_string(),
            EventSubject::Evaluation(id) => id.to_string(),
            EventSubject::Deployment(id) => id.to_string(),
        }
    }
    /// Whether the object was deleted, in which case the payload is its last state.
    pub const fn is_deletion(&self) -> bool {
        matches!(self.subject, EventSubject::DeletedJob(_) | EventSubject::DeletedNode(_))
    }
    /// The additional filter keys that Nomad defines for the object, if any.
    pub fn filter_keys(&self) -> Option<Vec<String>> {
        let id_or_empty = |id: DeploymentId| if id.is_none() { String::new() } else { id.to_string() };
        match self.payload.as_ref()? {
            EventPayload::Allocation(found) => Some(vec![found.job_id.to_string(), id_or_empty(found.deployment_id)]),
            EventPayload::Evaluation(found) => Some(vec![found.job_id.to_string(), id_or_empty(found.deployment_id)]),
            EventPayload::Deployment(found) => Some(vec![found.job_id.to_string()]),
            EventPayload::Service(found) => Some(vec![found.job_id.to_string(), found.name.to_string()]),
            EventPayload::CsiVolume(found) => Some(vec![found.id.clone(), found.name.clone(), found.plugin_id.clone()]),
            EventPayload::HostVolume(found) => {
                Some(vec![found.id.clone(), found.name.clone(), found.plugin_id.clone()])
            }
            EventPayload::Acl(object) => object.filter_keys(),
            EventPayload::Job(_)
            | EventPayload::Node(_)
            | EventPayload::NodePool(_)
            | EventPayload::Variable { .. } => None,
        }
    }
    /// The object's namespace, or empty if it has none.
    pub fn namespace(&self) -> &str {
        match &self.payload {
            Some(EventPayload::Allocation(found)) => &found.namespace,
            Some(EventPayload::Evaluation(found)) => &found.namespace,
            Some(EventPayload::Deployment(found)) => &found.namespace,
            Some(EventPayload::Job(found)) => &found.namespace,
            Some(EventPayload::Service(found)) => &found.namespace,
            Some(EventPayload::Variable { meta, .. }) => &meta.namespace,
            Some(EventPayload::CsiVolume(found)) => &found.namespace,
            Some(EventPayload::HostVolume(found)) => &found.namespace,
            Some(EventPayload::Node(_) | EventPayload::NodePool(_) | EventPayload::Acl(_)) | None => "",
        }
    }
}
