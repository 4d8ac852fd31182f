//! Mutants: deliberate defects, planted one at a time to test the deterministic cluster simulation. Each acts at one of
//! its boundaries (disk, network, Raft command), so the code under test has no switches. The simulation must detect
//! each of them within a limited number of seeds.

macro_rules! mutants {
    ($( $name:ident = $text:literal, $description:literal; )*) => {
        /// A defect.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Mutant { $( #[doc = $description] $name, )* }
        impl Mutant {
            pub const ALL: &'static [Self] = &[$(Self::$name),*];
            pub const fn name(self) -> &'static str { match self { $(Self::$name => $text),* } }
            pub const fn description(self) -> &'static str { match self { $(Self::$name => $description),* } }
        }
    };
}

mutants! {
    NoFsync = "no-fsync", "fsync succeeds without persisting anything";
    VoteNotPersisted = "vote-not-persisted", "a server loses its vote on restart";
    LostTruncation = "lost-truncation", "truncated log entries reappear after a restart";
    ReusedId = "reused-id", "a server comes back with its id and an empty log";
    OldCopy = "old-copy", "a server comes back with an old copy of its disk";
    MissingTable = "missing-table", "snapshots lack the namespaces";
    AcknowledgeBeforeCommit = "acknowledge-before-commit", "a write is acknowledged before it is committed";
    AppendUnwritten = "append-unwritten", "a follower acknowledges entries that it never received";
    SkippedEntry = "skipped-entry", "a follower skips some entries";
    AppliedTwice = "applied-twice", "a follower applies some entries twice";
    ClockInApply = "clock-in-apply", "a follower applies entries with its own clock";
    StaleRead = "stale-read", "a follower serves reads without contacting the leader (no ReadIndex)";
    OneClock = "one-clock", "timers use the wall clock, which jumps forward and back";
    LeaseRead = "lease-read", "a leader serves reads without confirming its leadership with a quorum";
    ForgottenCheck = "forgotten-check", "check-and-set of jobs is written without the check";
    DuplicateEvaluation = "duplicate-evaluation", "an evaluation is given to two workers";
    DroppedStatus = "dropped-status", "a batch of statuses is acknowledged and dropped";
    ReorderedStatus = "reordered-status", "a batch of statuses is written again after a newer one";
    NoFitCheck = "no-fit-check", "apply does not check again whether a plan fits its nodes";
    NoStaleCheck = "no-stale-check", "apply does not check again whether a plan is older than the last one of its job";
    NoLockCheck = "no-lock-check", "a variable's lock is granted although another holder has it";
    NoClaimCheck = "no-claim-check", "a single-writer volume is granted although another allocation has claimed it";
    NoLaunchCheck = "no-launch-check", "a periodic job is launched for a time although that time was launched before";
    NoTokenCheck = "no-token-check", "a dispatch creates a child although its idempotency token was used before";
}

impl Mutant {
    /// Whether detecting it requires the workload of periodic and dispatched jobs.
    pub const fn needs_child_jobs(self) -> bool {
        matches!(self, Self::NoLaunchCheck | Self::NoTokenCheck)
    }
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|mutant| mutant.name() == name)
    }
}
