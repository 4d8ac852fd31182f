//! Decodes the frames of a snapshot, each of which holds one object. This is most of the work of reading a snapshot, so
//! other threads do it while reading continues.

use std::sync::Arc;

use nomadd_model::{
    AclAuthMethod, AclBindingRule, AclPolicy, AclRole, AclToken, AllocatedResources, Allocation, AllocationMetric,
    Deployment, Evaluation, Namespace, NodePool, OneTimeToken, ServiceInstance, SharedStr, TaskGroupHostVolumeClaim,
};
use serde::de::DeserializeOwned;

use super::frame::{FrameKind, FrameReader, SnapshotError};
use super::{StoredAllocation, StoredJob, StoredNode, StoredServiceName, Trailer};
use crate::root_key::RootKey;
use crate::table::csi::StoredCsiVolume;
use crate::table::host_volumes::StoredHostVolume;
use crate::table::kv::StoredKv;
use crate::table::variables::StoredVariable;

/// The approximate number of bytes that a thread decodes at a time.
const BATCH_BYTES: usize = 2 << 20;

/// The decoded content of a frame other than the header.
pub(crate) enum FrameValue {
    Namespace(Namespace),
    NodePool(NodePool),
    RootKey(RootKey),
    Node(StoredNode),
    Job(StoredJob),
    Resources(AllocatedResources),
    Metrics(AllocationMetric),
    /// An allocation, the 1-based positions of its shared resources and metrics within its job, and whether it has
    /// released its resources although it is not terminal.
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
    End(Trailer),
}

/// Consecutive undecoded frames.
pub(crate) struct FrameBatch {
    bytes: Vec<u8>,
    /// Each frame's number, type and end offset.
    frames: Vec<(u64, FrameKind, usize)>,
}

impl FrameBatch {
    /// Reads one batch, or up to the last frame.
    pub(crate) fn read(reader: &mut FrameReader<'_>) -> Result<Self, SnapshotError> {
        let mut batch = Self { bytes: Vec::new(), frames: Vec::new() };
        // Count a fixed cost per frame, because even an empty frame uses memory.
        while batch.bytes.len() + batch.frames.len() * size_of::<(u64, FrameValue)>() < BATCH_BYTES && !batch.is_last()
        {
            let kind = reader.read_value(&mut batch.bytes)?;
            batch.frames.push((reader.count(), kind, batch.bytes.len()));
        }
        Ok(batch)
    }

    pub(crate) fn is_last(&self) -> bool {
        self.frames.last().is_some_and(|(_, kind, _)| *kind == FrameKind::End)
    }

    /// The values with the numbers of their frames.
    pub(crate) fn decode_values(&self) -> Result<Vec<(u64, FrameValue)>, SnapshotError> {
        let (mut start, mut interner) = (0, Interner::default());
        let values = self.frames.iter().map(|(frame, kind, end)| {
            let bytes = self.bytes.get(start..*end).unwrap_or_default();
            start = *end;
            Ok((*frame, decode_value(*frame, *kind, bytes, &mut interner)?))
        });
        values.collect()
    }
}

fn decode_value(
    frame: u64,
    kind: FrameKind,
    bytes: &[u8],
    interner: &mut Interner,
) -> Result<FrameValue, SnapshotError> {
    Ok(match kind {
        FrameKind::Header => return Err(SnapshotError::Inconsistent { frame, reason: "there is a second header" }),
        FrameKind::Namespace => FrameValue::Namespace(decode(frame, bytes)?),
        FrameKind::NodePool => FrameValue::NodePool(decode(frame, bytes)?),
        FrameKind::RootKey => FrameValue::RootKey(decode(frame, bytes)?),
        FrameKind::Node => FrameValue::Node(decode(frame, bytes)?),
        FrameKind::Job => FrameValue::Job(decode(frame, bytes)?),
        FrameKind::Resources => FrameValue::Resources(decode(frame, bytes)?),
        FrameKind::Metrics => FrameValue::Metrics(decode(frame, bytes)?),
        FrameKind::Allocation => {
            let StoredAllocation { mut allocation, resources_position, metrics_position, released } =
                decode(frame, bytes)?;
            interner.intern_fields(&mut allocation);
            FrameValue::Allocation(Arc::new(allocation), resources_position, metrics_position, released)
        }
        FrameKind::Evaluation => FrameValue::Evaluation(decode(frame, bytes)?),
        FrameKind::Deployment => FrameValue::Deployment(decode(frame, bytes)?),
        FrameKind::Service => FrameValue::Service(decode(frame, bytes)?),
        FrameKind::ServiceName => FrameValue::ServiceName(decode(frame, bytes)?),
        FrameKind::Variable => FrameValue::Variable(decode(frame, bytes)?),
        FrameKind::CsiVolume => FrameValue::CsiVolume(decode(frame, bytes)?),
        FrameKind::HostVolume => FrameValue::HostVolume(decode(frame, bytes)?),
        FrameKind::StickyClaim => FrameValue::StickyClaim(decode(frame, bytes)?),
        FrameKind::AclPolicy => FrameValue::AclPolicy(decode(frame, bytes)?),
        FrameKind::AclRole => FrameValue::AclRole(decode(frame, bytes)?),
        FrameKind::AclToken => FrameValue::AclToken(decode(frame, bytes)?),
        FrameKind::AclAuthMethod => FrameValue::AclAuthMethod(decode(frame, bytes)?),
        FrameKind::AclBindingRule => FrameValue::AclBindingRule(decode(frame, bytes)?),
        FrameKind::OneTimeToken => FrameValue::OneTimeToken(decode(frame, bytes)?),
        FrameKind::Kv => FrameValue::Kv(decode(frame, bytes)?),
        FrameKind::End => FrameValue::End(decode(frame, bytes)?),
    })
}

/// Interns strings that many allocations share.
#[derive(Default)]
struct Interner(Vec<SharedStr>);

impl Interner {
    /// Bounds the linear search that each allocation performs.
    const MAX_INTERNED: usize = 64;

    fn intern_fields(&mut self, allocation: &mut Allocation) {
        for text in [
            &mut allocation.namespace,
            &mut allocation.job_id,
            &mut allocation.task_group,
            &mut allocation.client_description,
            &mut allocation.desired_description,
        ] {
            *text = self.intern(text);
        }
        allocation.task_states.replace_keys(|name| self.intern(name));
    }

    fn intern(&mut self, text: &SharedStr) -> SharedStr {
        if text.is_empty() {
            return SharedStr::default();
        }
        if let Some(interned) = self.0.iter().find(|interned| *interned == text) {
            return interned.clone();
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
