//! What comes before an allocation begins: those whose place it takes are over, the files it keeps are here, and its directories are
//! made.

use std::error::Error;
use std::future::Future;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use nomadd_driver::Registry;
use nomadd_model::{AllocatedResources, Allocation, AllocationId, Task, TaskGroup, TaskStatus, Text};
use nomadd_rpc::AssignedAllocation;
use nomadd_text::error_chain;

use super::Runner;
use super::memory_gate::{self, Crowd};
use crate::allocation::machine::AllocationInput;
use crate::allocation::previous;
use crate::allocation::remote::{self, Fetch, RemoteError};
use crate::allocation::rules::Role;
use crate::allocation::shared::{Hold, Message, RequestError, Shared, group_of};
use crate::context::Context;
use crate::directory::{AllocationDirectory, Reach};

const MIB: u64 = 1 << 20;
/// How long an allocation that waits for room on the disk waits before it tries again.
const ROOM: Duration = Duration::from_secs(5);
/// How long an allocation waits for the end of another one before it says so.
const LONG: Duration = Duration::from_secs(2);
/// How many allocations people are told at most that one waits for.
const MOST_NAMED: usize = 5;

/// Why an allocation cannot begin.
type Unready = Box<dyn Error + Send + Sync>;

/// What an allocation waits for.
#[derive(Debug, Default)]
pub struct Before {
    /// Allocations of this node that end: their ports and their memory are this one's when they are over.
    pub ends: Vec<Arc<Shared>>,
    /// All that were here before it, where there is too little memory for them and it.
    pub crowd: Option<Crowd>,
    /// The one that it replaces, where that is on another node and still has the volumes.
    pub elsewhere: Option<AllocationId>,
    /// The one whose files it keeps.
    pub files: Option<Previous>,
}

/// The allocation that another one replaces.
#[derive(Debug)]
pub enum Previous {
    /// On this node; also among those that end. Behind it stand those before it.
    Here(Vec<(Arc<Shared>, Hold)>),
    /// On another one, or removed.
    Elsewhere(AllocationId),
}

/// Whether a new allocation begins only when another one of its node is over. Servers give it the room of the one that it
/// replaces, of those that it pushes out, and of those of its job that they end in the same plan. And of one name never two run.
/// `share_volumes`: both write to volumes. Those stay on their node; numbers do not, as when a job is run again.
pub fn is_in_the_way(old: &Allocation, new: &Allocation, share_volumes: bool) -> bool {
    let of_its_job = (&old.namespace, &old.job_id) == (&new.namespace, &new.job_id);
    let ends = old.desired_status.is_terminal();
    old.id != new.id
        && (old.id == new.previous_allocation
            || new.preempted_allocations.contains(&old.id)
            || ends
                && of_its_job
                && (share_volumes || old.alloc_modify_index >= new.create_index || old.name == new.name)
            || ends && hold_the_same(&old.allocated_resources, &new.allocated_resources))
}

/// Whether two have a port or a core in common. Servers hand over all that one has which ends; what its successor does not need, such as
/// the port of the version before, they give to others at once.
fn hold_the_same(one: &AllocatedResources, other: &AllocatedResources) -> bool {
    let mut cores = one.tasks.values().flat_map(|task| &task.cpu.reserved_cores);
    ports(one).any(|port| ports(other).any(|held| held == port))
        || cores.any(|core| other.tasks.values().any(|task| task.cpu.reserved_cores.contains(core)))
}

/// The ports of an allocation, each with its address: those of the group, and those that old job files give to a task.
fn ports(resources: &AllocatedResources) -> impl Iterator<Item = (&str, i64)> {
    let shared = resources.shared.ports.iter().map(|port| (port.host_ip.as_str(), port.value));
    let own = resources.tasks.values().flat_map(|task| &task.networks).flat_map(|network| {
        let ports = network.reserved_ports.iter().chain(&network.dynamic_ports);
        ports.map(|port| (network.ip.as_str(), port.value))
    });
    shared.chain(own)
}

/// Whether the tasks of a group write to volumes: hosts may have them in common, as with a network folder, and two must not write to one.
pub fn has_volumes(group: &TaskGroup) -> bool {
    let of_driver = |task: &Task| ["volumes", "mounts", "mount"].iter().any(|key| task.config.contains_key(*key));
    group.volumes.values().any(|volume| !volume.read_only) || group.tasks.iter().any(of_driver)
}

/// How the tasks of an allocation reach their files.
pub(super) fn reach(assigned: &AssignedAllocation) -> Reach {
    let tasks = group_of(assigned).map(|(_, group)| group.tasks.as_slice()).unwrap_or_default();
    let on_host = |task: &&Task| Registry::runs_on_host(&task.driver);
    match tasks.iter().find(on_host) {
        None => Reach::Mounts,
        Some(first) if tasks.iter().all(|task| on_host(&task) && task.user == first.user) => Reach::Host,
        Some(_) => Reach::SeveralUsers,
    }
}

