//! The tree of commands. A group is an enum in its own file, a command a file of its own below its group.
//!
//! Every command has `Args` (what clap reads) and `run` (what it does); groups only pass on.

pub mod acl;
pub mod agent;
pub mod agent_info;
pub mod alloc;
pub mod arguments;
pub mod check;
pub mod completions;
pub mod confirm;
pub mod deployment;
pub mod doctor;
pub mod eval;
pub mod event;
pub mod find;
pub mod fmt;
pub mod job;
pub mod kv;
pub mod login;
pub mod man;
pub mod members;
pub mod monitor;
pub mod namespace;
pub mod node;
pub mod old;
pub mod operator;
pub mod page;
pub mod plugin;
pub mod scaling;
pub mod server;
pub mod service;
pub mod status;
pub mod system;
pub mod template;
pub mod tls;
pub mod ui;
pub mod var;
pub mod version;
pub mod volume;

use clap::Subcommand;

use crate::context::{Context, Needs};
use crate::failure::Outcome;

/// A command or group at the top.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run, change, look at and stop jobs
    #[command(subcommand)]
    Job(job::Job),
    /// Manage ACL policies, roles, tokens, auth methods and binding rules
    #[command(subcommand)]
    Acl(acl::Acl),
    /// Show what the agent counts and knows of itself
    AgentInfo(agent_info::Args),
    /// Look at allocations and into them
    #[command(subcommand)]
    Alloc(alloc::Alloc),
    /// Say with the exit code whether the agent is well, for monitoring programs
    Check(check::Args),
    /// Look at deployments and change them
    #[command(subcommand)]
    Deployment(deployment::Deployment),
    /// Check whether this host can run an agent and tasks, and say how to repair what is missing
    Doctor(doctor::Args),
    /// Look at evaluations
    #[command(subcommand)]
    Eval(eval::Eval),
    /// Follow what happens in the cluster
    #[command(subcommand)]
    Event(event::Event),
    /// Rewrite job and configuration files in the canonical format
    Fmt(fmt::Args),
    /// Read and write the key-value store that templates use
    #[command(subcommand)]
    Kv(kv::Kv),
    /// Exchange an OIDC sign-in or a JWT for an ACL token
    Login(login::Args),
    /// List all servers and clients as gossip sees them, also without a leader
    Members(members::Args),
    /// Show the agent's log as it is written
    Monitor(monitor::Args),
    /// Look at namespaces and change them
    #[command(subcommand)]
    Namespace(namespace::Namespace),
    /// Look at nodes and change them
    #[command(subcommand)]
    Node(node::Node),
    /// Run the cluster: raft, scheduler, snapshots, keys, any API call
    #[command(subcommand)]
    Operator(operator::Operator),
    /// Show CSI plugins
    #[command(subcommand)]
    Plugin(plugin::Plugin),
    /// Look at what jobs allow autoscalers
    #[command(subcommand)]
    Scaling(scaling::Scaling),
    /// Look at servers and change them
    #[command(subcommand)]
    Server(server::Server),
    /// Show registered services and their health
    #[command(subcommand)]
    Service(service::Service),
    /// Show all jobs, or whatever an id means
    Status(status::Args),
    /// Collect garbage and count anew
    #[command(subcommand)]
    System(system::System),
    /// Try templates against the cluster
    #[command(subcommand)]
    Template(template::Template),
    /// Make and look at certificates for the cluster
    #[command(subcommand)]
    Tls(tls::Tls),
    /// Open the web UI
    Ui(ui::Args),
    /// Store, read and lock encrypted variables
    #[command(subcommand)]
    Var(var::Var),
    /// Print the versions of this program and of Nomad's interface
    Version(version::Args),
    /// Manage CSI volumes and dynamic host volumes
    #[command(subcommand)]
    Volume(volume::Volume),
    /// Write shell completions to standard output
    #[command(hide = true)]
    Completions(completions::Args),
    /// Write man pages into a folder
    #[command(hide = true)]
    Man(man::Args),
    #[command(flatten)]
    Old(job::Old),
    #[command(flatten)]
    Others(old::Old),
}

impl Command {
    /// Whether it asks an agent.
    pub fn needs(&self) -> Needs {
        match self {
            Self::Doctor(_) | Self::Fmt(_) | Self::Tls(_) | Self::Version(_) | Self::Completions(_) | Self::Man(_) => {
                Needs::Nobody
            }
            _ => Needs::Agent,
        }
    }
    /// Does it.
    pub async fn run(self, context: Context) -> Outcome {
        match self {
            Self::Job(command) => command.run(context).await,
            Self::AgentInfo(args) => agent_info::run(args, context).await,
            Self::Alloc(command) => command.run(context).await,
            Self::Check(args) => check::run(args, context).await,
            Self::Deployment(command) => command.run(context).await,
            Self::Doctor(args) => doctor::run(args),
            Self::Eval(command) => command.run(context).await,
            Self::Event(command) => command.run(context).await,
            Self::Fmt(args) => fmt::run(args),
            Self::Acl(command) => command.run(&context).await,
            Self::Kv(command) => command.run(&context).await,
            Self::Login(args) => login::run(args, context).await,
            Self::Members(args) => members::run(args, context).await,
            Self::Monitor(args) => monitor::run(args, context).await,
            Self::Namespace(command) => command.run(context).await,
            Self::Node(command) => command.run(context).await,
            Self::Operator(command) => command.run(context).await,
            Self::Plugin(command) => command.run(context).await,
            Self::Scaling(command) => command.run(context).await,
            Self::Server(command) => command.run(context).await,
            Self::Service(command) => command.run(context).await,
            Self::Status(args) => status::run(args, context).await,
            Self::System(command) => command.run(context).await,
            Self::Template(command) => command.run(context).await,
            Self::Tls(command) => command.run(context).await,
            Self::Ui(args) => ui::run(args, context).await,
            Self::Var(command) => command.run(context).await,
            Self::Volume(command) => command.run(context).await,
            Self::Version(args) => version::run(args, context).await,
            Self::Completions(args) => completions::run(args),
            Self::Man(args) => man::run(args),
            Self::Old(command) => command.run(context).await,
            Self::Others(command) => command.run(context).await,
        }
    }
}
