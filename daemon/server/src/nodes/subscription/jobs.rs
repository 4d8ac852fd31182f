//! Job versions in the form that is sent to nodes, with a bounded cache so that a job is encoded once for all nodes.
//!
//! A job with many groups is cut down to the groups of the allocations in the message. Otherwise the bytes sent would
//! grow with the square of the number of groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use nomadd_model::{Bytes, Job, SharedStr};
use nomadd_rpc::{CodecError, encode};

/// How many jobs are cached.
const MAX_CACHED_JOBS: usize = 256;
/// Larger encodings are not cached.
const MAX_CACHED_BYTES: usize = 64 << 10;
/// A job with up to this many groups is sent in full, which lets all nodes share one encoding.
const MAX_UNFILTERED_GROUPS: usize = 4;

/// Encoded jobs by their address in memory. The `Weak` keeps the address of a dropped job from being reused.
#[derive(Debug, Default)]
pub(crate) struct EncodedJobs(Mutex<BTreeMap<usize, (Weak<Job>, CachedJob)>>);

#[derive(Clone, Debug)]
enum CachedJob {
    Encoded(Bytes),
    /// The job without its groups.
    WithoutGroups(Arc<Job>),
}

impl EncodedJobs {
    /// Encodes a job with at least the named groups.
    pub(crate) fn encode_with_groups<'a>(
        &self,
        job: &Arc<Job>,
        groups: impl Iterator<Item = &'a SharedStr>,
    ) -> Result<Bytes, CodecError> {
        match self.get_or_insert(job)? {
            CachedJob::Encoded(encoded) => Ok(encoded),
            CachedJob::WithoutGroups(without_groups) => {
                let names: BTreeSet<&SharedStr> = groups.collect();
                let task_groups = job.task_groups.iter().filter(|group| names.contains(&group.name)).cloned().collect();
                encode(&Job { task_groups, ..Job::clone(&without_groups) }).map(Bytes)
            }
        }
    }

    fn get_or_insert(&self, job: &Arc<Job>) -> Result<CachedJob, CodecError> {
        let address = Arc::as_ptr(job) as usize;
        if let Some((_, cached)) = self.0.lock().unwrap_or_else(PoisonError::into_inner).get(&address) {
            return Ok(cached.clone());
        }
        let cached = if job.task_groups.len() <= MAX_UNFILTERED_GROUPS {
            CachedJob::Encoded(Bytes(encode(&**job)?))
        } else {
            CachedJob::WithoutGroups(Arc::new(Job { task_groups: Vec::new(), ..Job::clone(job) }))
        };
        if !matches!(&cached, CachedJob::Encoded(encoded) if encoded.0.len() > MAX_CACHED_BYTES) {
            let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            if cache.len() >= MAX_CACHED_JOBS {
                cache.clear();
            }
            cache.insert(address, (Arc::downgrade(job), cached.clone()));
        }
        Ok(cached)
    }
}

#[cfg(test)]
mod tests {
    use nomadd_model::TaskGroup;
    use nomadd_rpc::decode;

    use super::*;

    #[test]
    fn a_job_is_encoded_once_and_the_cache_is_bounded() {
        let jobs = EncodedJobs::default();
        let encoded = |job: &Arc<Job>| jobs.encode_with_groups(job, std::iter::empty()).unwrap();
        let job = Arc::new(Job { id: "a".into(), ..Job::default() });
        let first = encoded(&job);
        assert_eq!(decode::<Job>(&first.0).unwrap(), *job);
        assert_eq!(encoded(&job), first);
        assert_eq!((jobs.0.lock().unwrap().len(), Arc::strong_count(&job)), (1, 1), "the cache does not keep it alive");
        let others: Vec<_> =
            (0..MAX_CACHED_JOBS).map(|n| Arc::new(Job { version: n as u64 + 1, ..Job::default() })).collect();
        for other in &others {
            assert_eq!(decode::<Job>(&encoded(other).0).unwrap().version, other.version);
        }
        assert!(jobs.0.lock().unwrap().len() <= MAX_CACHED_JOBS);
    }

    #[test]
    fn the_bytes_for_one_allocation_do_not_grow_with_the_number_of_groups() {
        let for_one_group = |count: usize| {
            let group = |n| TaskGroup { name: format!("g{n}").into(), ..TaskGroup::default() };
            let job = Arc::new(Job { id: "a".into(), task_groups: (0..count).map(group).collect(), ..Job::default() });
            EncodedJobs::default().encode_with_groups(&job, std::iter::once(&SharedStr::from("g7"))).unwrap()
        };
        assert_eq!(for_one_group(50), for_one_group(500));
        let sent: Job = decode(&for_one_group(500).0).unwrap();
        assert_eq!((&*sent.id, sent.task_groups.len(), &*sent.task_groups[0].name), ("a", 1, "g7"));
    }
}