impl Runner {
    /// Waits until the allocation may begin; the directory whose files are to be taken over.
    pub(super) async fn inherit(&mut self, before: &mut Before) -> Option<AllocationDirectory> {
        // Also when nobody wants it any more: as soon as it is over, servers give others the room that those still have.
        for one in &before.ends {
            let mut reported = String::new();
            while self.unless(Self::goes_with_host, tokio::time::timeout(LONG, one.runner.closed())).await?.is_err() {
                let message = waiting_message(one);
                if message != reported {
                    reported.clone_from(&message);
                    self.note(message);
                }
            }
        }
        if let Some(crowd) = before.crowd.take() {
            self.wait_for_memory(&crowd).await;
        }
        if let Some(previous) = before.elsewhere {
            let context = Arc::clone(&self.context);
            // Again also when nobody wants it any more: the one that replaces it waits for this one only. What servers do not know, or
            // hear nothing of, has ended as far as anybody can tell.
            let mut ended = Box::pin(remote::wait_for_end(&context, previous));
            if self.unless(Self::goes_with_agent, tokio::time::timeout(LONG, &mut ended)).await?.is_err() {
                self.note(format!(
                    "Waiting for allocation {previous} to stop on its node, because it may write to the same volumes"
                ));
                drop(self.unless(Self::goes_with_agent, ended).await?);
            }
        }
        let afar = match before.files.as_mut()? {
            Previous::Here(line) => {
                // Also when nobody wants it any more: the one that replaces it looks for them here.
                if let Some(keeper) = line.iter().position(|(one, _)| one.lock().built) {
                    // Those before it may go: this one may have to wait for their room.
                    line.truncate(keeper + 1);
                    // Whatever folders an earlier agent has made for it: that has the files until `prepare` brings them here.
                    self.shared.lock().built = false;
                    return line.last().map(|(previous, _)| previous.directory.clone());
                }
                // None of them has begun: the files are still where the first one would have taken them from.
                line.last()?.0.lock().assigned.allocation.previous_allocation
            }
            Previous::Elsewhere(previous) => *previous,
        };
        if afar.is_none() || self.is_given_up() { None } else { self.inherit_from_afar(afar).await }
    }

    /// Waits until there is memory for it beside the others, as long as it is wanted. Others wait only for the end of what
    /// is not, so that nobody waits for himself in the end.
    async fn wait_for_memory(&mut self, crowd: &Crowd) {
        let mut is_told = false;
        loop {
            let ending = crowd.ending();
            if ending.is_empty() {
                return;
            }
            // Others may begin to end meanwhile.
            let soon = tokio::time::timeout(LONG, memory_gate::one_is_over(&ending));
            let Some(over) = self.unless(Self::is_given_up, soon).await else { return };
            if over.is_err() && !std::mem::replace(&mut is_told, true) {
                let ids: Vec<String> = ending.iter().take(MOST_NAMED).map(|one| one.id.to_string()).collect();
                let ids = ids.join(", ");
                self.note(format!("The task waits for memory that allocations still use while they end: {ids}"));
            }
        }
    }

    /// Directories and local state, before anything starts. Where files are taken over a full disk is waited for: who fails leaves them
    /// with an allocation that servers soon forget, and they would go with it before another one comes for them.
    pub(super) async fn prepare(&mut self, inherited: Option<AllocationDirectory>) -> Result<(), String> {
        let mut is_told = false;
        while let Err(error) = self.try_to_prepare(inherited.clone()).await {
            let reason = error_chain(&*error);
            if inherited.is_none() || !needs_room(&*error) {
                return Err(reason);
            }
            if !std::mem::replace(&mut is_told, true) {
                tracing::warn!(id = %self.shared.id, reason, "an allocation waits for room on the disk");
                self.note(format!(
                    "The task waits for room on the disk, with the files of the previous allocation: {reason}"
                ));
            }
            if self.unless(Self::is_given_up, tokio::time::sleep(ROOM)).await.is_none() {
                return Err(reason);
            }
        }
        Ok(())
    }

    /// Tells people what it waits for before it begins.
    fn note(&mut self, text: String) {
        self.input(AllocationInput::Note(text));
        self.show();
        self.report();
    }

