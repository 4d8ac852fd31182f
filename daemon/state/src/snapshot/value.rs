//! Decodes frames. This is most of the work of reading a snapshot, so other threads do it while reading continues.

use std::sync::Arc;

use nomadd_model::{
    AclAuthMethod, AclBindingRule, AclPolicy, AclRole, AclToken, AllocatedResources, Allocation, AllocationMetric,
    Deployment, Evaluation, Namespace, NodePool, OneTimeToken, ServiceInstance, TaskGroupHostVolumeClaim, Text,
};
use serde::de::DeserializeOwned;

use super::frame::{Kind, Reader, SnapshotError};
use super::{End, StoredAllocation, StoredJob, StoredNode, StoredServiceName};
use crate::root_key::RootKey;
use crate::table::csi::StoredCsiVolume;
use crate::table::host_volumes::StoredHostVolume;
use crate::table::kv::StoredKv;
use crate::table::variables::StoredVariable;

/// The approximate number of bytes that a thread decodes at a time.
const BATCH_BYTES: usize = 2 << 20;

/// The decoded content of a frame other than the header.
pub(crate) enum Value {
    Namespace(Namespace),
    NodePool(NodePool),
    RootKey(RootKey),
    Node(StoredNode),
    Job(StoredJob),
    Resources(AllocatedResources),
    Metrics(AllocationMetric),
    /// An allocation, the numbers of its shared resources and metrics within its job, and whether it is released.
    Allocation(Arc<Allocation>, u64, u64, bool),
    Evaluation(Evaluation),
    Deployment(Deployment),
    Service(ServiceInstance),
    ServiceName(StoredServiceName),
    Variable(StoredVariable),
    CsiVolume(Box<StoredCsiVolume>),
    HostVolume(Box<StoredHostVolume>),
    StickyClaim(TaskGroupHostVolumeClaim),
    AclPolicy(AclPolicy),
    AclRole(AclRole),
    AclToken(AclToken),
    AclAuthMethod(Box<AclAuthMethod>),
    AclBindingRule(AclBindingRule),
    OneTimeToken(OneTimeToken),
    Kv(StoredKv),
    End(End),
}

/// Consecutive undecoded frames.
pub(crate) struct Batch {
    bytes: Vec<u8>,
    /// Each frame's number, type and end offset.
    frames: Vec<(u64, Kind, usize)>,
}

impl Batch {
    /// Reads one batch, or up to the last frame.
    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, SnapshotError> {
        let mut batch = Self { bytes: Vec::new(), frames: Vec::new() };
        // Count a fixed cost per frame, because even an empty frame uses memory.
        while batch.bytes.len() + batch.frames.len() * size_of::<(u64, Value)>() < BATCH_BYTES && !batch.is_last() {
            let kind = reader.next(&mut batch.bytes)?;
            batch.frames.push((reader.count(), kind, batch.bytes.len()));
        }
        Ok(batch)
    }

    pub(crate) fn is_last(&self) -> bool {
        self.frames.last().is_some_and(|(_, kind, _)| *kind == Kind::End)
    }

    /// The values with the numbers of their frames.
    pub(crate) fn values(&self) -> Result<Vec<(u64, Value)>, SnapshotError> {
        let (mut start, mut interner) = (0, Interner::default());
        let values = self.frames.iter().map(|(frame, kind, end)| {
            let bytes = self.bytes.get(start..*end).unwrap_or_default();
            start = *end;
            Ok((*frame, value(*frame, *kind, bytes, &mut interner)?))
        });
        values.collect()
    }
}

fn value(frame: u64, kind: Kind, bytes: &[u8], interner: &mut Interner) -> Result<Value, SnapshotError> {
    Ok(match kind {
        Kind::Header => return Err(SnapshotError::Inconsistent { frame, reason: "there is a second header" }),
        Kind::Namespace => Value::Namespace(decode(frame, bytes)?),
        Kind::NodePool => Value::NodePool(decode(frame, bytes)?),
        Kind::RootKey => Value::RootKey(decode(frame, bytes)?),
        Kind::Node => Value::Node(decode(frame, bytes)?),
        Kind::Job => Value::Job(decode(frame, bytes)?),
        Kind::Resources => Value::Resources(decode(frame, bytes)?),
        Kind::Metrics => Value::Metrics(decode(frame, bytes)?),
        Kind::Allocation => {
            let StoredAllocation { mut allocation, resources, metrics, released } = decode(frame, bytes)?;
            interner.share(&mut allocation);
            Value::Allocation(Arc::new(allocation), resources, metrics, released)
        }
        Kind::Evaluation => Value::Evaluation(decode(frame, bytes)?),
        Kind::Deployment => Value::Deployment(decode(frame, bytes)?),
        Kind::Service => Value::Service(decode(frame, bytes)?),
        Kind::ServiceName => Value::ServiceName(decode(frame, bytes)?),
        Kind::Variable => Value::Variable(decode(frame, bytes)?),
        Kind::CsiVolume => Value::CsiVolume(decode(frame, bytes)?),
        Kind::HostVolume => Value::HostVolume(decode(frame, bytes)?),
        Kind::StickyClaim => Value::StickyClaim(decode(frame, bytes)?),
        Kind::AclPolicy => Value::AclPolicy(decode(frame, bytes)?),
        Kind::AclRole => Value::AclRole(decode(frame, bytes)?),
        Kind::AclToken => Value::AclToken(decode(frame, bytes)?),
        Kind::AclAuthMethod => Value::AclAuthMethod(decode(frame, bytes)?),
        Kind::AclBindingRule => Value::AclBindingRule(decode(frame, bytes)?),
        Kind::OneTimeToken => Value::OneTimeToken(decode(frame, bytes)?),
        Kind::Kv => Value::Kv(decode(frame, bytes)?),
        Kind::End => Value::End(decode(frame, bytes)?),
    })
}

/// Interns strings that many allocations share.
#[derive(Default)]
struct Interner(Vec<Text>);

impl Interner {
    /// Bounds the linear search that each allocation performs.
    const MAX_INTERNED: usize = 64;

    fn share(&mut self, allocation: &mut Allocation) {
        for text in [
            &mut allocation.namespace,
            &mut allocation.job_id,
            &mut allocation.task_group,
            &mut allocation.client_description,
            &mut allocation.desired_description,
        ] {
            *text = self.shared(text);
        }
        allocation.task_states.replace_keys(|name| self.shared(name));
    }

    fn shared(&mut self, text: &Text) -> Text {
        if text.is_empty() {
            return Text::default();
        }
        if let Some(known) = self.0.iter().find(|known| *known == text) {
            return known.clone();
        }
        if self.0.len() < Self::MAX_INTERNED {
            self.0.push(text.clone());
        }
        text.clone()
    }
}

/// The value of a frame.
pub(crate) fn decode<T: DeserializeOwned>(frame: u64, bytes: &[u8]) -> Result<T, SnapshotError> {
    rmp_serde::from_slice(bytes).map_err(|source| SnapshotError::Decode { frame, source })
}