    async fn try_to_prepare(&mut self, inherited: Option<AllocationDirectory>) -> Result<(), Unready> {
        let (shared, store) = (Arc::clone(&self.shared), self.context.store.clone());
        let (assigned, progress) = (Arc::clone(&self.assigned), self.machine.stored());
        self.kept = Some(progress.clone());
        let reach = reach(&assigned);
        // One that nobody wants and that got no files has no folders either: the next one would look for its files in them.
        let begins = inherited.is_some() || !self.is_given_up();
        let made = self.context.pool.run(move || -> Result<(), Unready> {
            let directory = &shared.directory;
            if begins {
                directory.build(reach)?;
            }
            if let (Some(previous), Some((_, group))) = (&inherited, group_of(&assigned))
                && let Err(error) = previous::take_over(previous, directory, group)
            {
                if needs_room(&error) {
                    return Err(error.into());
                }
                // As in Nomad it begins without them.
                tracing::error!(id = %assigned.allocation.id, error = error_chain(&error), "the files of the previous allocation stay behind");
            }
            // Now the next one finds the files here.
            shared.lock().built |= begins;
            remote::clear(directory);
            Ok(store.begin(&assigned, &progress)?)
        });
        made.await?
    }

    async fn inherit_from_afar(&mut self, previous: AllocationId) -> Option<AllocationDirectory> {
        if let Some(left) = left_here(&self.context, previous).await {
            return Some(left);
        }
        let (_, group) = group_of(&self.assigned)?;
        let migrates = group.ephemeral_disk.migrate;
        let fetch = Fetch {
            previous,
            successor: self.shared.id,
            directory: self.shared.directory.clone(),
            tasks: group.tasks.iter().map(|task| task.name.to_string()).collect(),
            most: u64::try_from(group.ephemeral_disk.size_mb).unwrap_or_default().saturating_mul(MIB),
        };
        let fetched = if migrates {
            let context = self.context.clone();
            let mut fetched = Box::pin(remote::fetch(&context, fetch));
            match self.unless(Self::is_given_up, tokio::time::timeout(LONG, &mut fetched)).await? {
                Ok(fetched) => fetched,
                Err(_) => {
                    self.note(format!(
                        "Waiting for allocation {previous} to stop and for its ephemeral disk to be migrated"
                    ));
                    self.unless(Self::is_given_up, fetched).await?
                }
            }
        } else {
            Err(RemoteError::NotHere)
        };
        let error = match fetched {
            Ok(directory) => return Some(directory),
            Err(error) => error,
        };
        let reason = error_chain(&error);
        tracing::warn!(id = %self.shared.id, %previous, reason, "the files of the previous allocation stay behind");
        let text = format!(
            "The files of the previous allocation {previous} stay behind, and the task begins without them: {reason}"
        );
        self.input(AllocationInput::Note(text));
        None
    }

    /// Waits for something, unless that is of no use (any more); what is said meanwhile is put off.
    pub(super) async fn unless<T>(
        &mut self,
        useless: fn(&Self) -> bool,
        awaited: impl Future<Output = T>,
    ) -> Option<T> {
        tokio::pin!(awaited);
        while !useless(self) {
            tokio::select! {
                biased;
                done = &mut awaited => return Some(done),
                message = self.inbox.recv() => self.put_off(message?),
            }
        }
        None
    }

    fn put_off(&mut self, message: Message) {
        match message {
            Message::Event(..) | Message::ServicesChanged => {
                self.message(message);
                self.show();
                self.report();
            }
            Message::Restart(_, reply) if self.machine.is_done() => drop(reply.send(Err(RequestError::ShouldNotRun))),
            // Nothing of it runs; who asked may have gone.
            Message::Restart(_, reply) | Message::Signal(_, _, reply) if self.shared.is_settled() => {
                drop(reply.send(Err(RequestError::NotRunning)));
            }
            message => {
                // Of each kind the last one counts, however long this takes.
                let kind = std::mem::discriminant(&message);
                self.early.retain(|earlier| std::mem::discriminant(earlier) != kind);
                self.early.push(message);
            }
        }
    }

    /// Whether the host was shut down before the allocation began.
    pub(super) fn goes_with_host(&self) -> bool {
        self.early.iter().any(|message| matches!(message, Message::HostStops))
    }

    /// Whether the agent goes with all that it runs, and waits for no other node.
    pub(super) fn goes_with_agent(&self) -> bool {
        self.goes_with_host() || self.early.iter().any(|message| matches!(message, Message::End))
    }

    /// Whether nobody wants the allocation any more.
    pub(super) fn is_given_up(&self) -> bool {
        let ends = |message: &Message| {
            matches!(message, Message::OutOfContact | Message::End | Message::HostStops | Message::Remove)
        };
        self.shared.lock().assigned.allocation.desired_status.is_terminal() || self.early.iter().any(ends)
    }
}

/// The task event of an allocation that waits for `other` to stop. Only poststop tasks have no time limit, so they are named.
fn waiting_message(other: &Shared) -> String {
    let view = other.lock();
    let is_poststop = |name: &Text| view.task(name).is_some_and(|task| Role::of(task) == Role::Poststop);
    let mut running = view.said.task_states.iter().filter(|(_, task)| task.state == TaskStatus::Running);
    let message = format!("Waiting for allocation {} to stop", other.id);
    match running.find(|(name, _)| is_poststop(name)) {
        Some((name, _)) => format!(
            "{message}: its poststop task \"{name}\" is still running; to end it, run `nomadctl alloc stop -no-shutdown-delay {}`",
            other.id.short()
        ),
        None => message,
    }
}

/// Whether something failed because the disk is full. One that can only be read is broken: to wait for it is of no use.
fn needs_room(error: &(dyn Error + 'static)) -> bool {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    causes
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .any(|error| matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded))
}

/// The directory of an allocation of this node of which nothing else is left: a loss of power has torn its state.
async fn left_here(context: &Context, previous: AllocationId) -> Option<AllocationDirectory> {
    let left = AllocationDirectory::new(&context.config.alloc_dir, previous);
    let (store, shared) = (context.store.clone(), left.shared());
    let is_left = context.pool.run(move || shared.is_dir() && !store.has(previous)).await;
    is_left.unwrap_or(false).then_some(left)
}

#[cfg(test)]
mod tests {
    use nomadd_model::{AllocatedTaskResources, DesiredStatus, NetworkResource, Port, PortMapping};

    use super::*;

    #[test]
    fn an_allocation_waits_for_those_whose_room_it_has_and_for_its_own_name() {
        let id = |number| AllocationId::from_random([number; 16]);
        let of = |number, name: &str| Allocation { id: id(number), name: name.into(), ..Allocation::default() };
        let with_port = |one: Allocation| {
            let mut held = AllocatedResources::default();
            held.shared.ports = vec![PortMapping { value: 8080, ..PortMapping::default() }];
            Allocation { allocated_resources: Arc::new(held), ..one }
        };
        let new = Allocation {
            create_index: 20,
            previous_allocation: id(2),
            preempted_allocations: vec![id(3)],
            ..with_port(of(1, "web.g[0]"))
        };
        let ended =
            |index, name| Allocation { desired_status: DesiredStatus::Stop, alloc_modify_index: index, ..of(9, name) };
        let other_job = Allocation { job_id: "other".into(), ..ended(20, "web.g[0]") };
        for (old, waits) in [
            (new.clone(), false),
            (of(2, "web.g[7]"), true),
            (Allocation { job_id: "other".into(), ..of(3, "other.g[0]") }, true),
            (of(9, "web.g[0]"), false),
            (ended(20, "web.g[1]"), true),
            (ended(10, "web.g[0]"), true),
            // It was ended before, and keeps its room until it is over.
            (ended(10, "web.g[1]"), false),
            // Its successor has another port.
            (with_port(other_job.clone()), true),
            // They share it.
            (with_port(of(9, "web.g[1]")), false),
            (other_job, false),
        ] {
            assert_eq!(is_in_the_way(&old, &new, false), waits, "{old:?}");
        }
        for (old, waits) in [
            (ended(10, "web.g[1]"), true),
            (of(9, "web.g[1]"), false),
            (Allocation { job_id: "other".into(), ..ended(10, "web.g[1]") }, false),
        ] {
            assert_eq!(is_in_the_way(&old, &new, true), waits, "with volumes: {old:?}");
        }
    }

    #[test]
    fn a_port_is_the_same_whether_a_group_has_it_or_a_task_alone() {
        let ip = "10.0.0.1";
        let of_group = |value| {
            let mut held = AllocatedResources::default();
            held.shared.ports = vec![PortMapping { host_ip: ip.into(), value, ..PortMapping::default() }];
            held
        };
        let of_task = |reserved: &[i64], dynamic: &[i64]| {
            let ports = |values: &[i64]| values.iter().map(|value| Port { value: *value, ..Port::default() }).collect();
            let (reserved_ports, dynamic_ports) = (ports(reserved), ports(dynamic));
            let network =
                NetworkResource { ip: ip.to_owned(), reserved_ports, dynamic_ports, ..NetworkResource::default() };
            let own = AllocatedTaskResources { networks: vec![network], ..AllocatedTaskResources::default() };
            let mut held = AllocatedResources::default();
            held.tasks.insert("t".into(), own);
            held
        };
        for (one, other, expected) in [
            (of_task(&[8080], &[]), of_task(&[], &[8080]), true),
            (of_task(&[8080], &[23_000]), of_group(23_000), true),
            (of_group(8080), of_task(&[8080], &[23_000]), true),
            (of_task(&[8080], &[23_000]), of_task(&[8081], &[23_001]), false),
            (of_task(&[8080], &[]), of_group(8081), false),
        ] {
            assert_eq!(hold_the_same(&one, &other), expected, "{one:?} {other:?}");
        }
    }
}
